package core

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// stream is what a leader measures of the entries that it replicates, and of how each follower
// keeps up with them. It makes no decisions; cascade and catchUp do.
type stream struct {
	*member

	// appliedBytes is the size of the entries that were applied in this term.
	appliedBytes uint64
	// pending describes the newest entries, oldest first, as far as trim has left them.
	pending []pendingEntry
}

// pendingEntry is an entry that a follower may have yet to receive.
type pendingEntry struct {
	index, bytes uint64
	proposedAt   int64
}

// lateMessages is how many full messages a follower must be missing to count as behind. On a slow
// link, each hop of a cascade alone takes about keepUpTime.
const lateMessages = 4

// pursuit measures how far a follower is behind the commit index. Under load it never reaches that
// moving target, so it is timed on its way to an earlier value, and then gets the present one.
type pursuit struct {
	goal uint64
	// setAt and setBytes are the time and stream.appliedBytes when the goal was set.
	setAt    int64
	setBytes uint64
	// wasLate means that the previous goal was reached late.
	wasLate bool
}

// isMeasured reports whether this replica leads a group that could use a cascade. In a group with a
// witness, only one follower gets the data.
func (s *stream) isMeasured() bool {
	return s.cfg.Zone != nil && s.isLeader() && len(s.members) > 2 && len(s.witnesses) == 0
}

// startTerm forgets the measurements of an earlier term.
func (s *stream) startTerm() { *s = stream{member: s.member} }

// appended records the entries that Raft has just added to the log.
func (s *stream) appended(entries []raftpb.Entry) {
	if !s.isMeasured() {
		return
	}

	for i := range entries {
		entry := pendingEntry{index: entries[i].Index, bytes: uint64(len(entries[i].Data)), proposedAt: s.now}
		s.pending = append(s.pending, entry)
	}
}

// trim drops the pending entries up to index, and returns their size.
func (s *stream) trim(index uint64) (bytes uint64) {
	for len(s.pending) > 0 && s.pending[0].index <= index {
		bytes += s.pending[0].bytes
		s.pending = s.pending[1:]
	}

	if len(s.pending) == 0 {
		s.pending = nil // an idle group keeps no memory
	}
	return bytes
}

// receivedIndex returns what a follower reports to its leader as peer.received. A log that ends in
// an entry of the leader's term is a prefix of the leader's log. Any other may yet be overwritten.
func (mb *member) receivedIndex() uint64 {
	if mb.state.role != raft.StateFollower || mb.lastTerm != mb.state.term {
		return 0
	}
	return mb.lastIndex
}

// takeReport removes the sender's receivedIndex from a MsgHeartbeatResp, and records it.
func (s *stream) takeReport(msg *raftpb.Message) {
	if msg.Term == s.state.term {
		s.peer(msg.From).received = msg.Vote
	}
	msg.Vote = 0
}

// onTick gives the followers that have reached their goals new ones.
func (s *stream) onTick() {
	commit := s.rawNode.BasicStatus().Commit
	for _, id := range s.members {
		if id == s.cfg.ID {
			continue
		}

		peer := s.peer(id)
		if peer.acks.index >= peer.pursuit.goal {
			peer.pursuit = pursuit{goal: commit, setAt: s.now, setBytes: s.appliedBytes, wasLate: s.isLate(peer)}
		}
	}
}

// isLate reports whether a follower has taken too long for its goal. Unless it is silent, the time
// is that of the last heartbeat that it has answered, so that distance alone does not make it late.
func (s *stream) isLate(peer *peer) bool {
	took := max(peer.echoedBeatAt, s.now-s.chainTimeout()) - peer.pursuit.setAt
	bytesSince := s.appliedBytes - peer.pursuit.setBytes
	return took > keepUpTime && bytesSince > lateMessages*s.cfg.MessageBytes
}

// isBehind reports whether a follower is missing more than the last few committed entries.
func (s *stream) isBehind(peer *peer) bool { return peer.pursuit.wasLate || s.isLate(peer) }

// meter measures a rate over a period.
type meter struct {
	startedAt  int64
	startBytes uint64
}

// newMeter starts to measure the growth of a total, which is now at the given number of bytes.
func newMeter(now int64, total uint64) meter { return meter{startedAt: now, startBytes: total} }

// rate returns the growth of the total in bytes per second.
func (m meter) rate(now int64, total uint64) float64 {
	return float64(total-m.startBytes) / time.Duration(max(now-m.startedAt, 1)).Seconds()
}

// timeFor returns how many nanoseconds it takes to carry the given bytes at rate bytes per second.
func timeFor(bytes uint64, rate float64) int64 {
	return int64(float64(bytes) / max(rate, 1) * float64(time.Second))
}

// backoff delays the next attempt at something that has failed.
type backoff struct {
	until  int64
	length time.Duration
}

const (
	firstBackoff = time.Second
	maxBackoff   = time.Minute
)

// after returns the backoff that follows a failure at now. It is twice as long as b, unless b has
// ended more than maxBackoff ago.
func (b backoff) after(now int64) backoff {
	length := firstBackoff
	if b.length != 0 && now-b.until < int64(maxBackoff) {
		length = min(2*b.length, maxBackoff)
	}
	return backoff{until: now + int64(length), length: length}
}
