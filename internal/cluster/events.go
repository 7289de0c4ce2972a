package cluster

import (
	"cmp"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/event"
)

const (
	// maxEvents is how many of the newest events are kept without a gap.
	maxEvents = 1000
	// maxOlderEvents is how many events are kept besides those; see trimEvents.
	maxOlderEvents = 500
)

// trimEvents drops an event if there is one too many. Among the events before the newest maxEvents,
// it takes the oldest of the most frequent kind and severity. A flood thus displaces mostly its own
// like, even if it consists of warnings that a client provokes.
func trimEvents(c *change) {
	events := c.state.Events
	older := events[:max(0, len(events)-maxEvents)]
	if c.state.Version < clusterversion.DetailedEvents {
		c.state.Events = events[len(older):]
		return
	}
	if len(older) <= maxOlderEvents {
		return
	}

	type class struct {
		kind     event.Kind
		severity event.Severity
	}
	classOf := func(e *event.Event) class {
		// The end of an alert has a lower severity, and must not be dropped before its beginning.
		if e.Kind == event.Alert {
			return class{kind: e.Kind}
		}
		return class{e.Kind, e.Severity}
	}

	counts := map[class]int{}
	most := 0
	for i := range older {
		key := classOf(&older[i])
		counts[key]++
		most = max(most, counts[key])
	}

	// No earlier state shares the array, because State.clone has made the append copy it.
	victim := slices.IndexFunc(older, func(e event.Event) bool { return counts[classOf(&e)] == most })
	c.state.Events = slices.Delete(events, victim, victim+1)
}

// setSeverity sets the severity of the newest event, if the cluster version stores one.
func setSeverity(c *change, severity event.Severity) {
	if c.state.Version >= clusterversion.DetailedEvents {
		c.state.Events[len(c.state.Events)-1].Severity = severity
	}
}

// attachEdit adds the command's changes to a subject, which is a key of Edits, to the newest event.
func attachEdit(c *change, subject string) {
	if c.cmd.Edits == nil {
		return
	}
	edit, ok := c.cmd.Edits.BySubject[subject]
	if !ok {
		return
	}

	newest := &c.state.Events[len(c.state.Events)-1]
	newest.Summary = cmp.Or(edit.Summary, newest.Text)
	newest.Changes = edit.Changes
	newest.MoreChanges = edit.More
}

// OmitEventDetails removes the details for events that the cluster version does not have, because
// their keys would stop the nodes of release 1.0. The events are then recorded without them.
func (c *Command) OmitEventDetails(version uint32) {
	if version >= clusterversion.DetailedEvents {
		return
	}

	c.Edits = nil
	if c.Note != nil {
		note := *c.Note
		note.Severity = ""
		note.Summary = ""
		note.Changes = event.Changes{}
		note.MoreChanges = 0
		c.Note = &note
	}
}
