package failover

import (
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

// PlanLease returns the command, if any, that adapts the length of the groups' leases to the timing
// of elections. electionTimeout is the present timeout of this node. The arbiter lengthens the
// lease at once, and shortens it in the two steps that cluster.GroupLease describes.
func (a *Arbiter) PlanLease(state *cluster.State, now, electionTimeout time.Duration) []cluster.Command {
	a.detectStall(now)
	if state.Version < clusterversion.AdaptiveTiming {
		return nil
	}

	lease := state.GroupLease
	if lease.Revision != a.leaseRevision {
		a.leaseRevision = lease.Revision
		a.leaseChangedAt = now
	}
	// A node of a pair may have kept a lease of the former length during a stall of this arbiter.
	unchangedFor := now - max(a.leaseChangedAt, a.stallEndedAt)

	// A starved holder needs a longer lease even if the other nodes elect their leaders quickly.
	var longestRun time.Duration
	for i := range state.Failover {
		group := &state.Failover[i]
		if !group.IsAssigned() {
			continue
		}
		longestRun = max(longestRun, group.StopsWithin(state.Lease(group)))
		if holder := a.nodes[group.Holder]; holder != nil {
			electionTimeout = max(electionTimeout, holder.report.ElectionTimeout)
		}
	}

	current := state.BaseLease()
	wanted := cluster.GroupLeaseFor(state.TimingInForce(), electionTimeout)
	if now-a.termBeganAt < current {
		wanted = max(wanted, current) // a starved holder may not have reported to this leader yet
	}

	formerEnded := lease.Former != 0 && unchangedFor > longestRun
	if wanted == current && !formerEnded {
		return nil
	}
	change := &cluster.SetGroupLease{Revision: lease.Revision, Length: wanted, FormerEnded: formerEnded}
	return []cluster.Command{{SetGroupLease: change}}
}
