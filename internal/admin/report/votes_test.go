package report

import (
	"testing"

	"holdfast/client/api"
)

// TestMergeVotes checks which node's view of the cluster's Raft group takes precedence.
func TestMergeVotes(t *testing.T) {
	view := func(name, role string, term uint64, serving bool) api.Status {
		return api.Status{
			Node: name,
			Quorum: api.Quorum{Role: role, Term: term, Serving: serving, Majority: 2, Voters: []api.VoterStatus{
				{Node: "a", ID: 1, State: api.NodeUnknown},
				{Node: "b", ID: 2, State: api.NodeUnknown},
				{Node: "c", ID: 3, State: api.NodeUnknown},
			}},
		}
	}

	for _, tt := range []struct {
		name    string
		own     api.Status
		answers map[uint64]api.Status
		leader  string
		states  [3]api.NodeState
	}{
		{
			"the leader's",
			view("a", "follower", 5, false),
			map[uint64]api.Status{2: view("b", "leader", 5, true), 3: view("c", "follower", 5, false)},
			"b",
			[3]api.NodeState{api.NodeUnknown, api.NodeUnknown, api.NodeUnknown},
		},
		{
			"the newer leader's",
			view("a", "leader", 5, true),
			map[uint64]api.Status{2: view("b", "leader", 6, true)},
			"b",
			[3]api.NodeState{api.NodeUnknown, api.NodeUnknown, api.NodeUnknown},
		},
		{
			"its own",
			view("a", "leader", 7, true),
			map[uint64]api.Status{2: view("b", "leader", 6, true)},
			"",
			[3]api.NodeState{api.NodeUnknown, api.NodeUnknown, api.NodeUnknown},
		},
		{
			"nobody's",
			view("a", "candidate", 5, false),
			map[uint64]api.Status{3: view("c", "leader", 4, false)},
			"",
			[3]api.NodeState{api.NodeUnknown, api.NodeSilent, api.NodeAnswers},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := tt.own
			s.ID = 1
			mergeQuorum(&s, tt.answers)

			if s.ClusterLeader != tt.leader {
				t.Errorf("leader %q, want %q", s.ClusterLeader, tt.leader)
			}
			for i, v := range s.Quorum.Voters {
				if v.State != tt.states[i] {
					t.Errorf("node %s %s, want %s", v.Node, v.State, tt.states[i])
				}
			}
		})
	}
}

func TestEmptiedVoterDoesNotCount(t *testing.T) {
	for recovering, want := range map[bool]int{false: 0, true: 1} {
		status := &api.Status{Groups: []api.GroupStatus{{Name: "g", State: api.GroupRunning, Node: "b"}}}
		status.Quorum = api.Quorum{Majority: 2, Voters: []api.VoterStatus{
			{Node: "a", State: api.NodeSelf},
			{Node: "b", State: api.NodeAnswers},
			{Node: "c", State: api.NodeAnswers, Recovering: recovering},
		}}
		if got := groupsLosingQuorum(status, "a", nil /* away */); len(got) != want {
			t.Errorf("c is recovering: %t; stopping a would stop %q, want %d groups", recovering, got, want)
		}
	}
}
