package replicas

import (
	"testing"

	"holdfast/internal/cluster"
)

// TestWhyKept checks that only the files of deleted volumes are deleted.
func TestWhyKept(t *testing.T) {
	state := &cluster.State{
		Volumes: []cluster.Volume{
			{ID: 7, FormerGroups: []uint32{2, 3}},
			{ID: 4, Group: cluster.Group{Rebuild: []uint64{1}}},
			{ID: 5, Group: cluster.Group{Rebuild: []uint64{1}, Discard: true}},
		},
		Abandoned: []uint32{6},
	}

	for group, kept := range map[uint32]bool{1: false, 2: true, 3: true, 4: true, 5: false, 6: true} {
		got := whyKept(state, state.VolumeByID(group), group, 1)
		abandoned := group == 6
		if (got.why != "") != kept || got.mayBeLast != abandoned {
			t.Errorf("group %d: got %+v, want kept %t and mayBeLast %t", group, got, kept, abandoned)
		}
	}
}
