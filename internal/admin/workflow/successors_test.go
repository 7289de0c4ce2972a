package workflow

import (
	"testing"

	"holdfast/client/api"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// TestSuccessorNeedsRoomForAllVolumes gives one node two volumes of 100 bytes with a reserve of 10.
func TestSuccessorNeedsRoomForAllVolumes(t *testing.T) {
	state := &cluster.State{
		Nodes: []cluster.Node{{Number: 2, Name: "new"}},
		Volumes: []cluster.Volume{
			{ID: 1, Spec: config.VolumeSpec{Name: "v", Reserve: 10}},
			{ID: 2, Spec: config.VolumeSpec{Name: "w", Reserve: 10}},
		},
	}

	for free, wantFits := range map[uint64]bool{209: false, 210: true} {
		node := api.NodeStatus{Name: "new", State: api.NodeAnswers}
		node.Disks = []api.DiskStatus{{FreeBytes: free, TotalBytes: 1000}}
		status := &api.Status{
			Nodes:   []api.NodeStatus{node},
			Volumes: []api.VolumeStatus{{Name: "v", UsedBytes: 100}, {Name: "w", UsedBytes: 100}},
		}

		err := checkSuccessorsHaveRoom(state, status, map[uint32][]uint64{1: {2}, 2: {2}})
		if fits := err == nil; fits != wantFits {
			t.Errorf("with %d bytes free: got %v, want a fit: %t", free, err, wantFits)
		}
	}
}
