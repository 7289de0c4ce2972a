package redundancy

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// world is a healthy cluster with one volume, which node a leads.
type world struct {
	state  *cluster.State
	status *api.Status
	volume *cluster.Volume
	live   *api.VolumeStatus
}

// newWorld returns a world with one node for each letter in names. Node w is a witness.
func newWorld(names string) *world {
	w := &world{
		state:  &cluster.State{Volumes: []cluster.Volume{{ID: 1}}},
		status: &api.Status{Volumes: []api.VolumeStatus{{Leader: "a", Serving: true, Safety: api.SafetyFull}}},
	}
	w.volume = &w.state.Volumes[0]
	w.live = &w.status.Volumes[0]

	for i, name := range strings.Split(names, "") {
		id := uint64(i + 1)
		w.volume.Members = append(w.volume.Members, id)
		w.state.Nodes = append(w.state.Nodes, cluster.Node{Number: id, Name: name})
		w.status.Nodes = append(w.status.Nodes, api.NodeStatus{
			Name: name, ID: id, State: api.NodeAnswers, Disks: []api.DiskStatus{{}},
		})
		w.live.Replicas = append(w.live.Replicas, api.ReplicaStatus{
			Node: name, ID: id, Active: true, InSync: true, Witness: name == "w",
		})
	}
	w.live.Replicas[0].Role = "leader"
	return w
}

func healthy(*world) {}

func behind(node string) func(*world) {
	return func(w *world) { replicaOn(w.live, node).InSync = false }
}

func silent(node string) func(*world) {
	return func(w *world) { *replicaOn(w.live, node) = api.ReplicaStatus{Node: node} }
}

func fault(kind api.FaultKind, node string) func(*world) {
	return func(w *world) { w.live.Faults = append(w.live.Faults, api.Fault{Kind: kind, Node: node}) }
}

// expect checks an answer. why is a part of the expected reason, or empty for a "yes".
func expect(t *testing.T, question string, got Answer, why string) {
	t.Helper()
	wantYes := why == ""
	if got.Yes != wantYes || got.Yes != (got.Why == "") || !strings.Contains(got.Why, why) {
		t.Errorf("%s: got %+v, want Yes %t and the reason %q", question, got, wantYes, why)
	}
}

func TestCounts(t *testing.T) {
	const never Purpose = -1
	type replica = api.ReplicaStatus
	unable := []api.Reason{{Effect: api.EffectUnable}}
	avoided := []api.Reason{{Effect: api.EffectAvoided}}

	for _, tt := range []struct {
		name    string
		replica replica
		upTo    Purpose // the most demanding purpose for which it counts
		why     string  // for the next one
	}{
		{"a follower", replica{Active: true, InSync: true}, ForTakeover, ""},
		{"an avoided follower", replica{Active: true, InSync: true, Reasons: avoided}, ForTakeover, ""},
		{"an unable follower", replica{Active: true, InSync: true, Reasons: unable}, ForData, "cannot take over"},
		{"the leader", replica{Active: true, InSync: true, Role: "leader"}, ForData, "cannot take over"},
		{"a lagging witness", replica{Active: true, Witness: true}, ForMajority, "stores no data"},
		{"slightly behind", replica{Active: true, Behind: time.Second}, ForRating, "is behind"},
		{"far behind", replica{Active: true, Behind: MaxLag}, never, "is behind"},
		{"behind by an unknown time", replica{Active: true}, never, "is behind"},
		{"being received", replica{Active: true, Behind: time.Second, FullCopy: true}, never, "being received"},
		{"a witness without its log", replica{Active: true, Witness: true, Incomplete: true}, never, "incomplete"},
		{"a learner", replica{Active: true, InSync: true, Learner: true}, never, "no vote"},
		{"silent", replica{InSync: true}, never, "not responding"},
	} {
		for purpose := ForRating; purpose <= ForTakeover; purpose++ {
			got := Counts(&tt.replica, purpose)
			if want := purpose <= tt.upTo; got.Yes != want {
				t.Errorf("%s, purpose %d: got %+v, want Yes %t", tt.name, purpose, got, want)
			}
			if purpose == tt.upTo+1 {
				expect(t, tt.name, got, tt.why)
			}
		}
	}
}

// TestMayStopOrRestart asks both questions in the same situations, to show where they differ.
func TestMayStopOrRestart(t *testing.T) {
	const noMajority, noSuccessor = "are no majority", "no other node can take over"
	pair := func(w *world) { w.status.Quorum.Pair = true }

	for _, tt := range []struct {
		name, nodes, asks string
		change            func(*world)
		stop, restart     string // the reasons against
	}{
		{"the leader of three", "abc", "a", healthy, "", ""},
		{"a follower of three", "abc", "b", healthy, "", ""},
		{"another copy is behind", "abc", "a", behind("c"), "node c is behind", "node c is behind"},
		{"another copy is silent", "abc", "b", silent("c"), "node c is not responding", "node c is not responding"},
		{"another copy's disk hangs", "abc", "b", func(w *world) {
			w.live.Replicas[2].Reasons = []api.Reason{{Code: api.ReasonDiskHangs}}
		}, "node c is hung", "node c is hung"},
		{"another copy waits for space", "abc", "b", func(w *world) {
			w.live.Replicas[2].Reasons = []api.Reason{{Code: api.ReasonDiskHangs}, {Code: api.ReasonFullDisk}}
		}, "", ""},
		{"another copy is behind for lack of space", "abc", "b", func(w *world) {
			behind("c")(w)
			fault(api.FaultNoSpace, "c")(w)
		}, "node c is behind", ""},
		{"a node with a full disk has stopped", "abc", "b", func(w *world) {
			w.live.Replicas[2] = api.ReplicaStatus{Node: "c", Reasons: []api.Reason{{Code: api.ReasonFullDisk}}}
		}, "node c is not responding", "node c is not responding"},
		{"the copy itself is behind", "abc", "c", behind("c"), "", ""},
		{"one of five is silent", "abcde", "a", silent("c"), "", ""},
		{"the witness lags", "abw", "a", behind("w"), "", ""},
		{"the witness is silent", "abw", "b", silent("w"), "node w is not responding", "node w is not responding"},
		{"the only copy", "a", "a", healthy, noSuccessor, ""},
		{"one of two copies", "ab", "b", healthy, noMajority, ""},
		{"the other of two is behind", "ab", "a", behind("b"), noSuccessor, "node b is behind"},
		{"a node of a pair", "ab", "a", pair, "", ""},
		{"a node without a copy", "ab", "c", silent("b"), "", ""},
		{"a learner", "abc", "c", func(w *world) {
			w.live.Replicas[1].InSync = false
			w.live.Replicas[2].Learner = true
		}, "", ""},
		{"a learner is no substitute", "abc", "b", func(w *world) {
			w.live.Replicas[2].Learner = true
		}, noMajority, ""},
		{"the successor is in standby", "abw", "a", func(w *world) {
			w.status.Nodes[1].Standby = true
		}, noSuccessor, ""},
		{"the leader objects to its successor", "abw", "a", func(w *world) {
			w.live.Replicas[1].Reasons = []api.Reason{{Effect: api.EffectUnable, Text: "b has no network"}}
		}, "b has no network", ""},
		{"a node is unconfirmed", "abc", "b", func(w *world) {
			w.status.ElectionSlack = time.Second
			w.status.Nodes[2].State = api.NodeSilent
		}, "node c is not responding", "node c is not responding"},
		{"no leader", "abc", "b", func(w *world) { *w.live = api.VolumeStatus{} }, "", "no leader"},
		{"no leader for lack of space", "abc", "b", func(w *world) {
			*w.live = api.VolumeStatus{}
			fault(api.FaultNoSpace, "c")(w)
		}, "", ""},
	} {
		w := newWorld(tt.nodes)
		tt.change(w)
		expect(t, tt.name+": MayStop", MayStop(w.status, w.live, tt.asks, nil /* away */), tt.stop)
		expect(t, tt.name+": MayRestart", MayRestart(w.status, w.live, tt.asks), tt.restart)
	}

	w := newWorld("abc")
	expect(t, "MayStop without c", MayStop(w.status, w.live, "b", []string{"c"}), "node c may be stopped too")
}

// TestMayGiveUpOrRebuild asks both questions about the copy on node c.
func TestMayGiveUpOrRebuild(t *testing.T) {
	const notServed = "no other node serves"
	for _, tt := range []struct {
		name            string
		change          func(*world)
		giveUp, rebuild string // the reasons against
	}{
		{"the others are healthy", fault(api.FaultDamaged, "c"), "", ""},
		{"it has stopped", silent("c"), "", ""},
		{"it leads", func(w *world) { w.live.Leader = "c" }, notServed, notServed},
		{"no node serves", func(w *world) { w.live.Serving = false }, notServed, notServed},
		{"it is ahead", fault(api.FaultAhead, "c"), "", "has data that the others lack"},
		{"another is behind", behind("b"), "", "node b is behind"},
		{"another is damaged", fault(api.FaultDamaged, "b"), "", "node b has a fault"},
		{"another's disk hangs", func(w *world) {
			w.status.Nodes[1].Faults = []api.Fault{{Kind: api.FaultDiskHangs, Node: "b"}}
		}, "", "node b has a fault"},
		{"another's disk has failed", func(w *world) { w.status.Nodes[1].Disks[0].Failed = true }, "", "has failed"},
		{"another node is silent", func(w *world) { w.status.Nodes[1].State = api.NodeSilent }, "", "cannot report"},
		{"the witness has lost its log", func(w *world) {
			w.live.Replicas[3].InSync = false
			w.live.Replicas[3].Incomplete = true
		}, "", "node w is incomplete"},
		{"blocks are lost", func(w *world) { w.live.LostFiles = make([]api.LostFile, 1) }, "", "have lost data"},
		{"the members are changing", func(w *world) { w.live.Changing = true }, "", "are changing"},
		{"it is the learner", func(w *world) {
			w.live.Changing = true
			w.live.Replicas[2].Learner = true
		}, "", ""},
	} {
		w := newWorld("abcw")
		tt.change(w)
		expect(t, tt.name+": MayGiveUp", MayGiveUp(w.live, "c"), tt.giveUp)
		expect(t, tt.name+": MayRebuild", MayRebuild(w.state, w.status, w.volume, w.live, "c"), tt.rebuild)
	}

	expect(t, "MayGiveUp without a status", MayGiveUp(nil, "c"), notServed)
}

func TestMayDelete(t *testing.T) {
	state := &cluster.State{
		Volumes: []cluster.Volume{
			{ID: 7, FormerGroups: []uint32{2, 3}},
			{ID: 4, Group: cluster.Group{Rebuild: []uint64{1}}},
			{ID: 5, Group: cluster.Group{Rebuild: []uint64{1}, Discard: true}},
			{ID: 8, Group: cluster.Group{Rebuild: []uint64{2}}},
		},
		Abandoned: []uint32{6},
	}

	for _, tt := range []struct {
		name  string
		group uint32
		why   string
	}{
		{"a deleted volume", 1, ""},
		{"before an earlier recovery", 2, "recovered"},
		{"before the last recovery", 3, "recovered"},
		{"a rebuild", 4, "rebuilt"},
		{"a rebuild that discards", 5, ""},
		{"an abandoned volume", 6, "abandoned"},
		{"a rebuild on another node", 8, ""},
	} {
		got := MayDelete(state, tt.group, 1 /* node */)
		expect(t, tt.name, got.Answer, tt.why)
		if want := tt.why == "abandoned"; got.MayBeLast != want {
			t.Errorf("%s: got MayBeLast %t, want %t", tt.name, got.MayBeLast, want)
		}
	}
}

// TestRetiring checks that the leader verifies the other copies exactly if a node will delete one.
func TestRetiring(t *testing.T) {
	for _, group := range []cluster.Group{
		{Former: []uint64{3}},
		{Former: []uint64{3}, Rebuild: []uint64{3}},
		{Former: []uint64{3}, Rebuild: []uint64{3}, Discard: true},
	} {
		w := newWorld("abc")
		w.volume.Group = group
		got := slices.Contains(Retiring(w.state, w.volume), 3)
		if want := MayDelete(w.state, w.volume.ID, 3 /* node */).Yes; got != want {
			t.Errorf("%+v: got retiring %t, want %t", group, got, want)
		}
	}
}

// TestJudgeRemaining judges checks after which only node a keeps its copy.
func TestJudgeRemaining(t *testing.T) {
	type digest = api.ReplicaDigest
	for _, tt := range []struct {
		name           string
		a, b           digest
		again, refusal bool
	}{
		{"equal", digest{Digest: "x"}, digest{Digest: "x"}, false, false},
		{"different", digest{Digest: "x"}, digest{Digest: "y"}, false, true},
		{"the remaining copy is damaged", digest{Damaged: true}, digest{Digest: "x"}, false, true},
		{"the leaving copy is damaged", digest{Digest: "x"}, digest{Damaged: true}, false, false},
		{"the remaining copy missed the check", digest{}, digest{Digest: "x"}, true, false},
		{"a repair is pending", digest{Digest: "x", LostBytes: 1}, digest{Digest: "x"}, true, false},
		{"both have lost data", digest{Digest: "x", LostBytes: 1}, digest{Digest: "x", LostBytes: 1}, false, false},
	} {
		tt.a.Node, tt.b.Node = "a", "b"
		again, err := JudgeRemaining(&api.CheckResult{Replicas: []digest{tt.a, tt.b}}, []string{"a"})
		if (again != "") != tt.again || (err != nil) != tt.refusal {
			t.Errorf("%s: got %q, %v, want a repetition: %t, a refusal: %t", tt.name, again, err, tt.again, tt.refusal)
		}
	}
}
