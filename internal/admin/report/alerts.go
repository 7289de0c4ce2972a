package report

import (
	"slices"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/event"
)

// AlertsToRecord lists the open alerts that should be recorded as events.
func AlertsToRecord(status *api.Status) []cluster.AlertKey {
	// The list is not nil, because Events treats nil as "not checked yet".
	open := []cluster.AlertKey{}
	for i := range status.Alerts {
		key := keyOf(&status.Alerts[i])
		if alert.IsEvent(key.Code) && !slices.Contains(open, key) {
			open = append(open, key)
		}
	}
	return open
}

// keyOf returns what identifies an alert from one check to the next.
func keyOf(a *api.Alert) cluster.AlertKey {
	return cluster.AlertKey{Code: a.Code, Node: a.Node, Volume: alert.KeyVolume(a), Group: a.Group}
}

// Events returns the events that bring the alerts recorded in state up to date. An alert is raised
// or cleared when two consecutive checks agree on it. last and now are the AlertsToRecord of those
// checks, and last is nil on the first. status must be the status from which now was derived.
func Events(state *cluster.State, last, now []cluster.AlertKey, status *api.Status) []event.Event {
	events := outdatedHolds(state, status)

	// Both loops skip the alert about held clients, which `holdfast switch` records itself.
	for _, key := range now {
		confirmed := slices.Contains(last, key)
		if key.Code == api.AlertClientsHeld || !confirmed {
			continue
		}

		i := slices.IndexFunc(status.Alerts, func(a api.Alert) bool { return keyOf(&a) == key })
		recorded := slices.Contains(state.Alerts, key)
		if recorded && !fullnessChanged(state, &status.Alerts[i], status.Time) {
			continue
		}

		// The event includes the detail, because the status no longer has it once the alert has
		// cleared.
		text := status.Alerts[i].Text
		if detail := status.Alerts[i].Detail; detail != "" {
			text += " (" + detail + ")"
		}

		raised := alertEvent(key, text)
		raised.Severity = eventSeverity(status.Alerts[i].Severity)
		events = append(events, raised)
	}

	mayLast := alert.MayStillHold(status)
	isFirstCheck := last == nil
	for _, key := range state.Alerts {
		absentTwice := !isFirstCheck && !slices.Contains(now, key) && !slices.Contains(last, key)
		if key.Code == api.AlertClientsHeld || !absentTwice || mayLast(key) {
			continue
		}

		cleared := alertEvent(key, endedPrefix+raisedText(state, key))
		cleared.Over = true
		events = append(events, cleared)
	}
	return events
}

// fullnessChanged reports whether a recorded alert about space needs another event, because clients
// can no longer write, or can write again. The alert has the same code in both cases.
func fullnessChanged(state *cluster.State, current *api.Alert, now time.Time) bool {
	// A volume that is full every other moment must not displace all other events.
	const leastFullTime = 10 * time.Minute

	if !alert.IsAboutSpace(current.Code) {
		return false
	}

	isFull := current.Severity == api.SeverityDown
	raised := raisedEvent(state, keyOf(current))
	switch {
	case raised == nil:
		return isFull
	case isFull:
		// A cluster of an early version stores no severity, and would repeat the event forever.
		return raised.Severity == event.Warning
	}
	return raised.Severity == event.Critical && now.Sub(raised.Time) >= leastFullTime
}

// endedPrefix starts the text of the event that clears an alert.
const endedPrefix = "this alert has ended: "

// alertEvent returns an event about the alert with the given key.
func alertEvent(key cluster.AlertKey, text string) event.Event {
	return event.Event{
		Kind:   event.Alert,
		Node:   key.Node,
		Volume: key.Volume,
		Group:  key.Group,
		Alert:  key.Code,
		Text:   text,
	}
}

// raisedText returns the text of the event that raised an alert, or the alert's code if that event
// is no longer stored.
func raisedText(state *cluster.State, key cluster.AlertKey) string {
	if raised := raisedEvent(state, key); raised != nil {
		return raised.Text
	}
	return key.Code
}

// raisedEvent returns the last stored event that raised an alert, or nil.
func raisedEvent(state *cluster.State, key cluster.AlertKey) *event.Event {
	for i, past := range slices.Backward(state.Events) {
		pastKey := cluster.AlertKey{Code: past.Alert, Node: past.Node, Volume: past.Volume, Group: past.Group}
		if !past.Over && pastKey == key {
			return &state.Events[i]
		}
	}
	return nil
}

// eventSeverity returns the severity of the event that raises an alert. It is critical only if
// clients may get no response.
func eventSeverity(severity api.Severity) event.Severity {
	switch severity {
	case api.SeverityDown, api.SeverityCutOff, api.SeverityRemoved:
		return event.Critical
	}
	return event.Warning
}

// SelectEvents returns the stored events that match the options. An alert that was recorded without
// a severity gets the usual one of its rule.
func SelectEvents(state *cluster.State, options *api.EventOptions) []event.Event {
	var unseen []event.Event
	for _, stored := range state.Events {
		if stored.Seq <= options.After {
			continue
		}
		if stored.Severity == "" && stored.Kind == event.Alert && !stored.Over {
			stored.Severity = eventSeverity(alert.UsualSeverity(stored.Alert))
		}
		unseen = append(unseen, stored)
	}
	return options.Select(unseen)
}
