package report

import (
	"fmt"
	"time"

	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
)

// RollbackText returns the event text for a node whose replica turned out to have less data than it
// should, or more than the others. It returns "" for other kinds of event. The until callback
// returns the time of the newest data. An event is needed because the replica has usually caught up
// by the time an administrator checks the status.
func RollbackText(kind core.EventKind, node string, until func() time.Time) string {
	switch kind {
	case core.WasRolledBack:
		return fmt.Sprintf("node %s was rolled back to an earlier state, for example from an image of its machine: "+
			"it does not count until it has recovered the data it acknowledged since then", node)
	case core.Diverged:
		return fmt.Sprintf("node %s has acknowledged data that the other nodes are missing because they were rolled "+
			"back: it is left unchanged", node)
	case core.LostPower:
		return fmt.Sprintf(
			"node %s went down while it had acknowledged changes in memory: it does not count until it has caught up",
			node)
	case core.MayHaveLost:
		text := "most copies lost power at once, so acknowledged writes may have been lost"
		if newest := until(); !newest.IsZero() {
			text += " after " + newest.Local().Format(time.DateTime)
		}
		return text + "; continuing with node " + node +
			", which has the most recent data: clients must reopen their files"
	case core.NoNewerReplica:
		text := fmt.Sprintf(
			"most nodes were rolled back to an earlier state; continuing with node %s, which has the most recent data",
			node)
		if newest := until(); !newest.IsZero() {
			text += fmt.Sprintf(": data acknowledged after %s may be missing", newest.Local().Format(time.DateTime))
		}
		return text
	}
	return ""
}

// RollbackSeverity returns the severity of the event that RollbackText describes for a volume.
func RollbackSeverity(kind core.EventKind) event.Severity {
	if kind == core.MayHaveLost || kind == core.NoNewerReplica {
		return event.Critical
	}
	return event.Warning
}
