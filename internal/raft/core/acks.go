package core

import (
	"time"

	"holdfast/internal/raft/durable"
)

// keepUpTime is how old a follower's log may be while it counts as in sync. Under load, the slower
// follower is nearly always missing the entries that a majority has just committed.
const keepUpTime = int64(100 * time.Millisecond)

// acks tracks a follower's acknowledgements in the leader's term.
type acks struct {
	// index is the last entry that the follower has acknowledged.
	index uint64
	// The follower has the whole log as it was at wholeAt (0: never), and will have it as it was at
	// goalAt when it acknowledges goal.
	goal            uint64
	wholeAt, goalAt int64
}

// record records an acknowledgement of index while the leader's log ends at last.
func (a *acks) record(now int64, index, last uint64) {
	if index <= a.index {
		return
	}
	a.index = index
	if index >= a.goal {
		a.wholeAt, a.goal, a.goalAt = a.goalAt, last, now
	}
	if index >= last {
		a.wholeAt = now
	}
}

// recent reports whether the follower is missing only entries younger than keepUpTime.
func (a *acks) recent(now int64) bool { return a.wholeAt != 0 && now-a.wholeAt < keepUpTime }

// keepsUp reports whether a voter is missing only the most recent entries. That is not enough for a
// data member in a group with a witness, because those entries are then on one disk.
func (mb *member) keepsUp(now int64, member uint64) bool {
	p := mb.peers[member]
	return p != nil && mb.inVoters(member) && (len(mb.witnesses) == 0 || durable.IsWitness(member)) && p.acks.recent(now)
}
