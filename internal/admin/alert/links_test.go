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
	silentB := []api.NodeState{api.NodeSelf, api.NodeSilent, api.NodeAnswers}
	allAnswer := []api.NodeState{api.NodeSelf, api.NodeAnswers, api.NodeAnswers}

	for name, test := range map[string]struct {
		states  []api.NodeState // of a, b and c; a is the responding node
		faults  []api.Fault     // found by a
		replica bool            // c is the leader and is in contact with b
		want    bool
	}{
		"b is off": {states: silentB, faults: silent("a", "b", time.Minute)},
		"c hears of b": {
			states:  silentB,
			faults:  silent("a", "b", time.Minute),
			replica: true,
			want:    true,
		},
		"b answers through c": {states: allAnswer, faults: silent("a", "b", time.Minute), want: true},
		"for a moment":        {states: silentB, faults: silent("a", "b", time.Second), replica: true},
		"large packets": {
			states: allAnswer,
			faults: []api.Fault{{Kind: api.FaultLargeLost, Node: "b", Peer: "a"}},
		},
		"a fault that is not between two": {
			states: allAnswer,
			faults: []api.Fault{{Kind: api.FaultDiskHangs, Node: "a"}},
		},
	} {
		s := api.Status{Node: "a"}
		for i, name := range []string{"a", "b", "c"} {
			s.Nodes = append(s.Nodes, api.NodeStatus{Name: name, State: test.states[i]})
		}
		s.Nodes[0].Faults = test.faults
		s.Volumes = []api.VolumeStatus{{Leader: "c", Replicas: []api.ReplicaStatus{{Node: "b", Active: test.replica}}}}

		if got := CutLinks(&s)[[2]string{"b", "a"}]; got != test.want {
			t.Errorf("%s: the link between b and a is cut: got %v, want %v", name, got, test.want)
		}
	}
}
