package alert

import (
	"testing"
	"time"

	"holdfast/client/api"
)

// TestCutLinks checks that a node's silence is blamed on the link only if the node is up.
func TestCutLinks(t *testing.T) {
	silent := func(from, to string, d time.Duration) []api.Fault {
		return []api.Fault{{Kind: api.FaultNoLink, Node: from, Peer: to, For: d}}
	}
	for name, test := range map[string]struct {
		states  []api.NodeState // of a, b and c; a is the responding node
		faults  []api.Fault     // found by a
		replica bool            // c is the leader and is in contact with b
		want    bool
	}{
		"b is off":                        {[]api.NodeState{api.NodeSelf, api.NodeSilent, api.NodeAnswers}, silent("a", "b", time.Minute), false, false},
		"c hears of b":                    {[]api.NodeState{api.NodeSelf, api.NodeSilent, api.NodeAnswers}, silent("a", "b", time.Minute), true, true},
		"b answers through c":             {[]api.NodeState{api.NodeSelf, api.NodeAnswers, api.NodeAnswers}, silent("a", "b", time.Minute), false, true},
		"for a moment":                    {[]api.NodeState{api.NodeSelf, api.NodeSilent, api.NodeAnswers}, silent("a", "b", time.Second), true, false},
		"large packets":                   {[]api.NodeState{api.NodeSelf, api.NodeAnswers, api.NodeAnswers}, []api.Fault{{Kind: api.FaultLargeLost, Node: "b", Peer: "a"}}, false, false},
		"a fault that is not between two": {[]api.NodeState{api.NodeSelf, api.NodeAnswers, api.NodeAnswers}, []api.Fault{{Kind: api.FaultDiskHangs, Node: "a"}}, false, false},
	} {
		s := api.Status{Node: "a"}
		for i, name := range []string{"a", "b", "c"} {
			s.Nodes = append(s.Nodes, api.NodeStatus{Name: name, State: test.states[i]})
		}
		s.Nodes[0].Faults = test.faults
		s.Volumes = []api.VolumeStatus{{Leader: "c", Replicas: []api.ReplicaStatus{{Node: "b", Active: test.replica}}}}
		if got := CutLinks(&s)[[2]string{"b", "a"}]; got != test.want {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
