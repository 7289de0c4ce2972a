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
			return &s.Nodes[1-i] // the other of the two
		}
	}
	return nil
}

// IsPair reports whether the cluster has two nodes that can fence each other by the same method.
func (s *State) IsPair() bool {
	if len(s.Nodes) != 2 || s.Partner(s.Nodes[0].Number) == nil {
		return false
	}

	first := s.Nodes[0].Fence
	second := s.Nodes[1].Fence
	byPower := first.PowersOff() && second.PowersOff()
	byDisk := first.Disk() != "" && second.Disk() != ""
	return byPower || byDisk
}

// FirstFencer returns the node of a pair that should win the fencing race when the two lose
// contact. It favors the node that is not in standby, then the one with more failover groups,
// because they are slow to move, and then the one that leads more volumes. A tie goes to the node
// that joined first. The cluster must have two nodes.
func (s *State) FirstFencer() uint64 {
	first, second := &s.Nodes[0], &s.Nodes[1]
	if first.Standby != second.Standby {
		if first.Standby {
			return second.Number
		}
		return first.Number
	}

	volumesLed := map[uint64]int{}
	for i := range s.Volumes {
		volumesLed[s.Volumes[i].LastLeader]++
	}

	byGroups := cmp.Compare(s.groupCountOn(first.Number), s.groupCountOn(second.Number))
	byVolumes := cmp.Compare(volumesLed[first.Number], volumesLed[second.Number])
	if cmp.Or(byGroups, byVolumes) < 0 {
		return second.Number
	}
	return first.Number
}
