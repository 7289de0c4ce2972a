package failover

import (
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
)

// maxPairStep limits one change of the lease in a pair. Each node waits for half of the lease in
// its own state before it fences, and the follower may not know of the last commit. The difference
// must stay well below the head start of the node that fences first. Only an administrator's
// change of the tick takes a larger step.
const maxPairStep = 2 * time.Second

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
	unchangedFor := now - a.leaseChangedAt
	if len(state.Nodes) == 2 {
		// Either node may have kept a lease of the former length during a stall of this arbiter.
		unchangedFor = min(unchangedFor, now-a.stallEndedAt)
	}

	// A starved holder needs a longer lease even if the other nodes elect their leaders quickly.
	var longestRun time.Duration
	for i := range state.Failover {
		group := &state.Failover[i]
		if !group.IsAssigned() {
			continue
		}
		longestRun = max(longestRun, group.StopsWithin(state.Lease(group)))

		// A report expires with the lease, because a group may stay assigned to a dead machine.
		holder := a.nodes[group.Holder]
		if holder != nil && now-holder.lastGrant <= state.Lease(group) {
			electionTimeout = max(electionTimeout, holder.report.ElectionTimeout)
		}
	}

	current := state.BaseLease()
	wanted := cluster.GroupLeaseFor(state.TimingInForce(), electionTimeout)
	if now-a.termBeganAt < current {
		wanted = max(wanted, current) // a starved holder may not have reported to this leader yet
	}
	if state.IsPair() {
		wanted = min(max(wanted, current-maxPairStep), current+maxPairStep)
	}

	formerEnded := lease.Former != 0 && unchangedFor > longestRun
	if wanted == current && !formerEnded {
		return nil
	}
	change := &cluster.SetGroupLease{Revision: lease.Revision, Length: wanted, FormerEnded: formerEnded}
	return []cluster.Command{{SetGroupLease: change}}
}
