package core

import (
	"time"

	"holdfast/internal/raft/durable"
)

// keepUpTime is how far a follower's log may lag behind the leader's and still count as in sync.
// Some lag must be allowed: under load, the slower follower is nearly always missing the entries
// that a majority has just committed.
const keepUpTime = int64(100 * time.Millisecond)

// acks tracks a follower's acknowledgements in the leader's term.
type acks struct {
	// index is the last entry that the follower has acknowledged.
	index uint64
	// caughtUpAt is the latest time for which the follower has every entry that the leader then
	// had, or 0 if there is no such time. It advances to goalAt when the follower acknowledges
	// goalIndex, which was the leader's last index at goalAt.
	goalIndex          uint64
	caughtUpAt, goalAt int64
}

// record notes that the follower has acknowledged index. last is the leader's last index.
func (a *acks) record(now int64, index, last uint64) {
	if index <= a.index {
		return
	}

	a.index = index
	if index >= a.goalIndex {
		// Under load, a follower may never reach the moving end of the log. So it is measured
		// against the end at an earlier time, and then gets the present end as its next goal.
		a.caughtUpAt = a.goalAt
		a.goalIndex = last
		a.goalAt = now
	}
	if index >= last {
		a.caughtUpAt = now
	}
}

// recent reports whether the follower is missing only entries younger than keepUpTime.
func (a *acks) recent(now int64) bool { return a.caughtUpAt != 0 && now-a.caughtUpAt < keepUpTime }

// keepsUp reports whether a voter is missing only entries younger than keepUpTime. It always
// returns false for a data member in a group with a witness, because the missing entries would
// exist on only one disk.
func (s *insync) keepsUp(now int64, member uint64) bool {
	peer := s.peers[member]
	if peer == nil || !s.inVoters(member) {
		return false
	}

	mayLag := len(s.witnesses) == 0 || durable.IsWitness(member)
	return mayLag && peer.acks.recent(now)
}
