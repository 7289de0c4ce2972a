package report

import (
	"testing"
	"time"

	"holdfast/client/api"
)

// TestFormerLeader queries node a, which has no copy. The new copy on node b has no vote, and still
// names node c as the leader. Node d is a follower.
func TestFormerLeader(t *testing.T) {
	const outage = 20 * time.Second
	leaderless := api.VolumeStatus{Role: "candidate", Safety: api.SafetyDown, UnservedFor: outage}
	following := api.VolumeStatus{Role: "follower", Safety: api.SafetyUnknown, Leader: "c"}

	for _, tt := range []struct {
		name string
		// others has the views of the nodes that respond, besides b.
		others map[uint64]api.VolumeStatus
		// contact is what node b knows of node c.
		contact     api.NodeStatus
		leader      string
		unservedFor time.Duration
	}{
		{name: "it has stepped down", others: map[uint64]api.VolumeStatus{3: leaderless}, unservedFor: outage},
		{
			name:        "it is down",
			others:      map[uint64]api.VolumeStatus{4: leaderless},
			contact:     api.NodeStatus{AbsentFor: outage},
			unservedFor: outage,
		},
		{name: "all voters are lost", contact: api.NodeStatus{AbsentFor: time.Minute}, unservedFor: time.Minute},
		{
			name:    "it has only just died",
			others:  map[uint64]api.VolumeStatus{4: following},
			contact: api.NodeStatus{AbsentFor: time.Millisecond},
			leader:  "c",
		},
		{
			name:    "only some nodes are cut off from it",
			others:  map[uint64]api.VolumeStatus{4: leaderless},
			contact: api.NodeStatus{Connected: true},
			leader:  "c",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			status := api.Status{ID: 1, Node: "a", Volumes: []api.VolumeStatus{{Role: "none", Safety: api.SafetyDown}}}
			for i, name := range []string{"a", "b", "c", "d"} {
				status.Nodes = append(status.Nodes, api.NodeStatus{ID: uint64(i + 1), Name: name, AbsentFor: time.Hour})
			}

			tt.contact.ID = 3
			answers := Answers{Nodes: map[uint64]api.Status{
				2: {Nodes: []api.NodeStatus{tt.contact}, Volumes: []api.VolumeStatus{following}},
			}}
			for node, view := range tt.others {
				answers.Nodes[node] = api.Status{Volumes: []api.VolumeStatus{view}}
			}
			answers.Merge(&status)

			got := &status.Volumes[0]
			if got.Leader != tt.leader || got.UnservedFor != tt.unservedFor {
				t.Errorf("the leader is %q and the outage %v, want %q and %v",
					got.Leader, got.UnservedFor, tt.leader, tt.unservedFor)
			}
			if down := got.Safety == api.SafetyDown; down != (tt.leader == "") {
				t.Errorf("the safety is %q with the leader %q", got.Safety, tt.leader)
			}
		})
	}
}
