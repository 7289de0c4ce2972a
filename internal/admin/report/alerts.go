package report

import (
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

// EventAlerts lists the open alerts that should be recorded as events.
func EventAlerts(s *api.Status) []cluster.AlertKey {
	open := []cluster.AlertKey{} // non-nil, because Events treats nil as "not checked yet"
	for i := range s.Alerts {
		a := &s.Alerts[i]
		if o := (cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group}); alert.IsEvent(a.Code) && !slices.Contains(open, o) {
			open = append(open, o)
		}
	}
	return open
}

// Events returns the events that bring the recorded alerts up to date. An alert is raised or
// cleared when two consecutive checks agree on it. last is nil on the first check.
func Events(state *cluster.State, last, now []cluster.AlertKey, s *api.Status) []event.Event {
	written, alerts, mayLast := state.Alerts, s.Alerts, alert.MayLast(s)
	events := outdatedHolds(state, s)
	for _, o := range now {
		if o.Code == api.AlertClientsHeld || slices.Contains(written, o) || !slices.Contains(last, o) {
			continue
		}
		at := slices.IndexFunc(alerts, func(a api.Alert) bool {
			return o == cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group}
		})
		text := alerts[at].Text
		if detail := alerts[at].Detail; detail != "" {
			text += " (" + detail + ")" // the status no longer has it once the alert has cleared
		}
		events = append(events, event.Event{Kind: event.Alert, Node: o.Node, Volume: o.Volume, Group: o.Group, Alert: o.Code, Text: text})
	}
	for _, o := range written {
		if o.Code == api.AlertClientsHeld {
			continue // the switch records it
		}
		if last != nil && !slices.Contains(now, o) && !slices.Contains(last, o) && !mayLast(o) {
			events = append(events, event.Event{Kind: event.Alert, Node: o.Node, Volume: o.Volume, Group: o.Group, Alert: o.Code, Over: true, Text: "over: " + raisedText(state, o)})
		}
	}
	return events
}

// raisedText returns the text of the event that raised an alert, or the alert's code if that event
// is no longer stored.
func raisedText(state *cluster.State, o cluster.AlertKey) string {
	for _, e := range slices.Backward(state.Events) {
		if !e.Over && o == (cluster.AlertKey{Code: e.Alert, Node: e.Node, Volume: e.Volume, Group: e.Group}) {
			return e.Text
		}
	}
	return o.Code
}
