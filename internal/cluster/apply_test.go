package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/test/tier"
)

func TestTokens(t *testing.T) {
	b := newBench(t)
	token := Token{ID: "t", Hash: []byte("h"), Role: RoleData, Expires: b.now.Add(time.Hour)}
	b.must(Command{AddToken: &token})
	b.refused(CodeConflict, Command{AddToken: &token})
	b.refused(CodeInvalid, Command{
		AddToken: &Token{ID: "u", Hash: []byte("h"), Role: "king", Expires: b.now.Add(time.Hour)},
	})
	b.refused(CodeInvalid, Command{AddToken: &Token{ID: "u", Hash: []byte("h"), Role: RoleData, Expires: b.now}})
	b.refused(CodeNotFound, Command{
		AddToken: &Token{ID: "u", Hash: []byte("h"), Role: RoleData, Expires: b.now.Add(time.Hour), Replaces: "z"},
	})

	node := Node{Name: "b", Peer: "10.0.0.2:7420", MaxVersion: clusterversion.Newest}
	b.refused(CodeDenied, Command{AddNode: &AddNode{Token: "x", Hash: []byte("h"), Node: node}})
	b.refused(CodeDenied, Command{AddNode: &AddNode{Token: "t", Hash: []byte("wrong"), Node: node}})

	b.now = b.now.Add(2 * time.Hour)
	b.refusedWith(CodeDenied, "expired", Command{AddNode: &AddNode{Token: "t", Hash: []byte("h"), Node: node}})

	b.must(Command{AddToken: &Token{ID: "v", Hash: []byte("h"), Role: RoleData, Expires: b.now.Add(time.Hour)}})
	if b.m.State().Token("t") != nil {
		t.Error("an expired token is kept")
	}

	// A valid token admits no node that is too old, or that has another node's name or address.
	old := node
	old.MaxVersion = 0
	b.refused(CodeConflict, Command{AddNode: &AddNode{Token: "v", Hash: []byte("h"), Node: old}})

	twin := node
	twin.Name = "a"
	b.refused(CodeConflict, Command{AddNode: &AddNode{Token: "v", Hash: []byte("h"), Node: twin}})

	twin = node
	twin.Peer = "10.0.0.1:7420"
	b.refused(CodeConflict, Command{AddNode: &AddNode{Token: "v", Hash: []byte("h"), Node: twin}})

	// A token admits only one node.
	added := b.must(Command{AddNode: &AddNode{Token: "v", Hash: []byte("h"), Node: node}})
	if added.Number != 2 {
		t.Errorf("the new node has the number %d, want 2", added.Number)
	}
	b.refused(CodeDenied, Command{AddNode: &AddNode{Token: "v", Hash: []byte("h"), Node: node}})

	b.must(Command{AddToken: &token2})
	b.must(Command{RemoveToken: &RemoveToken{ID: token2.ID}})
	b.refused(CodeNotFound, Command{RemoveToken: &RemoveToken{ID: token2.ID}})
}

var token2 = Token{ID: "w", Hash: []byte("h"), Role: RoleWitness, Expires: time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)}

func members(b *bench, volume string) []uint64 { return b.m.State().Volume(volume).Members }

// TestGrowth grows a cluster from one node to three, by way of two nodes and a witness.
func TestGrowth(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	check := func(want ...uint64) {
		t.Helper()
		b.settle()
		if got := members(b, "v"); !slices.Equal(got, want) {
			t.Fatalf("members %v, want %v", got, want)
		}
	}

	check(1)

	two := b.join("2", RoleData)
	check(1, two)

	witness := b.join("3", RoleWitness)
	if !durable.IsWitness(witness) {
		t.Fatalf("the witness has the number %d, want one with the witness bit", witness)
	}
	check(1, two, witness)

	four := b.join("4", RoleData)
	check(1, two, four) // three copies need no witness

	five := b.join("5", RoleData)
	check(1, two, four)
	if first := b.m.State().Volume("v").First; !slices.Equal(first, []transport.MemberID{1}) {
		t.Errorf("the first configuration has become %v, want [1]", first)
	}

	// A free node replaces a removed node.
	b.must(Command{RemoveNode: &RemoveNode{Name: "2"}})
	check(1, four, five)
	if b.m.State().NodeNamed("2") != nil || !b.m.State().IsRevoked(two, "") {
		t.Error("the removed node is still listed, or is not revoked")
	}

	// The witness stands in for the third replica.
	b.must(Command{RemoveNode: &RemoveNode{Name: "4"}})
	check(1, five, witness)

	// Without a replacement, the removal must be forced.
	b.refused(CodeConflict, Command{RemoveNode: &RemoveNode{Name: "5"}})
	b.must(Command{RemoveNode: &RemoveNode{Name: "5", Force: true}})
	check(1)
	b.refused(CodeConflict, Command{RemoveNode: &RemoveNode{Name: "a", Force: true}})
}

func TestReplace(t *testing.T) {
	b := newBench(t)
	two := b.join("2", RoleData)
	three := b.join("3", RoleData)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	if got := members(b, "v"); !slices.Equal(got, []uint64{1, two, three}) {
		t.Fatalf("members %v, want [1 %d %d]", got, two, three)
	}

	b.must(Command{
		AddToken: &Token{ID: "r", Hash: []byte("h"), Role: RoleData, Expires: b.now.Add(time.Hour), Replaces: "2"},
	})
	// The new machine may reuse the name and address of the old one.
	old := b.m.State().NodeNamed("2")
	replacement := Node{Name: "2", Peer: old.Peer, MaxVersion: clusterversion.Newest}
	four := b.must(Command{AddNode: &AddNode{Token: "r", Hash: []byte("h"), Node: replacement}}).Number
	b.settle()

	if got := members(b, "v"); !slices.Equal(got, []uint64{1, three, four}) {
		t.Errorf("after the replacement: members %v, want [1 %d %d]", got, three, four)
	}
	if n := b.m.State().NodeNamed("2"); n == nil || n.Number != four || b.m.State().Node(two) != nil {
		t.Error("the old node is still there, or the new one is not")
	}
}

// TestSpareReplacementToken uses a token after the node for which it was created has left. The
// token must neither displace another node nor add a second witness.
func TestSpareReplacementToken(t *testing.T) {
	addToken := func(b *bench, id string, role Role) {
		token := &Token{ID: id, Hash: []byte("h"), Role: role, Expires: b.now.Add(time.Hour), Replaces: "old"}
		b.must(Command{AddToken: token})
	}
	joinWith := func(token, name string) Command {
		node := Node{Name: name, Peer: token + ":7420", MaxVersion: clusterversion.Newest}
		return Command{AddNode: &AddNode{Token: token, Hash: []byte("h"), Node: node}}
	}

	for _, tt := range []struct {
		name      string
		role      Role
		removed   bool // the old node is removed, and not replaced
		successor string
		want      Code
	}{
		{name: "replaced under its name", role: RoleData, successor: "old", want: CodeDenied},
		{name: "replaced under another name", role: RoleWitness, successor: "new", want: CodeDenied},
		{name: "its name is reused", role: RoleData, removed: true, successor: "old", want: CodeDenied},
		{name: "another witness has joined", role: RoleWitness, removed: true, successor: "new", want: CodeConflict},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newBench(t)
			b.join("b", RoleData)
			b.join("old", tt.role)
			addToken(b, "spare", tt.role)

			if tt.removed {
				b.must(Command{RemoveNode: &RemoveNode{Name: "old"}})
				b.settle()
				b.join(tt.successor, tt.role)
			} else {
				addToken(b, "used", tt.role)
				b.must(joinWith("used", tt.successor))
				b.settle()
			}

			b.refused(tt.want, joinWith("spare", "late"))
		})
	}
}

func TestReplaceInFullCluster(t *testing.T) {
	b := newBench(t)
	for number := 2; number <= MaxNodes; number++ {
		b.join(strconv.Itoa(number), RoleData)
	}
	add := func(id, replaces string) Result {
		token := &Token{ID: id, Hash: []byte("h"), Role: RoleData, Expires: b.now.Add(time.Hour), Replaces: replaces}
		b.must(Command{AddToken: token})
		node := Node{Name: id, Peer: id + ":7420", MaxVersion: clusterversion.Newest}
		return b.do(Command{AddNode: &AddNode{Token: id, Hash: token.Hash, Node: node}})
	}

	notFinal := State{Version: clusterversion.Oldest, Nodes: b.m.State().Nodes}
	if hasRoomForNode(&notFinal, "2") {
		t.Error("a replacement is admitted before the upgrade is final, want the refusal of release 1.0")
	}
	if result := add("tenth", ""); result.Code != CodeConflict {
		t.Errorf("a tenth node: got %+v, want a conflict", result)
	}
	if result := add("replacement", "2"); result.Err() != nil {
		t.Errorf("a replacement: got %+v, want success", result)
	}
	if result := add("again", "2"); result.Code != CodeConflict {
		t.Errorf("a second replacement of the same node: got %+v, want a conflict", result)
	}
}

// TestPinned removes and replaces nodes that volumes are restricted to.
func TestPinned(t *testing.T) {
	for _, tt := range []struct {
		name    string
		nodes   []string // the volume's allowed nodes; the cluster has a, b, c and d
		remove  string
		force   bool
		replace string // if set, the node is replaced by a node with this name instead of being removed
		refused string
		left    []string
		members []uint64
	}{
		{name: "for others", nodes: []string{"a", "b"}, remove: "c", left: []string{"a", "b"}, members: []uint64{1, 2}},
		{name: "one of two", nodes: []string{"a", "b"}, remove: "b", refused: "--nodes NAMES"},
		{
			name:    "one of two, by force",
			nodes:   []string{"a", "b"},
			remove:  "b",
			force:   true,
			left:    []string{"a"},
			members: []uint64{1},
		},
		{
			name:    "one of three, by force",
			nodes:   []string{"c", "b", "a"},
			remove:  "b",
			force:   true,
			left:    []string{"c", "a"},
			members: []uint64{1, 3},
		},
		{name: "the only one", nodes: []string{"b"}, remove: "b", refused: "is restricted to b"},
		{name: "the only one, by force", nodes: []string{"b"}, remove: "b", force: true, refused: "is restricted to b"},
		{
			name:    "replaced",
			nodes:   []string{"a", "b"},
			remove:  "b",
			replace: "e",
			left:    []string{"a", "e"},
			members: []uint64{1, 5},
		},
		{
			name:    "replaced under its own name",
			nodes:   []string{"b"},
			remove:  "b",
			replace: "b",
			left:    []string{"b"},
			members: []uint64{5},
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := newBench(t)
			for _, name := range []string{"b", "c", "d"} {
				b.join(name, RoleData)
			}

			pinned := spec("v", "10.0.0.100/24")
			pinned.Nodes = tt.nodes
			pinned.Copies = len(tt.nodes)
			pinned.Prefer = []string{"b", "a"}
			b.must(Command{AddVolume: &AddVolume{Spec: pinned}})

			cmd := Command{RemoveNode: &RemoveNode{Name: tt.remove, Force: tt.force}}
			if tt.replace != "" {
				b.must(Command{
					AddToken: &Token{
						ID:       "r",
						Hash:     []byte("h"),
						Role:     RoleData,
						Expires:  b.now.Add(time.Hour),
						Replaces: tt.remove,
					},
				})
				replacement := Node{Name: tt.replace, Peer: "10.0.0.9:7420", MaxVersion: clusterversion.Newest}
				cmd = Command{AddNode: &AddNode{Token: "r", Hash: []byte("h"), Node: replacement}}
			}
			if tt.refused != "" {
				b.refusedWith(CodeConflict, tt.refused, cmd)
				return
			}

			before := b.m.State().Volume("v").Spec
			b.must(cmd)
			b.settle()

			v := b.m.State().Volume("v")
			if !slices.Equal(v.Spec.Nodes, tt.left) || v.Spec.Copies != len(tt.left) ||
				!slices.Equal(v.Members, tt.members) {
				t.Errorf("got the nodes %v, %d copies and the members %v; want %v, %d and %v",
					v.Spec.Nodes, v.Spec.Copies, v.Members, tt.left, len(tt.left), tt.members)
			}
			if !slices.Equal(before.Nodes, tt.nodes) || !slices.Equal(before.Prefer, []string{"b", "a"}) {
				t.Errorf("the earlier state has the nodes %v and prefers %v, want still %v and [b a]",
					before.Nodes, before.Prefer, tt.nodes)
			}
			if n := b.m.State().NodeNamed(tt.remove); n != nil && tt.replace != tt.remove {
				t.Errorf("node %s is still there", n.Name)
			}

			again := v.Spec
			again.Size = 1 << 40
			b.must(Command{SetVolume: &SetVolume{Spec: again}}) // it names no removed node
		})
	}
}

// TestPinnedToFive checks that removing one of a volume's five allowed nodes requires a new node
// list.
func TestPinnedToFive(t *testing.T) {
	b := newBench(t)
	names := []string{"a", "b", "c", "d", "e"}
	for _, name := range names[1:] {
		b.join(name, RoleData)
	}

	pinned := spec("v", "10.0.0.100/24")
	pinned.Nodes = names
	pinned.Copies = len(names)
	b.must(Command{AddVolume: &AddVolume{Spec: pinned}})

	remove := Command{RemoveNode: &RemoveNode{Name: "b", Force: true}}
	b.refusedWith(CodeConflict, "four copies are not supported", remove)
}

// TestRebuild discards and rebuilds a replica.
func TestRebuild(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	b.refused(CodeConflict, Command{RebuildCopy: &RebuildCopy{Volume: "v", Node: "a"}}) // the only replica

	two := b.join("2", RoleData)
	three := b.join("3", RoleData)
	b.settle()
	b.refused(CodeNotFound, Command{RebuildCopy: &RebuildCopy{Volume: "x", Node: "a"}})
	b.refused(CodeNotFound, Command{RebuildCopy: &RebuildCopy{Volume: "v", Node: "z"}})

	b.must(Command{RebuildCopy: &RebuildCopy{Volume: "v", Node: "2"}})
	b.refused(CodeConflict, Command{RebuildCopy: &RebuildCopy{Volume: "v", Node: "3"}}) // one at a time
	id := b.m.State().Volume("v").ID
	b.refused(CodeConflict, Command{CopyDropped: &CopyDropped{Volume: id, Node: two}})

	b.settle()
	if got := members(b, "v"); !slices.Equal(got, []uint64{1, three}) {
		t.Fatalf("before the copy is dropped: members %v, want [1 %d]", got, three)
	}

	b.must(Command{CopyDropped: &CopyDropped{Volume: id, Node: two}})
	b.settle()
	if got := members(b, "v"); !slices.Equal(got, []uint64{1, two, three}) {
		t.Errorf("after the copy is dropped: members %v, want [1 %d %d]", got, two, three)
	}
}

func TestVolumes(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.101/24")}})
	b.refused(CodeConflict, Command{AddVolume: &AddVolume{Spec: spec("w", "10.0.0.100/24")}})
	b.refusedWith(CodeConflict, "is the address of node a", Command{
		AddVolume: &AddVolume{Spec: spec("w", "10.0.0.1/24")},
	})
	pinned := spec("w", "10.0.0.101/24")
	pinned.Nodes = []string{"z"}
	b.refused(CodeNotFound, Command{AddVolume: &AddVolume{Spec: pinned}})

	changed := spec("v", "10.0.0.100/24")
	changed.Size = 1 << 40
	b.refused(CodeConflict, Command{SetVolume: &SetVolume{Base: b.m.State().Revision + 1, Spec: changed}})
	before := b.m.State().Revision
	b.must(Command{SetVolume: &SetVolume{Base: before, Spec: changed}})
	if v := b.m.State().Volume("v"); v.Spec.Size != 1<<40 || b.m.State().Revision != before+1 {
		t.Errorf("got the size %v at revision %d, want 1TiB at %d", v.Spec.Size, b.m.State().Revision, before+1)
	}

	b.must(Command{SetVolume: &SetVolume{Spec: changed}})
	if b.m.State().Revision != before+1 {
		t.Errorf("after a command that changes nothing: revision %d, want %d", b.m.State().Revision, before+1)
	}

	b.must(Command{RemoveVolume: &RemoveVolume{Name: "v"}})
	b.refused(CodeNotFound, Command{RemoveVolume: &RemoveVolume{Name: "v"}})
	recreated := b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	if recreated.Number != 2 {
		t.Errorf("the new volume has the number %d, want 2, because numbers are not reused", recreated.Number)
	}
}

func TestApplySpec(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	b.must(Command{AddVolume: &AddVolume{Spec: spec("w", "10.0.0.101/24")}})

	want := config.Spec{
		Cluster: "c",
		Nodes:   []config.NodeSpec{{Name: "a", Zone: "z1"}},
		Volumes: []config.VolumeSpec{spec("w", "10.0.0.100/24"), spec("v", "10.0.0.101/24")},
	}
	apply := func(base uint64, s config.Spec, del bool) Command {
		return Command{ApplySpec: &ApplySpec{Base: base, Spec: s, Delete: del}}
	}

	b.refused(CodeConflict, apply(b.m.State().Revision-1, want, false))
	b.must(apply(b.m.State().Revision, want, false)) // the volumes swap their addresses
	if got := b.m.State().Volume("v").Spec.MountAddr().String(); got != "10.0.0.101:2049" {
		t.Errorf("volume v is mounted at %s, want 10.0.0.101:2049", got)
	}
	if b.m.State().Node(1).Zone != "z1" {
		t.Errorf("node a is in zone %q, want z1", b.m.State().Node(1).Zone)
	}

	other := want
	other.Cluster = "d"
	b.refused(CodeConflict, apply(b.m.State().Revision, other, false))

	less := want
	less.Volumes = want.Volumes[:1]
	b.refused(CodeConflict, apply(b.m.State().Revision, less, false))
	b.must(apply(b.m.State().Revision, less, true /* delete */))
	if len(b.m.State().Volumes) != 1 {
		t.Errorf("got %d volumes, want 1", len(b.m.State().Volumes))
	}
	if diff := cmp.Diff(config.Diff(b.m.State().Spec(), &less), []config.Change(nil)); diff != "" {
		t.Errorf("changes that remain after apply (-got +want): %s", diff)
	}
}

// randomCommand returns a command such as administrators and nodes send, which may be invalid.
func randomCommand(rng *rand.Rand, state *State) Command {
	node := func() string { return fmt.Sprintf("n%d", rng.IntN(6)) }
	volume := func() string { return fmt.Sprintf("v%d", rng.IntN(4)) }
	expiry := func() time.Time { return time.Unix(int64(rng.IntN(3e9)), 0).UTC() }

	flag := rng.IntN(2) == 0
	role := RoleData
	if rng.IntN(4) == 0 {
		role = RoleWitness
	}

	switch rng.IntN(15) {
	case 9, 10:
		report := event.Failover{From: node(), Planned: flag}
		if rng.IntN(2) == 0 {
			report.From = ""
		}
		report.Outage = time.Duration(rng.Int64N(1e10))
		return takeover(1+rng.Uint64N(3), 1+rng.Uint32N(6), 1+rng.Uint64N(9), report)
	case 13:
		user := User{Name: node(), Role: UserViewer, Hash: strings.Repeat("h", rng.IntN(3))}
		return Command{SetUser: &SetUser{New: flag, User: user, Issuer: volume()}}
	case 14:
		user := node()
		issuer := volume()
		if rng.IntN(8) == 7 {
			return Command{Revoke: &Revocation{Serial: issuer}}
		}
		return Command{RemoveUser: &RemoveUser{Name: user}}
	case 12:
		session := &EndedSession{ID: node(), Expires: expiry()}
		if rng.IntN(2) == 0 {
			session = nil
		}
		return Command{EndSessions: &EndSessions{Session: session}}
	case 0:
		return Command{AddToken: &Token{ID: fmt.Sprint(rng.IntN(10)), Hash: []byte("h"), Role: role, Expires: expiry()}}
	case 1, 2:
		token := fmt.Sprint(rng.IntN(10))
		joining := Node{Name: node(), Peer: node() + ":7420", MaxVersion: clusterversion.Newest}
		return Command{AddNode: &AddNode{Token: token, Hash: []byte("h"), Node: joining}}
	case 3:
		return Command{RemoveNode: &RemoveNode{Name: node(), Force: flag}}
	case 4, 5:
		return Command{AddVolume: &AddVolume{Spec: spec(volume(), fmt.Sprintf("10.0.0.%d/24", 1+rng.IntN(9)))}}
	case 6:
		return Command{RemoveVolume: &RemoveVolume{Name: volume()}}
	case 7:
		return Command{SetNode: &SetNode{Name: node(), Standby: &flag}}
	case 8:
		return Command{SetMaintenance: &SetMaintenance{On: flag}}
	}

	if plan := state.Plan(state.Voters()); len(plan) > 0 {
		return plan[rng.IntN(len(plan))]
	}
	if len(state.Volumes) > 0 {
		v := state.Volumes[rng.IntN(len(state.Volumes))]
		return Command{MembersDone: &MembersDone{Volume: v.ID, Members: v.Members}}
	}
	return Command{}
}

// TestDeterminism applies random commands to two machines and checks that their states are
// byte-identical. One machine is constantly restarted and restored from snapshots.
func TestDeterminism(t *testing.T) {
	for seed := range tier.Size[uint64](10, 60) {
		rng := rand.New(rand.NewPCG(seed, 7))
		b := newBench(t)
		fsys := simdisk.New(seed)
		open := func() *Machine {
			m, err := OpenMachine(fsys, "state.json", func(*State) {})
			if err != nil {
				t.Fatal(err)
			}
			return m
		}

		var log [][]byte // log entries, starting with Init
		other := open()
		first := Command{
			Time: b.now,
			By:   "test",
			Init: &Init{
				ID:   "cid",
				Name: "c",
				Node: Node{Number: 1, Name: "a", Peer: "10.0.0.1:7420", MaxVersion: clusterversion.Newest},
			},
		}
		push := func(cmd Command) {
			entry, err := cmd.Encode()
			if err != nil {
				t.Fatal(err)
			}
			log = append(log, entry)
		}
		push(first)

		for range 200 {
			cmd := randomCommand(rng, b.m.State())
			if cmd == (Command{}) {
				continue
			}

			cmd.Time = b.now
			cmd.By = "test"
			push(cmd)
			b.index++
			if _, err := b.m.Apply(b.index, log[b.index-1]); err != nil {
				t.Fatal(err)
			}

			switch rng.IntN(10) {
			case 0:
				if _, err := other.Checkpoint(t.Context()); err != nil {
					t.Fatal(err)
				}
			case 1:
				fsys.Crash()
				other = open()
			case 2:
				snap, err := b.m.Snapshot(0)
				if err != nil {
					t.Fatal(err)
				}
				var buf strings.Builder
				if _, err := snap.WriteTo(&buf); err != nil {
					t.Fatal(err)
				}
				if err := other.Install(strings.NewReader(buf.String())); err != nil {
					t.Fatal(err)
				}
			}

			for other.Applied() < b.index {
				next := other.Applied() + 1
				if _, err := other.Apply(next, log[next-1]); err != nil {
					t.Fatal(err)
				}
			}
			if diff := cmp.Diff(written(t, b.m), written(t, other)); diff != "" {
				t.Fatalf("seed %d, entry %d: the states differ (-steady +restarted): %s", seed, b.index, diff)
			}
		}
	}
}

// written returns the bytes that a machine would write to disk.
func written(t *testing.T, m *Machine) string {
	t.Helper()
	b, err := encodeDocument(m.State(), m.Applied())
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func FuzzDecodeCommand(f *testing.F) {
	f.Add([]byte(`{"time":"2026-01-02T03:04:05Z",` +
		`"add_token":{"id":"t","hash":"aA==","role":"data","expires":"2027-01-02T03:04:05Z"}}`))
	f.Add([]byte(`{"apply_spec":{"base":1,"spec":{"volumes":[{"name":"v"}]}}}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		cmd, err := DecodeCommand(b)
		if err != nil {
			return
		}

		s := &State{
			ID:         "c",
			Revision:   1,
			NextNode:   2,
			NextVolume: 1,
			Version:    1,
			Nodes:      []Node{{Number: 1, Name: "a", Role: RoleData, MaxVersion: 1}},
		}
		next, result, err := s.apply(cmd)
		if err == nil && result.Error != "" && next != s {
			t.Error("a refused command has changed the state")
		}
	})
}

// TestPreferredReplicaNodes checks that the preferred leader gets a replica, and that other
// preferred nodes do if the zones allow it.
func TestPreferredReplicaNodes(t *testing.T) {
	for _, tt := range []struct {
		name    string
		copies  int
		prefer  []string
		members []uint64
	}{
		{"one copy", 1, []string{"b"}, []uint64{2}},
		{"without preference", 1, nil, []uint64{1}},
		{"two of four", 2, []string{"d", "c"}, []uint64{3, 4}},
		{"two in a zone", 2, []string{"e", "d", "a"}, []uint64{1, 5}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &State{Version: clusterversion.Newest}
			for i, name := range []string{"a", "b", "c", "d", "e"} {
				s.Nodes = append(s.Nodes, Node{Number: uint64(i + 1), Name: name, Role: RoleData})
			}
			s.Nodes[3].Zone = "cellar"
			s.Nodes[4].Zone = "cellar"

			v := Volume{Spec: spec("v", "10.0.0.100/24")}
			v.Spec.Copies = tt.copies
			v.Spec.Prefer = tt.prefer

			if got := s.wantMembers(v.Resource()); !slices.Equal(got, tt.members) {
				t.Errorf("members %v, want %v", got, tt.members)
			}
		})
	}
}

// TestApplyOrder checks that a new volume can take an address that another volume releases,
// regardless of their order in the file.
func TestApplyOrder(t *testing.T) {
	moved := spec("main", "10.0.0.51/24")
	added := spec("new", "10.0.0.50/24")
	for _, volumes := range [][]config.VolumeSpec{{moved, added}, {added, moved}} {
		b := newBench(t)
		b.must(Command{AddVolume: &AddVolume{Spec: spec("main", "10.0.0.50/24")}})
		b.must(Command{
			ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: config.Spec{Cluster: "c", Volumes: volumes}},
		})

		collides := []config.VolumeSpec{moved, spec("new", "10.0.0.51/24")}
		b.refused(CodeConflict, Command{
			ApplySpec: &ApplySpec{Base: b.m.State().Revision, Spec: config.Spec{Cluster: "c", Volumes: collides}},
		})
	}
}

// TestNotes checks that the state tracks which alerts are open.
func TestNotes(t *testing.T) {
	b := newBench(t)
	b.must(Command{AddVolume: &AddVolume{Spec: spec("v", "10.0.0.100/24")}})
	full := event.Event{Kind: event.Alert, Volume: "v", Alert: "volume-full", Text: "it is full"}
	over := full
	over.Over = true

	b.must(Command{Note: &full})
	b.must(Command{Note: &full})
	s := b.m.State()
	if len(s.Alerts) != 1 || s.Alerts[0].Code != "volume-full" {
		t.Errorf("got the alerts %+v, want only volume-full", s.Alerts)
	}

	b.must(Command{Note: &over})
	s = b.m.State()
	if last := s.Events[len(s.Events)-1]; len(s.Alerts) != 0 || last.Alert != "volume-full" || !last.Over {
		t.Errorf("got the alerts %+v and the event %+v, want no alert and the end of volume-full", s.Alerts, last)
	}
}
