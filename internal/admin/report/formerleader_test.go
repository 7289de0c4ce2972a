package report

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/raft/durable"
)

// TestFormerLeader queries a node without a copy about a volume whose leader has not responded as
// such. Node c was the last to lead.
func TestFormerLeader(t *testing.T) {
	const (
		queried = iota + 1
		learner
		former
		voter
		successor
		witness = durable.WitnessBit | 6
	)
	type views map[uint64]api.VolumeStatus

	names := map[uint64]string{queried: "a", learner: "b", former: "c", voter: "d", successor: "e", witness: "w"}
	following := api.VolumeStatus{Role: "follower", Leader: "c", Term: 2}
	leaderless := api.VolumeStatus{Role: "candidate", Term: 2}
	closed := api.VolumeStatus{Role: "none"}

	for _, tt := range []struct {
		name string
		// views has the nodes that respond.
		views views
		// connected means that one of them has a connection to node c.
		connected bool
		leader    string
	}{
		{name: "it has stepped down", views: views{learner: following, former: leaderless}},
		{name: "it is down", views: views{learner: following, voter: leaderless}},
		{name: "all voters are down", views: views{learner: following}},
		{name: "its copy is closed", views: views{witness: following, former: closed}},
		{name: "it has only just died", views: views{learner: following, voter: following}, leader: "c"},
		{name: "it is slow", views: views{learner: following, voter: leaderless}, connected: true, leader: "c"},
		{name: "only the witness reaches it", views: views{witness: following, voter: leaderless}, leader: "c"},
		{
			name:   "it has a successor",
			views:  views{witness: following, voter: {Role: "follower", Leader: "e", Term: 3}},
			leader: "e",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			status := api.Status{ID: queried, Node: "a", Volumes: []api.VolumeStatus{{
				Role:    "none",
				Safety:  api.SafetyDown,
				Members: []string{"b", "c", "d", "e", "w"},
				Voting:  api.Voting{Voters: []string{"c", "d", "e", "w"}},
			}}}
			for number, name := range names {
				connected := number == former && tt.connected
				status.Nodes = append(status.Nodes, api.NodeStatus{ID: number, Name: name, Connected: connected})
			}

			answers := Answers{Nodes: map[uint64]api.Status{}}
			for number, view := range tt.views {
				answers.Nodes[number] = api.Status{Volumes: []api.VolumeStatus{view}}
			}
			answers.Merge(&status)

			safety := api.SafetyUnknown
			if tt.leader == "" {
				safety = api.SafetyDown
			}
			if got := &status.Volumes[0]; got.Leader != tt.leader || got.Safety != safety {
				t.Errorf("got leader %q and safety %q, want %q and %q", got.Leader, got.Safety, tt.leader, safety)
			}
		})
	}
}
