package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/config"
)

func TestGroupVolumes(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	v, g := spec("v", "10.0.0.50/24"), groupSpec("x")
	v.Group, v.Copies = "x", 1
	b.refused(CodeNotFound, Command{AddVolume: &AddVolume{Spec: v}})
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: g}})
	b.refused(CodeInvalid, Command{AddVolume: &AddVolume{Spec: v}})
	g.Resources = append(g.Resources, config.GroupResource{Volumes: "/srv/holdfast"})
	b.must(Command{ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: config.Spec{Volumes: []config.VolumeSpec{v}, Groups: []config.GroupSpec{g}}}})
	b.settle()
	give(b, two, 0)
	s := b.m.State()
	made, epoch := s.Volume("v"), s.FailoverGroup("x").Epoch
	if len(made.Keepers()) > 0 || !slices.Equal(s.Servers(made), []uint64{two}) {
		t.Errorf("kept by %v, served by %v", made.Keepers(), s.Servers(made))
	}
	b.refused(CodeConflict, Command{VolumeBegun: &VolumeBegun{Volume: made.ID, Epoch: epoch - 1}})
	b.must(Command{VolumeBegun: &VolumeBegun{Volume: made.ID, Epoch: epoch}})

	b.refused(CodeInvalid, Command{RemoveGroup: &RemoveGroup{Name: "x"}})
	b.refused(CodeInvalid, Command{SetGroup: &SetGroup{Spec: groupSpec("x")}})
	b.refused(CodeInvalid, Command{SetVolume: &SetVolume{Spec: spec("v", "10.0.0.50/24")}})
	other := groupSpec("x")
	other.Resources = append(other.Resources, config.GroupResource{Volumes: "/srv/other"})
	b.refused(CodeInvalid, Command{SetGroup: &SetGroup{Spec: other}})
	b.must(Command{Recover: &Recover{On: 1, Alone: true}})
	if kept := b.m.State().Volume("v"); kept == nil || !kept.Begun {
		t.Errorf("after the other node was given up, the volume is %+v", kept)
	}
	b.must(Command{RemoveVolume: &RemoveVolume{Name: "v"}})
	if got := b.m.State().Deleted; !slices.Equal(got, []string{made.Stamp()}) {
		t.Errorf("deleted: %q", got)
	}
}
