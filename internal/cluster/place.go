package cluster

import (
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
)

// Observation holds what a resource's leader has observed about the other members.
type Observation struct {
	Leader uint64
	// Eligible lists the members that could take over now: they are in sync and responding. Place
	// skips those that are in standby or being removed.
	Eligible []uint64
	// EligibleSince maps each member in Eligible to the time when it last became eligible.
	EligibleSince map[uint64]time.Time
	// PeerCount maps each member to the number of other members with which it has two-way
	// connectivity. Members for which this is unknown have no entry.
	PeerCount map[uint64]int
	Now       time.Time
}

// lessConnected reports whether a member reaches fewer of the other members than the leader does.
func (o *Observation) lessConnected(node uint64) bool {
	n, known := o.PeerCount[node]
	return known && n < o.PeerCount[o.Leader]
}

// Placement is the node that should lead a resource, and the reason.
type Placement struct {
	Leader uint64 // 0 means that the current leader stays
	Why    string
	// RecheckAt is when Place should be called again even if nothing changes, or zero if that is
	// not necessary.
	RecheckAt time.Time
}

// Place decides which node should lead a resource. The leader stays unless its node is in standby,
// being removed or no longer a member, or failback is automatic and a more preferred node has been
// eligible for long enough.
func (s *State) Place(resource *Resource, observed Observation) Placement {
	best := s.bestSuccessor(resource, &observed)

	leader := s.Node(observed.Leader)
	if why := reasonToStepDown(resource, leader); why != "" {
		if best == 0 {
			return Placement{Why: fmt.Sprintf("node %s %s, but no other node can take over", leader.Name, why)}
		}
		return Placement{Leader: best, Why: fmt.Sprintf("node %s %s", leader.Name, why)}
	}

	name := s.NodeName(observed.Leader)
	if best == 0 || s.rank(resource, best) >= s.rank(resource, observed.Leader) {
		if len(resource.Prefer) == 0 {
			return Placement{Why: fmt.Sprintf("it stays on %s, because there is no reason to move it", name)}
		}
		return Placement{Why: fmt.Sprintf("no available node has a higher preference than %s (see `prefer`)", name)}
	}

	preferred := s.NodeName(best)
	if observed.lessConnected(best) {
		return Placement{
			Why: fmt.Sprintf("%s is preferred over %s, but reaches fewer of the other nodes", preferred, name),
		}
	}
	if resource.Failback.Policy != config.FailbackAuto {
		return Placement{
			Why: fmt.Sprintf(
				"%s is preferred over %s, but failback is manual; to fail back, run `holdfast move %s --to %s`",
				preferred, name, resource.Name, preferred),
		}
	}
	if maintenance := s.Maintenance; maintenance != nil && maintenance.lastsBeyond(observed.Now) {
		return Placement{
			Why:       fmt.Sprintf("%s is preferred over %s, but the cluster is in maintenance mode", preferred, name),
			RecheckAt: maintenance.Until,
		}
	}

	ready := observed.EligibleSince[best].Add(time.Duration(resource.Failback.After))
	if observed.Now.Before(ready) {
		return Placement{
			Why: fmt.Sprintf("%s is preferred over %s and will take over once it has been available for %v",
				preferred, name, resource.Failback.After),
			RecheckAt: ready,
		}
	}
	return Placement{
		Leader: best,
		Why: fmt.Sprintf("node %s is preferred over %s and has been available for %v",
			preferred, name, resource.Failback.After),
	}
}

// bestSuccessor returns the most preferred eligible node that is neither the leader, nor in
// standby, nor being removed. It returns 0 if there is none.
func (s *State) bestSuccessor(resource *Resource, observed *Observation) uint64 {
	for _, number := range s.Ranked(resource, observed.Eligible) {
		if number == observed.Leader {
			continue
		}
		if node := s.Node(number); node != nil && !node.Standby && !node.Leaving {
			return number
		}
	}
	return 0
}

// reasonToStepDown says why a leader should give up a resource whatever the preferences, or returns
// "".
func reasonToStepDown(resource *Resource, leader *Node) string {
	switch {
	case leader == nil:
		return ""
	case leader.Leaving:
		return "is being removed"
	case !slices.Contains(resource.Members, leader.Number):
		return "is no longer among the allowed nodes"
	case leader.Standby:
		return "is in standby"
	}
	return ""
}

func (m *Maintenance) lastsBeyond(now time.Time) bool {
	return m.Until.IsZero() || now.Before(m.Until)
}

// InitialLeader returns the data member that should lead a resource initially. That is the most
// preferred member. Without a preference, resources with the same members take them in turn, so
// that leaders spread across the nodes.
func (s *State) InitialLeader(resource *Resource) uint64 {
	members := resource.DataMembers()
	for _, name := range resource.Prefer {
		if n := s.NodeNamed(name); n != nil && slices.Contains(members, n.Number) {
			return n.Number
		}
	}
	if len(members) == 0 {
		return 0
	}

	// turn estimates how many earlier volumes have the same members. IDs start at 1, so there were
	// ID-1 earlier volumes, from which those that have other members are subtracted.
	slices.Sort(members)
	turn := int(resource.ID - 1)
	for i := range s.Volumes {
		if other := &s.Volumes[i]; other.ID < resource.ID && !slices.Equal(other.Members, resource.Members) {
			turn--
		}
	}
	return members[turn%len(members)]
}

// rank returns a node's position in a resource's preferences; lower is better. Nodes that are not
// listed tie for last.
func (s *State) rank(resource *Resource, number uint64) int {
	if index := slices.Index(resource.Prefer, s.NodeName(number)); index >= 0 {
		return index
	}
	return len(resource.Prefer)
}

// Ranked returns nodes sorted by a resource's preferences, best first.
func (s *State) Ranked(resource *Resource, nodes []uint64) []uint64 {
	sorted := slices.Clone(nodes)
	slices.Sort(sorted) // ties go to the lower node number
	slices.SortStableFunc(sorted, func(a, b uint64) int { return s.rank(resource, a) - s.rank(resource, b) })
	return sorted
}
