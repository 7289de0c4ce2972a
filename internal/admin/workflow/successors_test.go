package workflow

import (
	"context"
	"errors"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestSuccessorNeedsRoomForAllVolumes gives two volumes of 100 bytes to a node that has yet to
// receive 30 bytes of a third. The largest reserve is 20 bytes.
func TestSuccessorNeedsRoomForAllVolumes(t *testing.T) {
	state := &cluster.State{
		Nodes: []cluster.Node{{Number: 2, Name: "new"}},
		Volumes: []cluster.Volume{
			{ID: 1, Spec: config.VolumeSpec{Name: "v", Reserve: 20}},
			{ID: 2, Spec: config.VolumeSpec{Name: "w", Reserve: 10}},
			{ID: 3, Spec: config.VolumeSpec{Name: "x", Reserve: 10}},
		},
	}
	underWay := api.VolumeStatus{
		Name:      "x",
		UsedBytes: 100,
		Members:   []string{"new"},
		Replicas:  []api.ReplicaStatus{{Node: "new", Learner: true, MissingBytes: 30}},
	}

	for free, wantFits := range map[uint64]bool{249: false, 250: true} {
		node := api.NodeStatus{Name: "new", State: api.NodeAnswers}
		node.Disks = []api.DiskStatus{{FreeBytes: free, TotalBytes: 1000}}
		status := &api.Status{
			Nodes:   []api.NodeStatus{node},
			Volumes: []api.VolumeStatus{{Name: "v", UsedBytes: 100}, {Name: "w", UsedBytes: 100}, underWay},
		}

		err := checkSuccessorsHaveRoom(state, status, map[uint32][]uint64{1: {2}, 2: {2}})
		if fits := err == nil; fits != wantFits {
			t.Errorf("with %d bytes free: got %v, want a fit: %t", free, err, wantFits)
		}
	}
}

// brokenRepositories finds fault with every backup job.
type brokenRepositories struct{}

func (brokenRepositories) CheckRepository(
	context.Context, *api.VolumeRequest, *config.Backup, ...uint64,
) ([]string, error) {
	return nil, errors.New("no key")
}

func TestRemovalIgnoresJobsOfOtherNodes(t *testing.T) {
	fake := new(fakeCluster)
	for i, name := range []string{"a", "b", "c"} {
		number := uint64(i + 1)
		fake.state.Nodes = append(fake.state.Nodes, cluster.Node{Number: number, Name: name, Role: cluster.RoleData})
		fake.status.Nodes = append(fake.status.Nodes, api.NodeStatus{Name: name, ID: number, State: api.NodeAnswers})
	}
	spec := config.VolumeSpec{Name: "v", Copies: 1, Backups: []config.Backup{{Name: "job"}}}
	fake.state.Volumes = []cluster.Volume{{ID: 1, Spec: spec}}
	fake.state.Volumes[0].Members = []uint64{1}
	nodes := Nodes{Env: Env{Cluster: fake}, Repositories: brokenRepositories{}}

	for name, wantRefusal := range map[string]bool{"a": true, "c": false} {
		if err := nodes.checkSuccessors(t.Context(), name); (err != nil) != wantRefusal {
			t.Errorf("removing %s: got %v, want a refusal: %t", name, err, wantRefusal)
		}
	}
}
