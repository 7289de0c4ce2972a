package failover

import (
	"slices"
	"time"

	"holdfast/internal/cluster"
)

// Hangs reports whether the storage of any group hangs on the machine.
func (r *Report) Hangs() bool {
	return slices.ContainsFunc(r.Groups, func(g GroupReport) bool { return g.Hangs })
}

// Needed takes note of the volumes and groups that could not go on without a machine whose storage
// hangs. It is not given up before that is known.
func (a *Arbiter) Needed(node uint64, by []string) {
	if n := a.nodes[node]; n != nil {
		n.needed, n.weighed = by, true
	}
}

// givenUp reports whether a machine is to get no more time, so that it is reset or turned off.
func (a *Arbiter) givenUp(s *cluster.State, node uint64, now time.Duration) bool {
	n := a.nodes[node]
	n.weighed = n.weighed && n.report.Hangs()
	return n.weighed && slices.ContainsFunc(n.report.Groups, func(said GroupReport) bool {
		g := s.FailoverGroup(said.Name)
		return g != nil && g.Holder == node && said.State == Stopping && s.ResetsHolder(g, a.Seen(s, now, time.Time{}))
	})
}
