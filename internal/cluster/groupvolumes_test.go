package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/cluster/config"
)

func TestGroupVolumes(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	volume := spec("v", "10.0.0.50/24")
	group := groupSpec("x")
	volume.Group = "x"
	volume.Copies = 1

	b.refused(CodeNotFound, Command{AddVolume: &AddVolume{Spec: volume}})
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: group}})
	b.refused(CodeInvalid, Command{AddVolume: &AddVolume{Spec: volume}})

	group.Resources = append(group.Resources, config.GroupResource{Volumes: "/srv/holdfast"})
	b.must(Command{
		ApplySpec: &ApplySpec{
			Base: b.m.State().Revision,
			Spec: config.Spec{Volumes: []config.VolumeSpec{volume}, Groups: []config.GroupSpec{group}},
		},
	})
	b.settle()
	give(b, two, 0)

	s := b.m.State()
	made := s.Volume("v")
	epoch := s.FailoverGroup("x").Epoch
	if len(made.ReplicaNodes()) > 0 || !slices.Equal(s.Servers(made), []uint64{two}) {
		t.Errorf("kept by %v and served by %v, want [] and [%d]", made.ReplicaNodes(), s.Servers(made), two)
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
		t.Errorf("after the other node was given up, the volume is %+v, want it kept and begun", kept)
	}

	b.must(Command{RemoveVolume: &RemoveVolume{Name: "v"}})
	if got := b.m.State().Deleted; !slices.Equal(got, []string{made.Stamp()}) {
		t.Errorf("deleted: %q, want only %q", got, made.Stamp())
	}
}

// begunOnDRBD sets up volume v with files on group x, which node 1 holds.
func begunOnDRBD(t *testing.T) (b *bench, two uint64, begun VolumeBegun) {
	b = newBench(t)
	two = b.join("2", RoleData)

	volume := spec("v", "10.0.0.50/24")
	group := groupSpec("x")
	volume.Group = "x"
	volume.Copies = 1
	group.Resources = append(group.Resources, config.GroupResource{DRBD: "r0"},
		config.GroupResource{Volumes: "/srv/holdfast"})
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: group}})
	b.must(Command{AddVolume: &AddVolume{Spec: volume}})

	give(b, 1, 0)
	begun = VolumeBegun{Volume: b.m.State().Volume("v").ID, Epoch: b.m.State().FailoverGroup("x").Epoch}
	b.must(Command{VolumeBegun: &begun})
	return b, two, begun
}

// TestFirstAssignment checks that a group cannot fail over to a copy that was never compared.
func TestFirstAssignment(t *testing.T) {
	b, two, _ := begunOnDRBD(t)
	if g := b.m.State().FailoverGroup("x"); !g.isBehind(two) || g.isBehind(1) {
		t.Errorf("the outdated copies are %+v, want only that of node %d", g.Behind, two)
	}

	b.must(Command{SetGroup: &SetGroup{New: true, Spec: groupSpec("y")}})
	b.must(Command{SetCopies: &SetCopies{Name: "y", Accept: 1}})
	if g := b.m.State().FailoverGroup("y"); len(g.Behind) > 0 {
		t.Errorf("a group without copies has the outdated copies %+v, want none", g.Behind)
	}
}

func TestVolumeLeft(t *testing.T) {
	b, two, begun := begunOnDRBD(t)
	b.must(Command{SetKeys: &SetKeys{Volume: "v", ClientCA: new("pem")}})
	was := b.m.State().Volume("v")
	left := VolumeLeft{Volume: was.ID, Epoch: begun.Epoch, Beginnings: was.Beginnings, Restored: "copy", Copies: 2}

	b.must(Command{VolumeBegun: &begun}) // it overtakes the other command
	b.refused(CodeConflict, Command{VolumeLeft: &left})

	left.Beginnings++
	b.must(Command{VolumeLeft: &left})
	b.refused(CodeNotFound, Command{VolumeBegun: &begun})
	b.settle()

	s := b.m.State()
	v := s.Volume("v")
	sameIdentity := v.Handle == was.Handle && v.Keys.ClientCA == "pem"
	if !sameIdentity || !slices.Equal(v.Members, []uint64{1, two}) || len(s.Deleted) > 0 {
		t.Errorf("got %+v, and %q deleted; want the same handle and keys, both nodes, and nothing deleted",
			v, s.Deleted)
	}
}

func TestStorageRolledBack(t *testing.T) {
	b, two, begun := begunOnDRBD(t)
	released := spec("released", "10.0.0.51/24")
	released.Group = "x"
	released.Copies = 1
	b.must(Command{AddVolume: &AddVolume{Spec: released}})
	b.must(Command{SetCopies: &SetCopies{Name: "x", Epoch: begun.Epoch, Behind: two, By: 1}})
	b.must(Command{RemoveVolume: &RemoveVolume{Name: "released"}})

	for i, cmd := range []Command{
		{SetCopies: &SetCopies{Name: "x", Epoch: begun.Epoch, Accept: two}},
		{Recover: &Recover{On: two, Alone: true}},
	} {
		was := b.m.State().Volume("v").RollbackMark
		b.must(cmd)
		if s := b.m.State(); s.Volume("v").RollbackMark == was || len(s.Deleted) > 0 {
			t.Errorf("command %d: got %+v, and %q to delete; want a new rollback mark and nothing to delete",
				i, s.Volume("v"), s.Deleted)
		}
	}
}

func TestVolumeOnGroupAddress(t *testing.T) {
	b := newBench(t)
	group := groupSpec("x")
	floating := spec("v", "10.0.0.77/24")
	volume := config.NewVolume("v")
	group.Resources = append(group.Resources, config.GroupResource{Address: floating.Address.IP},
		config.GroupResource{Volumes: "/srv/holdfast"})
	b.must(Command{SetGroup: &SetGroup{New: true, Spec: group}})

	floating.Group = "x"
	floating.Copies = 1
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: floating}})

	volume.Address.Kind = config.AddressListen
	volume.Listen = "10.0.0.77:2049"
	volume.Copies = 1
	volume.Complete()
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: volume}})
	volume.Group = "x"
	b.must(Command{AddVolume: &AddVolume{Spec: volume}})
	b.must(Command{SetGroup: &SetGroup{Spec: group}})

	give(b, 1, 0)
	s := b.m.State()
	left := VolumeLeft{Volume: s.Volume("v").ID, Epoch: s.FailoverGroup("x").Epoch, Restored: "copy", Copies: 1}
	b.refusedWith(CodeConflict, "its own address", Command{VolumeLeft: &left})
}
