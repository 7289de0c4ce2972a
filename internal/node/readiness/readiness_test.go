package readiness

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"holdfast/client/api"
)

func TestCheckReady(t *testing.T) {
	for _, tt := range []struct {
		want  string
		spoil func(own *api.Status, led *api.VolumeStatus)
	}{
		{"<nil>", func(*api.Status, *api.VolumeStatus) {}},
		{"no leader", func(s *api.Status, _ *api.VolumeStatus) { s.ClusterLeader = "" }},
		{"not voting", func(s *api.Status, _ *api.VolumeStatus) { s.Quorum.Voters = nil }},
		{"no volume", func(s *api.Status, _ *api.VolumeStatus) { s.Volumes = nil }},
		{"not being served", func(_ *api.Status, v *api.VolumeStatus) { v.Serving = false }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].InSync = false }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].Learner = true }},
		{"not in sync", func(_ *api.Status, v *api.VolumeStatus) { v.Replicas[0].ID = 1 }}, // the node that it replaces
	} {
		own := api.Status{
			Node:          "b",
			ID:            2,
			ClusterLeader: "a",
			Quorum:        api.Quorum{Voters: []api.VoterStatus{{ID: 2}}},
			Volumes: []api.VolumeStatus{
				{Name: "elsewhere", Members: []string{"c"}},
				{Name: "main", Leader: "a", Members: []string{"a", "b"}},
			},
		}
		led := api.VolumeStatus{
			Name:     "main",
			Serving:  true,
			Replicas: []api.ReplicaStatus{{Node: "b", ID: 2, Active: true, InSync: true}},
		}
		tt.spoil(&own, &led)

		err := checkReady(t.Context(), own, func(context.Context, string) api.Status {
			return api.Status{Volumes: []api.VolumeStatus{led}}
		})
		if !strings.Contains(fmt.Sprint(err), tt.want) {
			t.Errorf("got %v, want %s", err, tt.want)
		}
	}
}
