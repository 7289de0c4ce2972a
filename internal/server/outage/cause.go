package outage

import (
	"cmp"
	"encoding/json"
	"fmt"
	"time"

	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/core"
)

// longElection is the shortest election that a report's cause mentions.
const longElection = 5 * time.Second

// Handover is what a leader tells its successor about a transfer.
type Handover struct {
	Cause string `json:"cause"`
	By    string `json:"by,omitempty"`
	// Failing means that the leader was already failing its clients. Stalled is for how long, or 0
	// if that is unknown.
	Failing bool          `json:"failing,omitempty"`
	Stalled time.Duration `json:"stalled,omitempty"`
}

// Encode returns h as the note of a leadership transfer, shortened if necessary.
func (h Handover) Encode() string {
	for {
		encoded, _ := json.Marshal(h) // cannot fail
		if len(encoded) <= core.MaxNoteBytes {
			return string(encoded)
		}

		// Escapes make the encoded size hard to predict, so cut a quarter and try again.
		longer := &h.Cause
		if len(h.By) > len(h.Cause) {
			longer = &h.By
		}
		*longer = (*longer)[:len(*longer)*3/4]
	}
}

// Describe returns the cause and the phases of a change of leader, up to now, which is on Raft's
// clock. from is the name of the former leader's node, and self is the name of the new leader's.
func Describe(succession *core.Succession, now int64, from, self string) event.Failover {
	var handover Handover
	_ = json.Unmarshal([]byte(succession.Note), &handover) // Raft's own transfers have no note
	stalled := max(handover.Stalled, time.Duration(succession.DiskHungNS))

	movedAway := succession.HandedOver && from != self
	forced := succession.Resigned || handover.Failing
	report := event.Failover{From: from, By: handover.By, Planned: movedAway && !forced}

	// AtLeast marks an outage whose beginning is unknown.
	switch {
	case succession.From == 0:
		report.Cause = "node " + self + " was started while the volume had no leader"
		report.AtLeast = true
	case succession.HandedOver && from == self:
		report.Cause = "no other node took over in a move: " + cmp.Or(handover.Cause, "the node could not serve")
	case succession.DiskHungNS > 0:
		report.Cause = "the disk of node " + from + " hung"
	case succession.HandedOver:
		report.Cause = cmp.Or(handover.Cause, "node "+from+" gave up its copy")
		report.AtLeast = handover.Failing && stalled == 0
	case from == self && !succession.Restarted:
		report.Cause = "node " + from + " lost contact with a majority of the volume's nodes"
	case succession.Gone:
		report.Cause = "the process on node " + from + " ended" + electionDelay(succession)
	default:
		report.Cause = "node " + from + " stopped responding" + electionDelay(succession)
	}

	// Only the failure of a known leader takes time to detect.
	knownLeaderFailed := !report.Planned && succession.From != 0
	if knownLeaderFailed {
		report.Extend(event.PhaseDetection, stalled+time.Duration(succession.Campaigned-succession.LastServed))
		report.Extend(event.PhaseElection, time.Duration(succession.Elected-succession.Campaigned))
	} else {
		report.Extend(event.PhaseElection, time.Duration(succession.Elected-succession.LastServed))
	}
	report.Extend(event.PhaseCatchUp, time.Duration(now-succession.Elected))
	report.Time = time.Now().Add(-report.Outage).UTC().Round(time.Millisecond)
	return report
}

// Unexplained reports whether the former leader has left without saying why, so that Describe knows
// only the symptom.
func Unexplained(succession *core.Succession) bool {
	return succession.From != 0 && !succession.HandedOver && succession.DiskHungNS == 0
}

// Explained returns the cause of an unexplained change of leader, given the former leader's notice.
func Explained(succession *core.Succession, notice string) string {
	return notice + electionDelay(succession)
}

// electionDelay returns a clause for the cause of an outage that the leader's failure alone does
// not explain, as when a second node was down too. It returns "" after a prompt election.
func electionDelay(succession *core.Succession) string {
	took := time.Duration(succession.Elected - succession.Campaigned)
	if took < longElection {
		return ""
	}
	return fmt.Sprintf(", and no node could take over for %v", took.Truncate(time.Second))
}
