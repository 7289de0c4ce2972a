package volumeserver

import (
	"sync"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// recency tracks the age of the newest data on a volume's other replicas. The number of missing
// entries does not show this, because under heavy writes a replica is always missing some.
type recency struct {
	mu sync.Mutex
	// commit is the commit index at the last sample, and sampledAt is the time of that sample.
	sampledAt time.Time
	commit    uint64
	// caughtUpAt holds the last time at which each replica had all committed entries.
	caughtUpAt map[transport.MemberID]time.Time
}

// update records for each other replica when it last had all committed entries. It must be called
// regularly. A replica that is seen for the first time counts as caught up. A node that does not
// lead forgets its samples, because only a leader learns how far the others are.
func (r *recency) update(raft *core.Status) {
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
		case peer.Match >= raft.Commit || !known:
			caught[peer.ID] = now
		case peer.Match >= r.commit:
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

// behind returns how long a replica has been missing at least one committed entry, or 0 if it is
// not known to be behind.
func (r *recency) behind(peer *core.PeerStatus, commit uint64) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()

	if at, known := r.caughtUpAt[peer.ID]; known && peer.Match < commit {
		return max(time.Since(at), time.Nanosecond) // 0 would mean that it is not behind
	}
	return 0
}

// Observe samples the conditions that raise an alert only if they persist. It must be called
// regularly.
func (s *Server) Observe() {
	raft := s.replica.Status()
	s.unserved.Observe(s.servesNone(&raft))
	s.listeners.watch(raft.Role == core.RoleLeader)
	s.recency.update(&raft)
}

// servesNone reports whether no node is serving the volume, as far as this node knows.
func (s *Server) servesNone(raft *core.Status) bool {
	leadsWithoutServing := raft.Role == core.RoleLeader && !s.IsServing()
	return raft.Leader == 0 || leadsWithoutServing
}
