package workflow

import (
	"slices"
	"testing"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
)

// withGroup returns a cluster of a, b and w without volumes, in which a runs the group web.
func withGroup() (*api.Status, *api.GroupStatus) {
	s := &api.Status{Quorum: api.Quorum{Majority: 2}}
	for _, name := range []string{"a", "b", "w"} {
		s.Nodes = append(s.Nodes, api.NodeStatus{Name: name})
		s.Quorum.Voters = append(s.Quorum.Voters, api.VoterStatus{Node: name, State: api.NodeAnswers})
	}

	s.Groups = []api.GroupStatus{
		{Name: "web", State: api.GroupRunning, Node: "a", Nodes: []string{"a", "b"}, EligibleNodes: []string{"a", "b"}},
	}
	return s, &s.Groups[0]
}

// TestDrainKeepsMajority checks that a group also needs the votes of nodes that never run it.
func TestDrainKeepsMajority(t *testing.T) {
	s, _ := withGroup()
	if hurt := report.HurtByDrain(s, "w"); len(hurt) > 0 {
		t.Errorf("with all nodes up, draining w hurts %v, want nothing", hurt)
	}

	s.Nodes[1].Standby = true
	byDrain := report.HurtByDrain(s, "w")
	byStop := report.HurtByStop(s, "w")
	if len(byDrain) != 1 || len(byStop) != 0 {
		t.Errorf("with b in standby, draining w hurts %v and stopping it %v; want one group and nothing",
			byDrain, byStop)
	}

	s.Quorum.Voters[1].State = api.NodeSilent
	for _, node := range []string{"a", "w"} {
		if hurt := report.HurtByStop(s, node); !slices.Equal(hurt, []string{"web"}) {
			t.Errorf("with b silent, stopping %s hurts %v, want web", node, hurt)
		}
	}
}

// TestDrainInPair checks that a node of a pair relinquishes its vote when it is stopped.
func TestDrainInPair(t *testing.T) {
	s, _ := withGroup()
	s.Quorum.Voters = s.Quorum.Voters[:2]

	for _, pair := range []bool{false, true} {
		s.Quorum.Pair = pair
		if hurt := report.HurtByDrain(s, "a"); (len(hurt) == 0) != pair {
			t.Errorf("pair: %v: draining a hurts %v, want it harmless only in a pair", pair, hurt)
		}
	}
}

func TestRollAwaitsGroups(t *testing.T) {
	before, _ := withGroup()
	base := baseline(before, "a")

	for _, tt := range []struct {
		name       string
		change     func(g *api.GroupStatus)
		left, back bool
	}{
		{"still there", func(*api.GroupStatus) {}, false, true},
		{"moved", func(g *api.GroupStatus) { g.Node = "b" }, true, true},
		{"failing elsewhere", func(g *api.GroupStatus) {
			g.Node = "b"
			g.State = api.GroupStopping
		}, false, false},
		{"failed everywhere", func(g *api.GroupStatus) {
			g.Node = ""
			g.State = api.GroupWaiting
			g.Stuck = true
		}, false, false},
		{"cannot return", func(g *api.GroupStatus) {
			g.Node = "b"
			g.EligibleNodes = []string{"b"}
		}, true, false},
		{"stopped by a person", func(g *api.GroupStatus) {
			g.Node = ""
			g.State = api.GroupOff
		}, true, true},
	} {
		s, g := withGroup()
		tt.change(g)

		if waits := pendingGroupMoves(before, s, "a"); (len(waits) == 0) != tt.left {
			t.Errorf("%s: waits for %q before the command, want a wait: %v", tt.name, waits, !tt.left)
		}
		if waits := pendingGroupRecovery(&base, s, "a"); (waits == "") != tt.back {
			t.Errorf("%s: waits for %q after the command, want a wait: %v", tt.name, waits, !tt.back)
		}
	}
}

// TestNothingToWaitFor distinguishes a volume that needs another node from a volume whose replica
// is catching up.
func TestNothingToWaitFor(t *testing.T) {
	a := api.ReplicaStatus{Node: "a", Active: true, InSync: true}
	b := api.ReplicaStatus{Node: "b", Active: true, InSync: true}
	late := api.ReplicaStatus{Node: "b", Active: true}
	witness := api.ReplicaStatus{Node: "w", Witness: true}

	for name, tt := range map[string]struct {
		replicas []api.ReplicaStatus
		want     bool
	}{
		"two copies":          {[]api.ReplicaStatus{a, b}, true},
		"one behind":          {[]api.ReplicaStatus{a, late}, false},
		"the witness is away": {[]api.ReplicaStatus{a, b, witness}, false},
		"nothing is known":    {nil, false},
	} {
		s := &api.Status{Volumes: []api.VolumeStatus{{Name: "main", Replicas: tt.replicas}, {Name: "other"}}}
		if got := allInSync(s, []string{"main"}); got != tt.want {
			t.Errorf("%s: allInSync is %v, want %v", name, got, tt.want)
		}
	}
}

// TestDrainIgnoresOtherVolumes checks that drain does not wait for a volume that is down and has
// nothing to do with the node.
func TestDrainIgnoresOtherVolumes(t *testing.T) {
	s := &api.Status{Volumes: []api.VolumeStatus{{Name: "other", Members: []string{"d"}}}}
	if waits := pendingBeforeStop(s, s, "a", report.HurtByDrain); len(waits) > 0 {
		t.Errorf("the drain waits for %q, want nothing", waits)
	}
}
