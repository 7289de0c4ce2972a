package report

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
)

// TestFollowersApart cuts the link between b and c, which both follow a.
func TestFollowersApart(t *testing.T) {
	for _, tt := range []struct {
		members string
		lasts   time.Duration
		want    api.Safety
	}{
		{"a b c", time.Minute, api.SafetyNone},
		{"a b c", time.Second, api.SafetyFull},
		{"a b d", time.Minute, api.SafetyFull},
		{"a b c d e", time.Minute, api.SafetyFull},
		{"a", time.Minute, api.SafetyFull},
	} {
		v := api.VolumeStatus{Name: "main", Role: "leader", Leader: "a", Serving: true, Safety: api.SafetyFull}
		for _, name := range strings.Fields(tt.members) {
			v.Replicas = append(v.Replicas, api.ReplicaStatus{Node: name, Active: true, InSync: true})
		}
		s := api.Status{Node: "a", ID: 1, Volumes: []api.VolumeStatus{v}, Nodes: []api.NodeStatus{
			{Name: "a", ID: 1, State: api.NodeSelf},
			{Name: "b", ID: 2},
			{Name: "c", ID: 3, Faults: []api.Fault{{Kind: api.FaultNoLink, Node: "c", Peer: "b", For: tt.lasts}}},
		}}

		answers := &Answers{Nodes: map[uint64]api.Status{2: {}, 3: {}}}
		answers.Merge(&s)
		alert.Fill(&s)

		told := strings.Contains(strings.Join(s.Warnings(), "\n"), "stops if node a fails")
		if got := s.Volumes[0].Safety; got != tt.want || told != (got == api.SafetyNone) {
			t.Errorf("members %s, cut for %v: got %s and %q; want %s, and a warning about node a: %v",
				tt.members, tt.lasts, got, s.Warnings(), tt.want, tt.want == api.SafetyNone)
		}
	}
}

func TestMergeVoting(t *testing.T) {
	first := api.Voting{Voters: []string{"a", "b", "x"}}
	moved := api.Voting{Voters: []string{"a", "b", "c"}, Index: 7}

	tests := []struct {
		name             string
		own, other, want api.Voting
	}{
		{"the other node is ahead", first, moved, moved},
		{"this node is ahead", moved, first, moved},
		{"this node has no replica", api.Voting{}, moved, moved},
		{"both have missed a move", first, first, api.Voting{}},
	}
	for _, test := range tests {
		volume := api.VolumeStatus{Members: []string{"a", "b", "c"}, Voting: test.own}
		answers := Answers{Nodes: map[uint64]api.Status{2: {Volumes: []api.VolumeStatus{{Voting: test.other}}}}}
		answers.mergeVolume(&api.Status{}, &volume)
		if !slices.Equal(volume.Voting.Voters, test.want.Voters) {
			t.Errorf("%s: the voters are %q, want %q", test.name, volume.Voting.Voters, test.want.Voters)
		}
	}
}
