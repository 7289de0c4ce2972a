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
	// commit is the commit index at the last sample, and at is the time of that sample.
	at     time.Time
	commit uint64
	// caughtUpAt holds the last time at which each replica had all committed entries.
	caughtUpAt map[transport.MemberID]time.Time
}

// update samples the volume's status on its leader. It must be called regularly.
func (r *recency) update(st *core.Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if st.Role != core.RoleLeader {
		r.caughtUpAt = nil
		r.at = time.Time{}
		return
	}
	caught := make(map[transport.MemberID]time.Time, len(st.Peers))
	for i := range st.Peers {
		p := &st.Peers[i]
		was, known := r.caughtUpAt[p.ID]
		switch {
		case p.Match >= st.Commit || !known:
			caught[p.ID] = now
		case p.Match >= r.commit:
			caught[p.ID] = r.at
		default:
			caught[p.ID] = was
		}
	}
	r.caughtUpAt = caught
	r.at = now
	r.commit = st.Commit
}

// behind returns how long a replica has been missing at least one committed entry, or 0 if it is
// not known to be behind.
func (r *recency) behind(p *core.PeerStatus, commit uint64) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if at, known := r.caughtUpAt[p.ID]; known && p.Match < commit {
		return max(time.Since(at), 1)
	}
	return 0
}

// Observe samples the conditions that raise an alert only if they persist. It must be called
// regularly.
func (s *Server) Observe() {
	st := s.replica.Status()
	s.unserved.Observe(s.servesNone(&st))
	s.listeners.watch(st.Role == core.RoleLeader)
	s.recency.update(&st)
}

// servesNone reports whether no node is serving the volume, as far as this node knows.
func (s *Server) servesNone(st *core.Status) bool {
	return st.Leader == 0 || (st.Role == core.RoleLeader && !s.IsServing())
}
