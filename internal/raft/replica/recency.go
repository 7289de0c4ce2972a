package replica

import (
	"sync"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// Position returns how far a member has got in its group's log.
type Position func(*core.PeerStatus) uint64

// Logged is the Position of the last entry in a member's log.
func Logged(peer *core.PeerStatus) uint64 { return peer.Match }

// Applied is the Position of the last entry that a member has applied.
func Applied(peer *core.PeerStatus) uint64 { return peer.Applied }

// Recency tracks for a leader how long the other members have been behind. The number of missing
// entries does not show this, because under heavy writes a member is always missing some. The zero
// value is ready to use, and all calls must pass the same Position.
type Recency struct {
	mu sync.Mutex
	// commit is the commit index at the last sample, and sampledAt is the time of that sample.
	sampledAt time.Time
	commit    uint64
	// caughtUpAt holds the last time at which each member had all committed entries.
	caughtUpAt map[transport.MemberID]time.Time
}

// Update records for each other member when it last had all committed entries. It must be called
// regularly. A member that is seen for the first time counts as caught up. A node that does not
// lead forgets its samples, because only a leader learns how far the others are.
func (r *Recency) Update(raft *core.Status, position Position) {
	r.mu.Lock()
	defer r.mu.Unlock()

	now := time.Now()
	if raft.Role != core.RoleLeader {
		r.caughtUpAt = nil
		r.sampledAt = time.Time{}
		return
	}

	caught := make(map[transport.MemberID]time.Time, len(raft.Peers))
	for i := range raft.Peers {
		peer := &raft.Peers[i]
		was, known := r.caughtUpAt[peer.ID]
		switch {
		case position(peer) >= raft.Commit || !known:
			caught[peer.ID] = now
		case position(peer) >= r.commit:
			// The peer has all that was committed at the last sample.
			caught[peer.ID] = r.sampledAt
		default:
			caught[peer.ID] = was
		}
	}

	r.caughtUpAt = caught
	r.sampledAt = now
	r.commit = raft.Commit
}

// Behind returns how long a member has been missing at least one committed entry, or 0 if it is not
// known to be behind.
func (r *Recency) Behind(peer *core.PeerStatus, commit uint64, position Position) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()

	if at, known := r.caughtUpAt[peer.ID]; known && position(peer) < commit {
		return max(time.Since(at), time.Nanosecond) // 0 would mean that it is not behind
	}
	return 0
}
