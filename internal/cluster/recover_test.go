package cluster

import (
	"slices"
	"testing"

	"holdfast/internal/raft/transport"
)

// TestRecoverVolume recovers a volume from one replica. The volume gets a new Raft group, and other
// nodes get only new replicas.
func TestRecoverVolume(t *testing.T) {
	b := newBench(t)
	two := b.join("b", RoleData)
	three := b.join("c", RoleData)
	s := spec("v", "10.0.0.50/24")
	s.Copies = 2
	b.must(Command{AddVolume: &AddVolume{Spec: s}})
	b.settle()
	old := *b.m.State().Volume("v")
	if !slices.Equal(old.Members, []uint64{1, two}) {
		t.Fatalf("members %v, want [1 %d]", old.Members, two)
	}

	b.refused(CodeConflict, Command{Recover: &Recover{On: three, Volumes: []uint32{old.ID}}})
	b.refused(CodeConflict, Command{Recover: &Recover{On: 9, Volumes: []uint32{old.ID}}})
	b.refused(CodeConflict, Command{Recover: &Recover{On: two, Volumes: []uint32{old.ID + 9}}})

	b.must(Command{Recover: &Recover{On: two, Volumes: []uint32{old.ID}, Whole: []uint32{old.ID}}})
	b.settle()
	v := b.m.State().Volume("v")
	if !v.Whole {
		t.Error("clients have to open their files anew although the copy has everything")
	}
	if v.ID == old.ID || v.Handle != old.Handle || b.m.State().RecoveredFrom(old.ID) != v {
		t.Errorf("got %+v, want the successor of volume %d, with a new ID and the same handle", v, old.ID)
	}
	wantFirst := []transport.MemberID{transport.MemberID(two)}
	wantMembers := []uint64{two, three}
	if !slices.Equal(v.First, wantFirst) || !slices.Equal(v.Members, wantMembers) {
		t.Errorf("the members are first %v and then %v, want %v and %v", v.First, v.Members, wantFirst, wantMembers)
	}

	b.must(Command{CopyDropped: &CopyDropped{Volume: v.ID, Node: 1}})
	v = b.m.State().Volume("v")
	if len(v.Excluded) != 0 {
		t.Errorf("after node a has dropped its copy, the nodes %v are excluded, want none", v.Excluded)
	}
}

// TestRecoverAlone abandons all other nodes and the volumes that only they hold.
func TestRecoverAlone(t *testing.T) {
	b := newBench(t)
	two := b.join("b", RoleData)
	three := b.join("c", RoleData)

	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.50/24")}})
	other := spec("other", "10.0.0.51/24")
	other.Copies = 1
	other.Nodes = []string{"c"}
	b.must(Command{AddVolume: &AddVolume{Spec: other}})
	own := spec("own", "10.0.0.52/24")
	own.Copies = 1
	own.Nodes = []string{"b"}
	b.must(Command{AddVolume: &AddVolume{Spec: own}})
	b.settle()

	before := b.m.State()
	b.must(Command{Recover: &Recover{On: two, Alone: true, Volumes: []uint32{before.Volume("v").ID}}})

	s := b.m.State()
	onlyOthersRevoked := s.IsRevoked(1, "") && s.IsRevoked(three, "") && !s.IsRevoked(two, "")
	if len(s.Nodes) != 1 || !onlyOthersRevoked || !slices.Equal(s.Voters(), []uint64{two}) {
		t.Errorf("the nodes are %+v, revoked %+v; want b as the only voter, and a and c revoked", s.Nodes, s.Revoked)
	}
	if !slices.Equal(s.Abandoned, []uint32{before.Volume("other").ID}) || s.Volume("other") != nil {
		t.Errorf("the volumes are %+v, abandoned %v; want only volume other abandoned", s.Volumes, s.Abandoned)
	}
	if s.Volume("own").ID != before.Volume("own").ID || s.Volume("v").ID == before.Volume("v").ID {
		t.Errorf("the volumes are %+v, want own with its old ID and v with a new one", s.Volumes)
	}
	b.settle()
}
