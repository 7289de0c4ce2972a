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
func (a *Arbiter) SetDependents(node uint64, dependents []string) {
	if machine := a.nodes[node]; machine != nil {
		machine.dependents = dependents
		machine.dependentsKnown = true
	}
}

// denyRenewal reports whether a machine's lease must not be renewed, so that the machine is reset
// or fenced.
func (a *Arbiter) denyRenewal(state *cluster.State, node uint64, now time.Duration) bool {
	machine := a.nodes[node]
	if !machine.dependentsKnown {
		return false // it has no hang whose dependents are known; see SetDependents
	}
	if !machine.report.Hangs() {
		machine.dependentsKnown = false // the next hang needs its own assessment
		return false
	}

	return slices.ContainsFunc(machine.report.Groups, func(report GroupReport) bool {
		group := state.FailoverGroup(report.Name)
		stoppingThere := group != nil && group.Holder == node && report.State == Stopping
		return stoppingThere && state.MustResetHolder(group, a.Observe(state, now, time.Time{} /* wall */))
	})
}
