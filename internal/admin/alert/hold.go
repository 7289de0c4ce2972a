package alert

import "holdfast/client/api"

// clientsHeld reports the volumes whose clients a running or interrupted switch is holding back.
func clientsHeld(status *view, found func(api.Alert)) {
	for _, hold := range status.Holds {
		for _, volume := range hold.Volumes {
			found(api.Alert{
				Volume: volume,
				Text:   "a switch on " + hold.Machine + " is holding clients back",
				Remedy: "Unless it is still running there, repeat `holdfast switch -f FILE`, " +
					"or run `holdfast switch undo`",
			})
		}
	}
}
