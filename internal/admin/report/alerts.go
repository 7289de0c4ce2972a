package report

import (
	"slices"

	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/api"
	"holdfast/internal/cluster"
)

// Eventful lists the alerts that are worth an event.
func Eventful(s *api.Status) []cluster.OpenAlert {
	open := []cluster.OpenAlert{} // not nil: this was a look
	for i := range s.Alerts {
		a := &s.Alerts[i]
		if o := (cluster.OpenAlert{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group}); alert.Eventful(a.Code) && !slices.ContainsFunc(open, o.Same) {
			open = append(open, o)
		}
	}
	return open
}

// Events are the events that bring what is written down to what there is: an alert has begun,
// or is over, when two looks agree about it. last is nil at the first look.
func Events(state *cluster.State, last, now []cluster.OpenAlert, alerts []api.Alert) []cluster.Event {
	written := state.Alerts
	var events []cluster.Event
	for _, o := range now {
		if slices.ContainsFunc(written, o.Same) || !slices.ContainsFunc(last, o.Same) {
			continue
		}
		at := slices.IndexFunc(alerts, func(a api.Alert) bool {
			return o.Same(cluster.OpenAlert{Code: a.Code, Node: a.Node, Volume: a.Volume, Group: a.Group})
		})
		events = append(events, cluster.Event{Kind: cluster.EventAlert, Node: o.Node, Volume: o.Volume, Group: o.Group, Alert: o.Code, Text: alerts[at].Text})
	}
	for _, o := range written {
		if last != nil && !slices.ContainsFunc(now, o.Same) && !slices.ContainsFunc(last, o.Same) {
			events = append(events, cluster.Event{Kind: cluster.EventAlert, Node: o.Node, Volume: o.Volume, Group: o.Group, Alert: o.Code, Over: true, Text: "over: " + whatBegan(state, o)})
		}
	}
	return events
}

// whatBegan is what the event said when an alert began; its code, if that is forgotten.
func whatBegan(state *cluster.State, o cluster.OpenAlert) string {
	for _, e := range slices.Backward(state.Events) {
		if !e.Over && o.Same(cluster.OpenAlert{Code: e.Alert, Node: e.Node, Volume: e.Volume, Group: e.Group}) {
			return e.Text
		}
	}
	return o.Code
}
