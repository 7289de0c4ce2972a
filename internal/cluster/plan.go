package cluster

import (
	"fmt"
	"slices"

	"holdfast/internal/raft/durable"
)

// Plan returns the commands that the cluster should run next on its own initiative. They move
// replicas to new nodes or off departing nodes, and forget departing nodes that no longer hold
// anything. Plan is a pure function of the state, and the leader of the cluster's Raft group
// proposes the commands. inGroup lists the nodes that are still members of that Raft group.
func (s *State) Plan(inGroup []uint64) []Command {
	var plan []Command
	if s.ID == "" {
		return nil
	}
	for i := range s.Volumes {
		r := s.Volumes[i].Resource()
		if s.Volumes[i].OnGroup() {
			continue
		}
		// Allow a new membership change to supersede one in progress, which may never finish if an
		// incoming member is lost. This does not cause churn, because wantMembers keeps the
		// existing members unless the requirements have changed.
		if want := s.wantMembers(r); len(want) > 0 && !slices.Equal(want, r.Members) {
			plan = append(plan, Command{SetMembers: &SetMembers{Volume: r.ID, Was: r.Members, Members: want, Why: s.membershipReason(r, want)}})
		}
	}
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if n.Leaving && !slices.Contains(inGroup, n.Number) && !s.inUse(n.Number) {
			plan = append(plan, Command{ForgetNode: &ForgetNode{Number: n.Number}})
		}
	}
	return plan
}

// inUse reports whether a node holds a replica of any volume, or holds a failover group.
func (s *State) inUse(number uint64) bool {
	return slices.ContainsFunc(s.Volumes, func(v Volume) bool { return slices.Contains(v.ReplicaNodes(), number) }) ||
		slices.ContainsFunc(s.Failover, func(g FailoverGroup) bool { return g.Holder == number })
}

// membershipReason explains a membership change to administrators.
func (s *State) membershipReason(r *Resource, want []uint64) string {
	for _, n := range r.Members {
		if node := s.Node(n); node != nil && node.Leaving && !slices.Contains(want, n) {
			return fmt.Sprintf("node %s is being removed", node.Name)
		}
	}
	for _, n := range r.Rebuild {
		if slices.Contains(r.Members, n) {
			return fmt.Sprintf("the copy on node %s is being rebuilt", s.NodeName(n))
		}
	}
	for _, n := range want {
		if !slices.Contains(r.Members, n) {
			if durable.IsWitness(n) {
				return fmt.Sprintf("two copies need the witness %s", s.NodeName(n))
			}
			return fmt.Sprintf("node %s can hold a copy, and the volume is configured for %d", s.NodeName(n), r.Copies)
		}
	}
	return "the volume is configured for fewer copies"
}

// Voters returns the nodes that should vote in the cluster's Raft group, which are all nodes that
// are not being removed.
func (s *State) Voters() []uint64 {
	var voters []uint64
	for i := range s.Nodes {
		if !s.Nodes[i].Leaving {
			voters = append(voters, s.Nodes[i].Number)
		}
	}
	slices.Sort(voters)
	return voters
}

// wantMembers returns the desired members of a resource, sorted. It keeps the current members that
// are still allowed and replaces departing members. It then adds nodes until there are enough
// replicas, choosing first the preferred leader, then nodes in zones without a replica, and then
// the nodes with the fewest volumes. If there are exactly two replicas, it adds the witness.
func (s *State) wantMembers(r *Resource) []uint64 {
	var want []uint64
	for _, m := range r.Members {
		n := s.Node(m)
		switch {
		case durable.IsWitness(m):
		case n != nil && s.mayHoldReplica(r, n):
			want = append(want, m)
		case n != nil && n.ReplacedBy != 0:
			if next := s.Node(n.ReplacedBy); next != nil && s.mayReceiveReplica(r, next) && !slices.Contains(want, next.Number) {
				want = append(want, next.Number)
			}
		}
	}
	copies := max(r.Copies, 1)
	for len(want) < copies {
		next := s.bestReplicaNode(r, want)
		if next == 0 {
			break
		}
		want = append(want, next)
	}
	for len(want) > copies {
		want = slices.Delete(want, s.leastPreferred(r, want), s.leastPreferred(r, want)+1)
	}
	if w := s.witness(); len(want) == 2 && w != nil {
		want = append(want, w.Number)
	}
	slices.Sort(want)
	return want
}

// MembersKeeping returns the desired members of a volume whose copies are ranked as in best.
func (s *State) MembersKeeping(v *Volume, best []uint64) []uint64 {
	r := v.Resource()
	r.best = best
	return s.wantMembers(r)
}

// mayHoldReplica reports whether a node may hold a replica of a resource.
func (s *State) mayHoldReplica(r *Resource, n *Node) bool {
	return n.Role == RoleData && !n.Leaving && !slices.Contains(r.Rebuild, n.Number) && !slices.Contains(r.Barred, n.Number) && (len(r.Nodes) == 0 || slices.Contains(r.Nodes, n.Name))
}

// mayReceiveReplica reports whether a node may get a new replica of a resource. A member whose disk
// is missing keeps its replica, because the disk may only need to be mounted. So does one whose
// disk is not encrypted, because a wrong report must not cost a copy.
func (s *State) mayReceiveReplica(r *Resource, n *Node) bool {
	return s.mayHoldReplica(r, n) && n.HasDisk(r.Disk) && (!r.Encrypted || n.unencrypted(r.Disk) == "")
}

// bestReplicaNode returns the best node for an additional replica of a resource, or 0.
func (s *State) bestReplicaNode(r *Resource, have []uint64) uint64 {
	zones := map[string]bool{}
	for _, m := range have {
		zones[s.Node(m).Zone] = true
	}
	best, bestCost := uint64(0), 0
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if !s.mayReceiveReplica(r, n) || slices.Contains(have, n.Number) {
			continue
		}
		const firstGain, zoneCost, preferGain, newCost = 1 << 20, 1 << 16, 1 << 14, 1 << 12 // each outweighs the smaller weights and the number of volumes
		cost := s.load(n.Number)
		if !slices.Contains(r.Former, n.Number) {
			cost += newCost // the node has no replica yet
		}
		if n.Zone != "" && zones[n.Zone] {
			cost += zoneCost
		}
		// The first preference must get a replica so that it can lead. The other preferences may
		// list every node, so they count for less than zones.
		if at := slices.Index(r.Prefer, n.Name); at >= 0 {
			cost -= preferGain
			if at == 0 {
				cost -= firstGain
			}
		}
		if best == 0 || cost < bestCost {
			best, bestCost = n.Number, cost
		}
	}
	return best
}

// load counts the volumes of which a node is a member.
func (s *State) load(number uint64) int {
	count := 0
	for i := range s.Volumes {
		if slices.Contains(s.Volumes[i].Members, number) {
			count++
		}
	}
	return count
}

// leastPreferred returns the index of the member to remove first: the least preferred node or,
// among nodes without a preference, the newest. A ranking in r.best takes precedence.
func (s *State) leastPreferred(r *Resource, have []uint64) int {
	rank := func(m uint64) int {
		if at := slices.Index(r.best, m); at >= 0 {
			return at - len(r.best)
		}
		if at := slices.Index(r.Prefer, s.NodeName(m)); at >= 0 {
			return at
		}
		return len(r.Prefer) + int(m)
	}
	worst := 0
	for i, m := range have {
		if rank(m) > rank(have[worst]) {
			worst = i
		}
	}
	return worst
}
