package failover

import (
	"slices"
	"time"

	"holdfast/internal/cluster"
)

// Hangs reports whether any group's storage is hung on the machine.
func (r *Report) Hangs() bool {
	return slices.ContainsFunc(r.Groups, func(g GroupReport) bool { return g.Hangs })
}

// SetDependents records the volumes and groups that depend on a machine whose storage hangs. The
// machine is not reset until its dependents have been recorded.
func (a *Arbiter) SetDependents(node uint64, by []string) {
	if n := a.nodes[node]; n != nil {
		n.dependents = by
		n.assessed = true
	}
}

// denyRenewal reports whether a machine's lease must not be renewed, so that the machine is reset
// or fenced.
func (a *Arbiter) denyRenewal(s *cluster.State, node uint64, now time.Duration) bool {
	n := a.nodes[node]
	n.assessed = n.assessed && n.report.Hangs()
	return n.assessed && slices.ContainsFunc(n.report.Groups, func(said GroupReport) bool {
		g := s.FailoverGroup(said.Name)
		return g != nil && g.Holder == node && said.State == Stopping && s.ResetsHolder(g, a.Observe(s, now, time.Time{}))
	})
}
