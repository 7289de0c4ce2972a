package cluster

import (
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
)

// GroupLease is the length of the failover groups' leases, which follows the timing of elections.
// It is replicated because a new leader must wait out the leases that its predecessors granted, and
// because the nodes of a pair must agree on how long each waits before it fences.
//
// A longer lease is granted only once it is recorded. A shorter one takes two steps: Length falls
// first, and Former is cleared when no group can still run under a longer lease.
type GroupLease struct {
	// Length is the length of new leases, or 0 if it is still that of the founding timing.
	Length time.Duration `json:"length_ns,omitempty"`
	// Former is a greater length that running leases may still have, or 0.
	Former time.Duration `json:"former_ns,omitempty"`
	// Revision counts the changes.
	Revision uint64 `json:"revision,omitempty"`
}

// SetGroupLease changes the GroupLease, unless it has changed since Revision.
type SetGroupLease struct {
	Revision uint64        `json:"revision,omitempty"`
	Length   time.Duration `json:"length_ns,omitempty"`
	// FormerEnded means that no group can still run under a lease from before Revision.
	FormerEnded bool `json:"former_ended,omitempty"`
}

const (
	// minGroupLease lets a group survive a stall of config.MinHoldTime.
	minGroupLease = 6 * time.Second
	// maxAdaptedLease limits how much a starved node can delay the failover of a group.
	maxAdaptedLease = 20 * time.Second
)

// GroupLeaseFor returns the length that the groups' leases should have. floor is the configured
// timing, and electionTimeout is the timeout to which the Raft groups have adapted, or 0.
func GroupLeaseFor(floor config.Timing, electionTimeout time.Duration) time.Duration {
	const (
		floorTimeouts = 12
		// A group starts to stop after two thirds of its lease. That leaves four timeouts, which
		// cover a split vote or a successor with low priority.
		adaptedTimeouts = 6
	)

	adapted := adaptedTimeouts * min(electionTimeout, maxAdaptedLease/adaptedTimeouts)
	return max(minGroupLease, floorTimeouts*floor.ElectionTimeout(), adapted.Round(time.Second))
}

func (c *change) setGroupLease(request *SetGroupLease) error {
	switch {
	case c.state.Version < clusterversion.AdaptiveTiming:
		return refuse(CodeConflict, "the lease of failover groups cannot change until the upgrade is finalized")
	case request.Revision != c.state.GroupLease.Revision:
		return refuse(CodeConflict, "the lease of failover groups was changed concurrently")
	case request.Length < minGroupLease:
		return refuse(CodeInvalid, "the lease of failover groups must last at least %v", minGroupLease)
	}

	if request.FormerEnded {
		c.state.GroupLease.Former = 0
	}
	c.resizeGroupLease(request.Length)
	return nil
}

// resizeGroupLease sets the length of new leases, and remembers that of the running ones.
func (c *change) resizeGroupLease(length time.Duration) {
	old := c.state.GroupLease
	running := max(c.state.BaseLease(), old.Former)

	c.state.GroupLease = GroupLease{Length: length, Revision: old.Revision + 1}
	if running > length {
		c.state.GroupLease.Former = running
	}
}
