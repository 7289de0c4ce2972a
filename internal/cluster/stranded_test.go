package cluster

import (
	"testing"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

func TestRemovalNamesMissingDisk(t *testing.T) {
	c := change{state: &State{
		Nodes: []Node{
			{Number: 1, Name: "a", Role: RoleData},
			{Number: 2, Name: "b", Role: RoleData, Disks: []string{"fast"}, Leaving: true},
		},
		Volumes: []Volume{{
			Spec:  config.VolumeSpec{Name: "img", Disk: "fast", Copies: 1},
			Group: Group{Members: []uint64{2}},
		}},
	}}

	err := c.checkStranded(&c.state.Nodes[1])
	want := cause.Fields{Volume: "img", Disk: "fast"}
	if got := cause.Of(err).Fields; got != want {
		t.Errorf("%v: got %+v, want %+v", err, got, want)
	}
}
