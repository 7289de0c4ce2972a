package outage

import (
	"cmp"
	"encoding/json"
	"time"

	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
)

// Handover is what a leader tells its successor about a transfer.
type Handover struct {
	Cause string `json:"cause"`
	By    string `json:"by,omitempty"`
	// Failing means that the leader was already failing its clients. Stalled is for how long, or 0
	// if that is unknown.
	Failing bool          `json:"failing,omitempty"`
	Stalled time.Duration `json:"stalled,omitempty"`
}

// Note returns h as the note of a leadership transfer, shortened if necessary.
func (h Handover) Note() string {
	for {
		b, _ := json.Marshal(h) // cannot fail
		if len(b) <= core.MaxNoteBytes {
			return string(b)
		}
		longer := &h.Cause
		if len(h.By) > len(h.Cause) {
			longer = &h.By
		}
		*longer = (*longer)[:len(*longer)*3/4]
	}
}

// Describe returns a report of a succession up to now, which is on Raft's clock. from is the name
// of the former leader's node, and self is the name of the new leader's.
func Describe(s *core.Succession, now int64, from, self string) event.Failover {
	var h Handover
	_ = json.Unmarshal([]byte(s.Note), &h) // Raft's own transfers have no note
	stalled := max(h.Stalled, time.Duration(s.DiskHungNS))
	r := event.Failover{From: from, By: h.By, Planned: s.HandedOver && !s.Resigned && !h.Failing && from != self}
	switch {
	case s.From == 0:
		r.Cause = "node " + self + " was started while the volume had no leader"
		r.AtLeast = true
	case s.HandedOver && from == self:
		r.Cause = "no other node took over in a move: " + cmp.Or(h.Cause, "the node could not serve")
	case s.DiskHungNS > 0:
		r.Cause = "the disk of node " + from + " hung"
	case s.HandedOver:
		r.Cause = cmp.Or(h.Cause, "node "+from+" gave up its copy")
		r.AtLeast = h.Failing && stalled == 0
	case from == self:
		r.Cause = "node " + from + " lost contact with a majority of the volume's nodes"
	case s.Gone:
		r.Cause = "the process on node " + from + " ended"
	default:
		r.Cause = "node " + from + " stopped responding"
	}
	if !r.Planned && s.From != 0 {
		r.Extend(event.PhaseDetection, stalled+time.Duration(s.Campaigned-s.LastServed))
		r.Extend(event.PhaseElection, time.Duration(s.Elected-s.Campaigned))
	} else {
		r.Extend(event.PhaseElection, time.Duration(s.Elected-s.LastServed))
	}
	r.Extend(event.PhaseCatchUp, time.Duration(now-s.Elected))
	r.Time = time.Now().Add(-r.Outage).UTC().Round(time.Millisecond)
	return r
}
