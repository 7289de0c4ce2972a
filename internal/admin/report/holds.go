package report

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

// A switch records its hold as an open alert for each volume, with its machine in place of a node.
// The record therefore outlives the command and any leader. Unlike other alerts, it is the source
// of the status, and is not derived from it.

// Holds lists, for each machine that runs `holdfast switch`, the volumes whose clients it is
// holding back.
func Holds(state *cluster.State) []api.Hold {
	var holds []api.Hold
	for _, key := range state.Alerts {
		if key.Code != api.AlertClientsHeld {
			continue
		}

		i := slices.IndexFunc(holds, func(h api.Hold) bool { return h.Machine == key.Node })
		if i < 0 {
			i = len(holds)
			holds = append(holds, api.Hold{Machine: key.Node})
		}
		holds[i].Volumes = append(holds[i].Volumes, key.Volume)
	}
	return holds
}

// HoldEvents returns the events that make hold.Volumes the recorded list of volumes whose clients
// hold.Machine is holding back. They raise an alert for each new volume, and clear the alert of
// each volume that is no longer listed.
func HoldEvents(state *cluster.State, hold api.Hold) []event.Event {
	var recorded []string
	for _, old := range Holds(state) {
		if old.Machine == hold.Machine {
			recorded = old.Volumes
		}
	}

	var events []event.Event
	for _, volume := range hold.Volumes {
		if !slices.Contains(recorded, volume) {
			events = append(events, holdEvent(hold.Machine, volume, false /* over */))
		}
	}
	for _, volume := range recorded {
		if !slices.Contains(hold.Volumes, volume) {
			events = append(events, holdEvent(hold.Machine, volume, true /* over */))
		}
	}
	return events
}

// outdatedHolds returns the events that clear the alert about held clients for each volume to which
// a client has written, which proves that clients get through. In that case `holdfast switch` has
// failed to report the end of the hold, and its machine may never be used again.
func outdatedHolds(state *cluster.State, status *api.Status) []event.Event {
	var events []event.Event
	for _, hold := range Holds(state) {
		for _, name := range hold.Volumes {
			volume := status.Volume(name)
			if volume != nil && volume.Predecessor != nil && volume.Predecessor.Written {
				events = append(events, holdEvent(hold.Machine, name, true /* over */))
			}
		}
	}
	return events
}

// holdEvent returns the event that begins a machine's hold on a volume's clients, or ends it if
// over is set.
func holdEvent(machine, volume string, over bool) event.Event {
	text := "a switch on " + machine + " is holding clients back"
	severity := event.Critical
	if over {
		severity = event.Info
		text = endedPrefix + text
	}
	return event.Event{
		Kind: event.Alert, Alert: api.AlertClientsHeld, Over: over, Severity: severity,
		Node: machine, Volume: volume, Text: text,
	}
}
