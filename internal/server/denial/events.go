package denial

import (
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/event"
)

// A cluster records at most this many refusals, whatever the number of its volumes and leaders.
const (
	maxEventsPerHour = 10
	maxEventsPerDay  = 30
	day              = 24 * time.Hour
)

// Event returns the event for a refusal. It returns false if past, the cluster's events, has the
// same one from the last day, or too many others.
func Event(volume string, refused *api.RefusedClient, past []event.Event, now time.Time) (event.Event, bool) {
	text := "client " + refused.Address + " was refused"
	if refused.Export != "" {
		text += " by " + refused.Export + " (" + refused.Rule + ")"
	}
	text += ": " + refused.Text + ". To admit it, run `" + refused.Command + "`"

	var inHour, inDay int
	for _, old := range slices.Backward(past) {
		age := now.Sub(old.Time).Abs()
		if old.Kind != event.Access || age > day {
			continue
		}
		if old.Volume == volume && old.Text == text {
			return event.Event{}, false
		}

		inDay++
		if age <= time.Hour {
			inHour++
		}
	}

	recorded := event.Event{Kind: event.Access, Severity: event.Warning, Volume: volume, Text: text}
	return recorded, inHour < maxEventsPerHour && inDay < maxEventsPerDay
}
