package cluster

import (
	"slices"
	"testing"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/transport"
)

func TestPlace(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	base := func() (*State, *Volume) {
		s := &State{
			ID: "c",
			Nodes: []Node{
				{Number: 1, Name: "a", Role: RoleData},
				{Number: 2, Name: "b", Role: RoleData},
				{Number: 3, Name: "c", Role: RoleData},
			},
		}
		s.Volumes = []Volume{{ID: 1, Group: Group{Members: []uint64{1, 2, 3}}, Spec: config.VolumeSpec{Name: "v"}}}
		return s, &s.Volumes[0]
	}
	able := map[uint64]time.Time{1: now.Add(-time.Minute), 2: now.Add(-time.Minute), 3: now.Add(-time.Minute)}

	for _, tt := range []struct {
		name   string
		change func(s *State, v *Volume)
		leader uint64
		able   []uint64
		want   uint64
		at     time.Duration
	}{
		{"stays", func(*State, *Volume) {}, 2, []uint64{1, 3}, 0, 0},
		{"standby", func(s *State, _ *Volume) { s.Nodes[1].Standby = true }, 2, []uint64{1, 3}, 1, 0},
		{"standby, no other node", func(s *State, _ *Volume) { s.Nodes[1].Standby = true }, 2, nil, 0, 0},
		{"standby, others too", func(s *State, _ *Volume) {
			s.Nodes[0].Standby = true
			s.Nodes[1].Standby = true
		}, 2, []uint64{1}, 0, 0},
		{"standby, by preference", func(s *State, v *Volume) {
			s.Nodes[1].Standby = true
			v.Spec.Prefer = []string{"c"}
		}, 2, []uint64{1, 3}, 3, 0},
		{"leaving", func(s *State, _ *Volume) { s.Nodes[1].Leaving = true }, 2, []uint64{1, 3}, 1, 0},
		{"no member any more", func(_ *State, v *Volume) { v.Members = []uint64{1, 3} }, 2, []uint64{1, 3}, 1, 0},
		{"manual failback", func(_ *State, v *Volume) { v.Spec.Prefer = []string{"a"} }, 2, []uint64{1, 3}, 0, 0},
		{"failback", func(_ *State, v *Volume) {
			v.Spec.Prefer = []string{"a"}
			v.Spec.Failback = config.Failback{Policy: config.FailbackAuto, After: config.Duration(time.Minute)}
		}, 2, []uint64{1, 3}, 1, 0},
		{"failback later", func(_ *State, v *Volume) {
			v.Spec.Prefer = []string{"a"}
			v.Spec.Failback = config.Failback{Policy: config.FailbackAuto, After: config.Duration(2 * time.Minute)}
		}, 2, []uint64{1, 3}, 0, time.Minute},
		{"failback in maintenance", func(s *State, v *Volume) {
			s.Maintenance = &Maintenance{}
			v.Spec.Prefer = []string{"a"}
			v.Spec.Failback = config.Failback{Policy: config.FailbackAuto}
		}, 2, []uint64{1, 3}, 0, 0},
		{"standby in maintenance", func(s *State, _ *Volume) {
			s.Maintenance = &Maintenance{}
			s.Nodes[1].Standby = true
		}, 2, []uint64{1}, 1, 0},
		{"the preferred one is not able", func(_ *State, v *Volume) {
			v.Spec.Prefer = []string{"a"}
			v.Spec.Failback = config.Failback{Policy: config.FailbackAuto}
		}, 2, []uint64{3}, 0, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s, v := base()
			tt.change(s, v)

			p := s.Place(v.Resource(), Observation{Leader: tt.leader, Eligible: tt.able, EligibleSince: able, Now: now})
			if p.Leader != tt.want || p.Why == "" {
				t.Errorf("leader %d (%s), want %d", p.Leader, p.Why, tt.want)
			}
			if tt.at != 0 && !p.RecheckAt.Equal(now.Add(tt.at)) {
				t.Errorf("the move is due at %v, want %v", p.RecheckAt, now.Add(tt.at))
			}
		})
	}
}

func TestHome(t *testing.T) {
	state := &State{Nodes: []Node{{Number: 1, Name: "a"}, {Number: 2, Name: "b"}, {Number: 3, Name: "c"}}}
	led := map[uint64]int{}
	for id := range uint32(6) {
		volume := &Volume{ID: id + 1, Group: Group{Members: []uint64{1, 2, 3}}}
		led[state.InitialLeader(volume.Resource())]++
	}
	if led[1] != 2 || led[2] != 2 || led[3] != 2 {
		t.Errorf("six volumes are led by %v, want two by each node", led)
	}

	nine := &State{}
	clear(led)
	for id := range uint32(9) {
		first := uint64(id % 3 * 3)
		nine.Volumes = append(nine.Volumes, Volume{
			ID:    id + 1,
			Group: Group{Members: []uint64{first + 1, first + 2, first + 3}},
		})
		led[nine.InitialLeader(nine.Volumes[id].Resource())]++
	}
	if len(led) != 9 {
		t.Errorf("nine volumes on nine nodes are led by %v, want one by each node", led)
	}

	v := &Volume{
		ID:    1,
		Group: Group{Members: []uint64{1, 2, 1<<32 | 4}},
		Spec:  config.VolumeSpec{Prefer: []string{"c", "b"}},
	}
	if home := state.InitialLeader(v.Resource()); home != 2 {
		t.Errorf("the volume that prefers c, which has no copy, and then b begins at node %d, want 2", home)
	}

	v.Spec.Prefer = nil
	for id := range uint32(6) {
		v.ID = id + 1
		if state.InitialLeader(v.Resource())>>32 != 0 {
			t.Error("a volume begins at its witness")
		}
	}
}

// TestMemberGenerations checks that a node that rejoins a volume is a new Raft member, and that
// reports about an earlier generation are ignored.
func TestMemberGenerations(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.1.0.1/24")}})

	volume := func() *Volume { return b.m.State().Volume("v") }
	move := func(members ...uint64) {
		t.Helper()
		v := volume()
		b.must(Command{SetMembers: &SetMembers{Volume: v.ID, Was: v.Members, Members: members}})
	}
	done := func(v *Volume) Command {
		return Command{MembersDone: &MembersDone{Volume: v.ID, Members: v.Members, Changes: v.Changes}}
	}

	if got := volume().MemberIDs(); !slices.Equal(got, []transport.MemberID{1, transport.MemberID(two)}) {
		t.Fatalf("a new volume's members are %d, want [1 %d]", got, two)
	}

	seen := map[transport.MemberID]bool{transport.MemberID(two): true}
	var stale Command
	for range 3 {
		move(1)
		if v := volume(); !seen[v.MemberID(two)] || !slices.Equal(v.Former, []uint64{two}) {
			t.Fatalf("member %d leaves, and the former nodes are %v; want a known member and [%d]",
				v.MemberID(two), v.Former, two)
		}
		b.must(done(volume()))

		move(1, two)
		stale = done(volume())
		id := volume().MemberID(two)
		if seen[id] || id.Node() != two {
			t.Fatalf("node %d rejoins as member %d, want a new member ID of that node", two, id)
		}
		seen[id] = true
		if ids := volume().MemberIDs(); !slices.Equal(ids, []transport.MemberID{1, id}) {
			t.Fatalf("the members are %d, want [1 %d]", ids, id)
		}
	}

	move(two)
	b.must(done(volume()))
	move(1, two)
	if id := volume().MemberID(1); id == 1 {
		t.Error("node 1 of the first configuration rejoins as member 1, want a new member ID")
	}

	move(two)
	b.refused(CodeConflict, stale)
	b.must(done(volume()))

	move(1, two)
	b.must(Command{SetMembers: &SetMembers{Volume: volume().ID, Was: volume().Members, Members: []uint64{1, two}}})
	b.refused(CodeConflict, stale)
}

// TestMoveSuperseded checks that one membership change can supersede another, because an incoming
// member may be lost. A member that has not been removed yet keeps its ID.
func TestMoveSuperseded(t *testing.T) {
	b := newBench(t)
	b.join("2", RoleData)
	four := b.join("4", RoleData)
	five := b.join("5", RoleData)

	nodes := func(names ...string) {
		t.Helper()
		v := spec("v", "10.1.0.1/24")
		v.Nodes = names
		v.Complete()
		if b.m.State().Volume("v") == nil {
			b.must(Command{AddVolume: &AddVolume{Spec: v}})
		} else {
			b.must(Command{SetVolume: &SetVolume{Spec: v}})
		}
		for _, cmd := range b.m.State().Plan(b.m.State().Voters()) {
			b.must(cmd)
		}
	}
	volume := func() *Volume { return b.m.State().Volume("v") }

	nodes("a", "2")
	was := volume().MemberIDs()
	nodes("a", "4")
	if v := volume(); !slices.Equal(v.Members, []uint64{1, four}) || !slices.Equal(v.Former, []uint64{2}) {
		t.Fatalf("moved to %v from %v, want to [1 %d] from [2]", v.Members, v.Former, four)
	}

	late := Command{
		MembersDone: &MembersDone{Volume: volume().ID, Members: volume().Members, Changes: volume().Changes},
	}
	nodes("a", "5")
	if v := volume(); !slices.Equal(v.Members, []uint64{1, five}) || !slices.Equal(v.Former, []uint64{2, four}) {
		t.Fatalf("moved to %v from %v, want to [1 %d] from [2 %d]", v.Members, v.Former, five, four)
	}
	b.refused(CodeConflict, late)

	nodes("a", "2")
	if v := volume(); !slices.Equal(v.MemberIDs(), was) || !slices.Equal(v.Former, []uint64{four, five}) {
		t.Fatalf("moved back to %v from %v, want to %v from [%d %d]", v.MemberIDs(), v.Former, was, four, five)
	}

	b.must(Command{
		MembersDone: &MembersDone{Volume: volume().ID, Members: volume().Members, Changes: volume().Changes},
	})
	if v := volume(); len(v.Former) > 0 || len(v.Generations) > 0 {
		t.Errorf("the former nodes %v and the generations %v remain, want none", v.Former, v.Generations)
	}
}
