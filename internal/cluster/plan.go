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
	if s.ID == "" {
		return nil // the cluster has not been created yet
	}

	var plan []Command
	for i := range s.Volumes {
		resource := s.Volumes[i].Resource()
		if s.Volumes[i].OnGroup() {
			continue
		}

		// Allow a new membership change to supersede one in progress, which may never finish if an
		// incoming member is lost. This does not cause churn, because wantMembers keeps the
		// existing members unless the requirements have changed.
		if want := s.wantMembers(resource); len(want) > 0 && !slices.Equal(want, resource.Members) {
			set := &SetMembers{
				Volume:  resource.ID,
				Was:     resource.Members,
				Members: want,
				Why:     s.membershipReason(resource, want),
			}
			plan = append(plan, Command{SetMembers: set})
		}
	}

	for i := range s.Nodes {
		node := &s.Nodes[i]
		if node.Leaving && !slices.Contains(inGroup, node.Number) && !s.inUse(node.Number) {
			plan = append(plan, Command{ForgetNode: &ForgetNode{Number: node.Number}})
		}
	}
	return plan
}

// inUse reports whether a node holds a replica of any volume, or holds a failover group.
func (s *State) inUse(number uint64) bool {
	return slices.ContainsFunc(s.Volumes, func(v Volume) bool { return slices.Contains(v.ReplicaNodes(), number) }) ||
		slices.ContainsFunc(s.Failover, func(g FailoverGroup) bool { return g.Holder == number })
}

// membershipReason explains to administrators why a resource's members change to want. It gives
// only the first reason that applies: a node's removal, a rebuild, a new member, or fewer copies.
func (s *State) membershipReason(resource *Resource, want []uint64) string {
	for _, number := range resource.Members {
		if node := s.Node(number); node != nil && node.Leaving && !slices.Contains(want, number) {
			return fmt.Sprintf("node %s is being removed", node.Name)
		}
	}

	for _, number := range resource.Rebuild {
		if slices.Contains(resource.Members, number) {
			return fmt.Sprintf("the copy on node %s is being rebuilt", s.NodeName(number))
		}
	}

	for _, number := range want {
		if !slices.Contains(resource.Members, number) {
			if durable.IsWitness(number) {
				return fmt.Sprintf("two copies need the witness %s", s.NodeName(number))
			}
			return fmt.Sprintf("node %s can hold a copy, and the volume is configured for %d",
				s.NodeName(number), resource.Copies)
		}
	}
	return "the volume is configured for fewer copies"
}

// LeavingSources returns the nodes that are being removed, but may have to lead a volume until its
// new copies are complete, because all of its copies are being replaced.
func LeavingSources(s *State) []uint64 {
	var sources []uint64
	for i := range s.Volumes {
		volume := &s.Volumes[i]
		var leaving []uint64
		for _, number := range volume.ReplicaNodes() {
			if node := s.Node(number); node != nil && node.Leaving && node.Role == RoleData {
				leaving = append(leaving, number)
			}
		}
		if len(leaving) == 0 {
			continue
		}

		wanted := slices.DeleteFunc(s.wantMembers(volume.Resource()), durable.IsWitness)
		if len(leaving) >= len(wanted) {
			sources = append(sources, leaving...)
		}
	}

	slices.Sort(sources)
	return slices.Compact(sources)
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
func (s *State) wantMembers(resource *Resource) []uint64 {
	var want []uint64
	for _, member := range resource.Members {
		node := s.Node(member)
		if node == nil || durable.IsWitness(member) {
			continue
		}

		switch {
		case s.mayHoldReplica(resource, node):
			want = append(want, member)
		case node.ReplacedBy != 0:
			next := s.Node(node.ReplacedBy)
			if next != nil && s.mayReceiveReplica(resource, next) && !slices.Contains(want, next.Number) {
				want = append(want, next.Number)
			}
		}
	}

	copies := max(resource.Copies, 1)
	for len(want) < copies {
		next := s.bestReplicaNode(resource, want)
		if next == 0 {
			break
		}
		want = append(want, next)
	}
	for len(want) > copies {
		worst := s.leastPreferred(resource, want)
		want = slices.Delete(want, worst, worst+1)
	}

	if witness := s.witness(); len(want) == 2 && witness != nil {
		want = append(want, witness.Number)
	}
	slices.Sort(want)
	return want
}

// MembersKeeping returns the desired members of a volume. best lists the nodes with a copy, best
// first. If the volume has too many copies, those at the start of the list are kept.
func (s *State) MembersKeeping(volume *Volume, best []uint64) []uint64 {
	resource := volume.Resource()
	resource.ranking = best
	return s.wantMembers(resource)
}

// mayHoldReplica reports whether a node may hold a replica of a resource.
func (s *State) mayHoldReplica(resource *Resource, node *Node) bool {
	if node.Role != RoleData || node.Leaving {
		return false
	}
	excluded := slices.Contains(resource.Rebuild, node.Number) || slices.Contains(resource.Barred, node.Number)
	allowed := len(resource.Nodes) == 0 || slices.Contains(resource.Nodes, node.Name)
	return allowed && !excluded
}

// mayReceiveReplica reports whether a node may get a new replica of a resource. A member whose disk
// is missing keeps its replica, because the disk may only need to be mounted. So does one whose
// disk is not encrypted, because a wrong report must not cost a copy.
func (s *State) mayReceiveReplica(resource *Resource, node *Node) bool {
	if !s.mayHoldReplica(resource, node) || !node.HasDisk(resource.Disk) {
		return false
	}
	return !resource.NeedsEncryption || node.whyUnencrypted(resource.Disk) == ""
}

// bestReplicaNode returns the best node for an additional replica of a resource, or 0. have lists
// the nodes that are already chosen.
func (s *State) bestReplicaNode(resource *Resource, have []uint64) uint64 {
	// The node with the lowest cost wins. The weights are far enough apart to make this a strict
	// ranking: being the first preference, being in an unused zone, being any preference, still
	// having a former replica, and lastly having the fewest volumes.
	const (
		firstGain  = 1 << 20
		zoneCost   = 1 << 16
		preferGain = 1 << 14
		newCost    = 1 << 12
	)

	zones := map[string]bool{}
	for _, member := range have {
		zones[s.Node(member).Zone] = true
	}

	var best uint64
	var bestCost int
	for i := range s.Nodes {
		node := &s.Nodes[i]
		if !s.mayReceiveReplica(resource, node) || slices.Contains(have, node.Number) {
			continue
		}

		cost := s.volumeCountOn(node.Number)
		if !slices.Contains(resource.Former, node.Number) {
			cost += newCost // the node has no replica yet
		}
		if node.Zone != "" && zones[node.Zone] {
			cost += zoneCost
		}

		// The first preference must get a replica so that it can lead. The other preferences may
		// list every node, so they count for less than zones.
		if index := slices.Index(resource.Prefer, node.Name); index >= 0 {
			cost -= preferGain
			if index == 0 {
				cost -= firstGain
			}
		}

		if best == 0 || cost < bestCost {
			best = node.Number
			bestCost = cost
		}
	}
	return best
}

// volumeCountOn counts the volumes of which a node is a member.
func (s *State) volumeCountOn(number uint64) int {
	count := 0
	for i := range s.Volumes {
		if slices.Contains(s.Volumes[i].Members, number) {
			count++
		}
	}
	return count
}

// leastPreferred returns the index in have of the member to remove first: the least preferred node
// or, among nodes without a preference, the newest. A ranking in resource.ranking takes precedence.
func (s *State) leastPreferred(resource *Resource, have []uint64) int {
	// Lower is better. Members in resource.ranking get negative ranks, preferred ones get their
	// position, and all others follow by node number, which is higher for a newer node.
	rank := func(member uint64) int {
		if index := slices.Index(resource.ranking, member); index >= 0 {
			return index - len(resource.ranking)
		}
		if index := slices.Index(resource.Prefer, s.NodeName(member)); index >= 0 {
			return index
		}
		return len(resource.Prefer) + int(member)
	}

	worst := 0
	for i, member := range have {
		if rank(member) > rank(have[worst]) {
			worst = i
		}
	}
	return worst
}
