package alert

import (
	"strings"
	"testing"

	"holdfast/client/api"
)

// TestVoters checks which combinations of voters and responding nodes raise an alert.
func TestVoters(t *testing.T) {
	const here, gone = api.NodeAnswers, api.NodeSilent
	for _, tt := range []struct {
		name     string
		leader   string
		voters   []api.NodeState
		changing bool
		down     string // substring of the alert
		two      bool
	}{
		{"being made", "", nil, false, "", false},
		{"one", "a", []api.NodeState{here}, false, "", false},
		{"two", "a", []api.NodeState{here, here}, false, "", true},
		{"two on their way to three", "a", []api.NodeState{here, here}, true, "", false},
		{"one of two", "", []api.NodeState{here, gone}, false, "too few nodes are up", true},
		{"three", "a", []api.NodeState{here, here, here}, false, "", false},
		{"two of three", "a", []api.NodeState{here, here, gone}, false, "", false},
		{"three without a leader", "", []api.NodeState{here, here, here}, false, "has no leader", false},
		{"one of three", "", []api.NodeState{here, gone, gone}, false, "too few nodes are up", false},
		{"four", "a", []api.NodeState{here, here, here, here}, false, "", false},
		{"five", "a", []api.NodeState{here, here, here, gone, gone}, false, "", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &api.Status{
				ClusterLeader: tt.leader,
				Quorum:        api.Quorum{Majority: len(tt.voters)/2 + 1, Changing: tt.changing},
			}
			for i, state := range tt.voters {
				name := string(rune('a' + i))
				id := uint64(i + 1)
				s.Quorum.Voters = append(s.Quorum.Voters, api.VoterStatus{Node: name, ID: id, State: state})
				s.Nodes = append(s.Nodes, api.NodeStatus{Name: name, ID: id})
			}

			down := texts(s, "no-quorum")
			two := texts(s, "two-voters")
			wrongCount := len(down) > 1 || (tt.down == "") != (len(down) == 0)
			if wrongCount || !strings.Contains(strings.Join(down, ""), tt.down) {
				t.Errorf("got the no-quorum alerts %q, want only %q", down, tt.down)
			}
			if (len(two) > 0) != tt.two {
				t.Errorf("got the two-voters alerts %q, want any: %t", two, tt.two)
			}
		})
	}
}

// TestGroupWaitsForDataNode covers a majority that includes a witness but still cannot elect a
// leader.
func TestGroupWaitsForDataNode(t *testing.T) {
	s := &api.Status{
		Nodes: []api.NodeStatus{{Name: "a", ID: 1}, {Name: "b", ID: 2}, {Name: "w", ID: 3, Role: "witness"}},
		Quorum: api.Quorum{
			Majority: 2,
			Voters: []api.VoterStatus{
				{Node: "a", ID: 1, State: api.NodeSilent},
				{Node: "b", ID: 2},
				{Node: "w", ID: 3},
			},
		},
	}

	const want = "node a, which may have the latest changes, is not responding"
	if down := texts(s, "no-quorum"); len(down) != 1 || !strings.Contains(down[0], want) {
		t.Errorf("got the alerts %q, want one with %q", down, want)
	}
}
