package report

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"holdfast/client/api"
)

// healthy returns a cluster whose first node serves a volume on all nodes. Node w is a witness.
func healthy(nodes string) *api.Status {
	status := &api.Status{Quorum: api.Quorum{Majority: len(nodes)/2 + 1}}
	volume := api.VolumeStatus{Name: "v", Leader: "a", Serving: true}
	for name := range strings.SplitSeq(nodes, "") {
		status.Nodes = append(status.Nodes, api.NodeStatus{Name: name, Zone: name, State: api.NodeAnswers})
		status.Quorum.Voters = append(status.Quorum.Voters, api.VoterStatus{Node: name, State: api.NodeAnswers})
		volume.Replicas = append(volume.Replicas, api.ReplicaStatus{
			Node:    name,
			Active:  true,
			InSync:  true,
			Witness: name == "w",
		})
	}

	status.Volumes = []api.VolumeStatus{volume}
	return status
}

func TestWhatIf(t *testing.T) {
	onGroup := func(guard api.Guard, able ...string) func(*api.Status) {
		return func(s *api.Status) {
			s.Groups = []api.GroupStatus{
				{Name: "g", State: api.GroupRunning, Node: "a", Guard: guard, EligibleNodes: able},
			}
			s.Volumes[0].Group = "g"
		}
	}
	pair := func(s *api.Status) { s.Quorum.Pair = true }
	one := &api.Tolerance{Nodes: 1, Zone: true}
	none := &api.Tolerance{}

	for _, tt := range []struct {
		name, nodes string
		change      func(*api.Status)
		without     string
		want        string // the start of the text, which starts with the fate
		tolerance   *api.Tolerance
	}{
		{"the leader", "abc", nil, "a", "moves to node b or c, with copies on b and c", one},
		{"a follower", "abc", nil, "b", "continues on node a, with copies on a and c", one},
		{"both followers", "abc", nil, "bc", "stops until a node returns, because too few", one},
		{"five", "abcde", nil, "ab", "moves to node c, d or e", &api.Tolerance{Nodes: 2, Zone: true}},
		{
			"a shared zone", "abc", func(s *api.Status) { s.Nodes[1].Zone = "a" }, "c", "continues",
			&api.Tolerance{Nodes: 1},
		},
		{
			"one is dead already", "abc", func(s *api.Status) { s.Volumes[0].Replicas[2].Active = false }, "c",
			"is not affected", none,
		},
		{"one is being rebuilt", "abc", func(s *api.Status) {
			r := &s.Volumes[0].Replicas[2]
			r.InSync = false
			r.FullCopy = true
		}, "b", "stops", none},
		{"one is a moment behind", "abc", func(s *api.Status) {
			r := &s.Volumes[0].Replicas[2]
			r.InSync = false
			r.Behind = 1e6
		}, "b", "continues", one},
		{"no other can serve", "abc", func(s *api.Status) {
			s.Volumes[0].Faults = []api.Fault{{Kind: api.FaultNoSuccessor, Node: "a", Detail: "a port is taken"}}
		}, "a", "stops, because no other node can serve it: a port is taken", none},
		{"a witness", "abw", nil, "a", "moves to node b, with its only copy", one},
		{
			"the only current copy", "abw", func(s *api.Status) { s.Volumes[0].OneCopy = true }, "a",
			"stops until a node returns, because no other node has", none,
		},
		{"one node", "a", nil, "a", "stops", none},
		{"two nodes", "ab", nil, "b", "stops", none},
		{"a pair", "ab", pair, "a", "moves to node b after fencing", one},
		{"a pair that cannot fence", "ab", func(s *api.Status) {
			pair(s)
			s.Nodes[1].Faults = []api.Fault{{Kind: api.FaultPairUnready}}
		}, "a", "stops", none},
		{"down already", "abc", func(s *api.Status) { s.Volumes[0].Serving = false }, "a", "is not known", nil},
		{
			"an outage that only an alert shows", "abc", func(s *api.Status) { s.Verdict.Severity = api.SeverityDown },
			"a", "moves", nil,
		},
		{"a group", "abw", onGroup(api.GuardWatchdog, "a", "b"), "a", "moves to node b once the watchdog", one},
		{"a group's majority", "abw", onGroup(api.GuardWatchdog, "a", "b"), "bw", "stops", one},
		{"a group without a spare", "abw", onGroup(api.GuardWatchdog, "a"), "a", "stops, because no other", none},
		{
			"a group without a watchdog", "abw", onGroup(api.GuardManual, "a", "b"), "a",
			"stops until an administrator", none,
		},
	} {
		s := healthy(tt.nodes)
		if tt.change != nil {
			tt.change(s)
		}

		got := WhatIf(s, strings.Split(tt.without, "")).Volumes[0]
		fateMatches := strings.HasPrefix(tt.want, "is ") || strings.HasPrefix(tt.want, string(got.Fate))
		if !strings.HasPrefix(got.Text, tt.want) || !fateMatches {
			t.Errorf("%s: got %+v, want the fate and text of %q", tt.name, got, tt.want)
		}
		if diff := cmp.Diff(tt.tolerance, Tolerance(s)); diff != "" {
			t.Errorf("%s: tolerance (-want +got):\n%s", tt.name, diff)
		}
	}

	if got := Tolerance(&api.Status{Nodes: healthy("abc").Nodes}); got != nil {
		t.Errorf("the tolerance of an empty cluster: got %+v, want nil", got)
	}
}

// A witness that has lost its log responds, but does not vote.
func TestEmptiedWitnessDoesNotCount(t *testing.T) {
	for _, emptied := range []bool{false, true} {
		status := healthy("abw")
		witness := &status.Volumes[0].Replicas[2]
		witness.InSync = false
		witness.Incomplete = emptied

		if hurt := HurtByStop(status, "b"); (len(hurt) > 0) != emptied {
			t.Errorf("emptied: %t; stopping b hurts %q", emptied, hurt)
		}
		if tolerance := Tolerance(status); (tolerance.Nodes == 0) != emptied {
			t.Errorf("emptied: %t; got the tolerance %+v", emptied, tolerance)
		}
	}
}
