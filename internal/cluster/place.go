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
	// Eligible lists the members that could take over now: they are in sync and responding. A node
	// in standby is chosen only if there is no other.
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
	// At is when Place should be called again even if nothing changes, or zero if that is not
	// necessary.
	At time.Time
}

// Place decides which node should lead a resource. The leader stays unless its node is in standby
// or being removed, or failback is automatic and a more preferred node has been eligible for long
// enough.
func (s *State) Place(r *Resource, o Observation) Placement {
	leader := s.Node(o.Leader)
	others := slices.DeleteFunc(s.Ranked(r, o.Eligible), func(n uint64) bool { return n == o.Leader })
	best := uint64(0)
	for _, n := range others {
		if node := s.Node(n); node != nil && !node.Standby && !node.Leaving {
			best = n
			break
		}
	}
	if leader != nil && (leader.Standby || leader.Leaving || !slices.Contains(r.Members, o.Leader)) {
		why := "is in standby"
		switch {
		case leader.Leaving:
			why = "is being removed"
		case !slices.Contains(r.Members, o.Leader):
			why = "is no longer among the allowed nodes"
		}
		if best == 0 {
			return Placement{Why: fmt.Sprintf("node %s %s, but no other node can take over", leader.Name, why)}
		}
		return Placement{Leader: best, Why: fmt.Sprintf("node %s %s", leader.Name, why)}
	}
	name := s.NodeName(o.Leader)
	if best == 0 || s.rank(r, best) >= s.rank(r, o.Leader) {
		return Placement{Why: fmt.Sprintf("no available node has a higher preference than %s", name)}
	}
	preferred := s.NodeName(best)
	if o.lessConnected(best) {
		return Placement{Why: fmt.Sprintf("%s is preferred over %s, but reaches fewer of the other nodes", preferred, name)}
	}
	if r.Failback.Policy != config.FailbackAuto {
		return Placement{Why: fmt.Sprintf("%s is preferred over %s, but failback is manual; to fail back, run `holdfast move %s --to %s`", preferred, name, r.Name, preferred)}
	}
	if m := s.Maintenance; m != nil && (m.Until.IsZero() || o.Now.Before(m.Until)) {
		return Placement{Why: fmt.Sprintf("%s is preferred over %s, but the cluster is in maintenance mode", preferred, name), At: m.Until}
	}
	ready := o.EligibleSince[best].Add(time.Duration(r.Failback.After))
	if o.Now.Before(ready) {
		return Placement{Why: fmt.Sprintf("%s is preferred over %s and will take over once it has been available for %v", preferred, name, r.Failback.After), At: ready}
	}
	return Placement{Leader: best, Why: fmt.Sprintf("node %s is preferred over %s and has been available for %v", preferred, name, r.Failback.After)}
}

// Home returns the data member that should lead a resource initially. That is the most preferred
// member or, without a preference, the members in turn for the resources that have the same ones,
// so that leaders spread across the nodes.
func (s *State) Home(r *Resource) uint64 {
	members := r.DataMembers()
	for _, name := range r.Prefer {
		if n := s.NodeNamed(name); n != nil && slices.Contains(members, n.Number) {
			return n.Number
		}
	}
	if len(members) == 0 {
		return 0
	}
	slices.Sort(members)
	turn := int(r.ID - 1)
	for i := range s.Volumes {
		if v := &s.Volumes[i]; v.ID < r.ID && !slices.Equal(v.Members, r.Members) {
			turn--
		}
	}
	return members[turn%len(members)]
}

// rank returns a node's position in a resource's preferences; lower is better. Nodes that are not
// listed tie for last.
func (s *State) rank(r *Resource, number uint64) int {
	if at := slices.Index(r.Prefer, s.NodeName(number)); at >= 0 {
		return at
	}
	return len(r.Prefer)
}

// Ranked returns nodes sorted by a resource's preferences, best first.
func (s *State) Ranked(r *Resource, nodes []uint64) []uint64 {
	sorted := slices.Clone(nodes)
	slices.Sort(sorted)
	slices.SortStableFunc(sorted, func(a, b uint64) int { return s.rank(r, a) - s.rank(r, b) })
	return sorted
}
