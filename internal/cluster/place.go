package cluster

import (
	"fmt"
	"slices"
	"time"

	"holdfast/internal/cluster/config"
)

// Observed is what the leader of a resource sees.
type Observed struct {
	Leader uint64
	// Able are the members that could take over now: in sync, answering, and not on a node in
	// standby only if there is no other.
	Able []uint64
	// Stable is since when each of Able has been able without a break.
	Stable map[uint64]time.Time
	// Reaches is how many of the other members each one reaches in both directions, as far as that
	// is known.
	Reaches map[uint64]int
	Now     time.Time
}

// apart reports whether a member reaches fewer of the others than the leader does.
func (o *Observed) apart(node uint64) bool {
	n, known := o.Reaches[node]
	return known && n < o.Reaches[o.Leader]
}

// Placement is where a resource should be led, and why.
type Placement struct {
	Leader uint64 // 0: where it is
	Why    string
	// At is when the answer may change although nothing else does; zero if it does not.
	At time.Time
}

// Place says who should lead a resource. A leader stays where it is unless its node is in standby
// or leaving, or a more preferred node has been able for long enough and the failback is automatic.
func (s *State) Place(r *Resource, o Observed) Placement {
	leader := s.Node(o.Leader)
	others := slices.DeleteFunc(s.Ranked(r, o.Able), func(n uint64) bool { return n == o.Leader })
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
			why = "is not to keep the volume any more"
		}
		if best == 0 {
			return Placement{Why: fmt.Sprintf("node %s %s, but no other node is able to lead", leader.Name, why)}
		}
		return Placement{Leader: best, Why: fmt.Sprintf("node %s %s", leader.Name, why)}
	}
	name := s.NodeName(o.Leader)
	if best == 0 || s.rank(r, best) >= s.rank(r, o.Leader) {
		return Placement{Why: fmt.Sprintf("no node that is able to lead is preferred to %s", name)}
	}
	preferred := s.NodeName(best)
	if o.apart(best) {
		return Placement{Why: fmt.Sprintf("%s is preferred to %s, but reaches fewer of the other nodes", preferred, name)}
	}
	if r.Failback.Policy != config.FailbackAuto {
		return Placement{Why: fmt.Sprintf("%s is preferred to %s, but failback is manual: `holdfast move %s --to %s`", preferred, name, r.Name, preferred)}
	}
	if m := s.Maintenance; m != nil && (m.Until.IsZero() || o.Now.Before(m.Until)) {
		return Placement{Why: fmt.Sprintf("%s is preferred to %s, but the cluster is in maintenance", preferred, name), At: m.Until}
	}
	ready := o.Stable[best].Add(time.Duration(r.Failback.After))
	if o.Now.Before(ready) {
		return Placement{Why: fmt.Sprintf("%s is preferred to %s and takes over when it has been able for %v", preferred, name, r.Failback.After), At: ready}
	}
	return Placement{Leader: best, Why: fmt.Sprintf("node %s is preferred to %s and has been able for %v", preferred, name, r.Failback.After)}
}

// Home is the data member that should lead a resource at first: the one that it prefers most, or
// else each resource another one, so that they spread over the nodes.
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
	return members[int(r.ID-1)%len(members)]
}

// rank orders nodes by a resource's preferences, the best first; those that are not among them come
// last, all alike.
func (s *State) rank(r *Resource, number uint64) int {
	if at := slices.Index(r.Prefer, s.NodeName(number)); at >= 0 {
		return at
	}
	return len(r.Prefer)
}

// Ranked sorts nodes by a resource's preferences, the best first.
func (s *State) Ranked(r *Resource, nodes []uint64) []uint64 {
	sorted := slices.Clone(nodes)
	slices.Sort(sorted)
	slices.SortStableFunc(sorted, func(a, b uint64) int { return s.rank(r, a) - s.rank(r, b) })
	return sorted
}
