package cluster

import (
	"cmp"
)

// Partner returns the other node if the cluster consists of exactly two data nodes, and nil
// otherwise.
func (s *State) Partner(self uint64) *Node {
	if len(s.Nodes) != 2 || s.Nodes[0].Role != RoleData || s.Nodes[1].Role != RoleData {
		return nil
	}
	for i := range s.Nodes {
		if s.Nodes[i].Number == self {
			return &s.Nodes[1-i]
		}
	}
	return nil
}

// IsPair reports whether the cluster has two nodes that can fence each other by the same method.
func (s *State) IsPair() bool {
	if len(s.Nodes) != 2 || s.Partner(s.Nodes[0].Number) == nil {
		return false
	}
	a, b := s.Nodes[0].Fence, s.Nodes[1].Fence
	return (a.PowersOff() && b.PowersOff()) || (a.Disk() != "" && b.Disk() != "")
}

// FencesFirst returns the node of a pair that should win the fencing race when the two lose
// contact. It favors the node with more failover groups, because they are slow to move, and then
// the node that leads more volumes.
func (s *State) FencesFirst() uint64 {
	a, b := &s.Nodes[0], &s.Nodes[1]
	if a.Standby != b.Standby {
		if a.Standby {
			return b.Number
		}
		return a.Number
	}
	leads := map[uint64]int{}
	for i := range s.Volumes {
		leads[s.Volumes[i].LastLeader]++
	}
	if cmp.Or(cmp.Compare(s.groupsOn(a.Number), s.groupsOn(b.Number)), cmp.Compare(leads[a.Number], leads[b.Number])) < 0 {
		return b.Number
	}
	return a.Number
}
