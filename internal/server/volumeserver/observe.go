package volumeserver

import (
	"sync"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/replica"
	"holdfast/internal/server/peerreport"
)

// Observe samples the conditions that raise an alert only if they persist. It must be called
// regularly.
func (s *Server) Observe() {
	raft := s.replica.Status()
	s.unserved.Observe(s.servesNone(&raft))
	s.listeners.watch(raft.Role == core.RoleLeader)
	s.recency.Update(&raft, replica.Logged)
	s.mover.observe(&raft)
}

// servesNone reports whether no node is serving the volume, as far as this node knows.
func (s *Server) servesNone(raft *core.Status) bool {
	leadsWithoutServing := raft.Role == core.RoleLeader && !s.IsServing()
	return raft.Leader == 0 || leadsWithoutServing
}

// observe samples how far the members' cluster states have got.
func (mv *mover) observe(raft *core.Status) {
	newest := max(mv.host.State().Count, newestCount(raft))
	mv.counts.add(newest, countGrace+pace.From(mv.ctx).Allowance())
}

// newestCount returns the highest cluster.State.Count that another member has reported to this
// leader, or 0.
func newestCount(raft *core.Status) (count uint64) {
	for _, peer := range raft.Peers {
		// A witness reports nothing, and must not be able to keep every other node from leading.
		if peer.Active && !peer.Witness {
			report, _ := peerreport.Decode(peer.Report) // empty if there is none yet
			count = max(count, report.Count)
		}
	}
	return count
}

// countGrace is how long a cluster command may take to reach a member.
const countGrace = 500 * time.Millisecond

// counts tracks which cluster commands every member of a volume should have by now. The zero value
// is ready to use.
type counts struct {
	mu sync.Mutex
	// pending was first seen at pendingSince, and becomes overdue once the grace has passed.
	overdue, pending uint64
	pendingSince     time.Time
}

// add records the highest cluster.State.Count that any member is known to have.
func (c *counts) add(newest uint64, grace time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if time.Since(c.pendingSince) >= grace {
		c.overdue = c.pending
		c.pending = newest
		c.pendingSince = time.Now()
	}
}

// due returns the count below which a member is outdated.
func (c *counts) due() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.overdue
}
