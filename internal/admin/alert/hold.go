package alert

import "holdfast/client/api"

// clientsHeld reports the volumes whose clients a running or interrupted switch is holding back.
func clientsHeld(status *view, found func(finding)) {
	for _, hold := range status.Holds {
		for _, volume := range hold.Volumes {
			found(finding{
				Volume: volume,
				Text:   "a switch on " + hold.Machine + " is holding clients back",
				Remedy: join(
					wait("Unless it is still running there"),
					run(", repeat ", holdfast("switch", "-f", "FILE").fillIn("FILE")).when(api.IfPersists),
					run(", or run ", holdfast("switch", "undo")).when(api.IfWanted),
				),
			})
		}
	}
}
