package volumeserver

import (
	"sync"
	"time"

	"holdfast/internal/raft/replica"
)

// recency knows how old the newest data are that a volume's other replicas have. The number of
// entries that one lacks does not tell: while much is written it always lacks some.
type recency struct {
	mu sync.Mutex
	// commit is what was committed at the time at.
	at     time.Time
	commit uint64
	// caught is when each replica last had all that was committed.
	caught map[replica.MemberID]time.Time
}

// look takes a volume's state at its leader. It is to be called regularly.
func (r *recency) look(st *replica.Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if st.Role != replica.RoleLeader {
		r.caught, r.at = nil, time.Time{}
		return
	}
	caught := make(map[replica.MemberID]time.Time, len(st.Peers))
	for i := range st.Peers {
		p := &st.Peers[i]
		was, known := r.caught[p.ID]
		switch {
		case p.Match >= st.Commit || !known:
			caught[p.ID] = now
		case p.Match >= r.commit:
			caught[p.ID] = r.at
		default:
			caught[p.ID] = was
		}
	}
	r.caught, r.at, r.commit = caught, now, st.Commit
}

// behind returns for how long a replica has lacked something that is committed, as far as it is
// known.
func (r *recency) behind(p *replica.PeerStatus, commit uint64) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if at, known := r.caught[p.ID]; known && p.Match < commit {
		return max(time.Since(at), 1)
	}
	return 0
}

// Observe takes note of what is no alarm before it has lasted. It is to be called regularly.
func (s *Server) Observe() {
	st := s.replica.Status()
	s.unserved.Note(s.servesNone(&st))
	s.listeners.watch(st.Role == replica.RoleLeader)
	s.recency.look(&st)
}

// servesNone reports whether no node serves the volume, as far as this one knows.
func (s *Server) servesNone(st *replica.Status) bool {
	return st.Leader == 0 || st.Role == replica.RoleLeader && !s.IsServing()
}
