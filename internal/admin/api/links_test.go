package api

import (
	"slices"
	"testing"
	"time"

	"holdfast/internal/admin/doctor"
)

// TestLinks checks that a node's silence is blamed on the link only if the node is up.
func TestLinks(t *testing.T) {
	silent := func(from, to string, d time.Duration) []Fault {
		return []Fault{{Kind: FaultNoLink, Node: from, Peer: to, For: d}}
	}
	between := []doctor.Link{{Kind: doctor.LinkNone, From: "a", To: "b"}}
	for name, test := range map[string]struct {
		states  []NodeState // of a, b and c; a is the responding node
		faults  []Fault     // found by a
		replica bool        // c is the leader and is in contact with b
		want    []doctor.Link
	}{
		"b is off":                        {[]NodeState{NodeSelf, NodeSilent, NodeAnswers}, silent("a", "b", time.Minute), false, nil},
		"c hears of b":                    {[]NodeState{NodeSelf, NodeSilent, NodeAnswers}, silent("a", "b", time.Minute), true, between},
		"for a moment":                    {[]NodeState{NodeSelf, NodeSilent, NodeAnswers}, silent("a", "b", time.Second), true, nil},
		"large packets":                   {[]NodeState{NodeSelf, NodeAnswers, NodeAnswers}, []Fault{{Kind: FaultLargeLost, Node: "b", Peer: "a"}}, false, []doctor.Link{{Kind: doctor.LinkLarge, From: "a", To: "b"}}},
		"a fault that is not between two": {[]NodeState{NodeSelf, NodeAnswers, NodeAnswers}, []Fault{{Kind: FaultDiskHangs, Node: "a"}}, false, nil},
	} {
		s := Status{Node: "a"}
		for i, name := range []string{"a", "b", "c"} {
			s.Nodes = append(s.Nodes, NodeStatus{Name: name, State: test.states[i]})
		}
		s.Nodes[0].Faults = test.faults
		s.Volumes = []VolumeStatus{{Leader: "c", Replicas: []ReplicaStatus{{Node: "b", Active: test.replica}}}}
		if got := s.Links(); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
