package report

import (
	"fmt"
	"time"

	"holdfast/internal/raft/replica"
)

// LapseText says for an event that a node's part of a group turned out to have less than it should,
// or more; "" if it is about something else. until says when the newest data is from. Mostly it
// gets what it lacks before anybody looks at the status.
func LapseText(kind replica.EventKind, node string, until func() time.Time) string {
	switch kind {
	case replica.WasSetBack:
		return fmt.Sprintf("node %s was set back to an earlier state, as by a snapshot of its machine: it does not count before it has again what it acknowledged since", node)
	case replica.HasMore:
		return fmt.Sprintf("node %s has what was acknowledged and the others lack, as they were set back: it is left as it is", node)
	case replica.NobodyHasMore:
		text := fmt.Sprintf("most nodes were set back to an earlier state, and none has more than node %s, with which it goes on", node)
		if at := until(); !at.IsZero() {
			text += fmt.Sprintf(": what was acknowledged after %s may be missing", at.Local().Format(time.DateTime))
		}
		return text
	}
	return ""
}
