//go:build faults

package lab

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
)

// TestLinks breaks the network between nodes in every way. A writing client continues, and the
// doctor, run on any node, names the fault and both ends.
func TestLinks(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster := formCluster(t, lab, ClusterOptions{Roles: DataNodes(3), TwoNetworks: true, Tick: DefaultTick})
	writer, err := lab.StartWriter(t.Context(), cluster.Export())
	if err != nil {
		t.Fatal(err)
	}

	between := func(s *scene, how Drop) []Drop { return both(s.leader.PeerPort, s.next.PeerPort, how) }
	for _, test := range []struct {
		name  string
		drops func(s *scene) []Drop
		says  string // L and F stand for the names of the leader and a follower
		moves bool   // the third node takes over
	}{
		{
			"large packets",
			func(s *scene) []Drop { return between(s, Drop{Above: 1400}) },
			"large packets are being lost between nodes L and F",
			false,
		},
		{
			"large packets of all",
			func(s *scene) []Drop { return both(s.leader.PeerPort, "", Drop{Above: 1400}, s.next.PeerPort) },
			"large packets are being lost between nodes L and F",
			false,
		},
		{
			"chance",
			func(s *scene) []Drop { return between(s, Drop{Percent: 20}) },
			"% of packets are being lost between nodes L and F",
			false,
		},
		{
			"one way",
			func(s *scene) []Drop { return between(s, Drop{})[:1] },
			"nodes L and F cannot reach each other",
			true,
		},
		{
			"two of three",
			func(s *scene) []Drop { return between(s, Drop{}) },
			"nodes L and F cannot reach each other",
			true,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := setScene(t, cluster)
			began := time.Now()
			heal, err := lab.Net.Lose(test.drops(s)...)
			if err != nil {
				t.Fatal(err)
			}

			says := func(l, f *Node) string { return strings.NewReplacer("L", l.Name, "F", f.Name).Replace(test.says) }
			awaitDoctor(t, s.asked, says(s.leader, s.next), says(s.next, s.leader))
			awaitDoctor(t, s.leader, says(s.leader, s.next), says(s.next, s.leader))
			if test.moves {
				ctx, cancel := context.WithTimeout(t.Context(), longWait)
				defer cancel()
				thirdLeads := func(v *api.VolumeStatus) bool { return v.Leader == s.asked.Name }
				_, err := cluster.AwaitStatus(ctx, "the node that reaches both others to lead", thirdLeads)
				if err != nil {
					t.Error(err)
				}
			}
			awaitWrites(t, writer, began)

			if err := heal(); err != nil {
				t.Fatal(err)
			}
			awaitDoctor(t, s.asked, "")
		})
	}
}

// awaitDoctor waits until the doctor reports one of the given link faults. "" means no fault.
func awaitDoctor(t *testing.T, node *Node, faults ...string) {
	t.Helper()
	began := time.Now()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()

	for {
		// An error means that it found a problem.
		out, _ := node.Holdfast(t.Context(), "doctor", "-o", "json")
		var results []api.Finding
		if err := json.Unmarshal([]byte(out), &results); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		index := slices.IndexFunc(results, func(r api.Finding) bool { return r.ID == "alerts" })
		if index < 0 {
			t.Fatalf(`the doctor: got %s, want a finding "alerts"`, out)
		}

		found := results[index].Found
		isReported := func(fault string) bool {
			if fault == "" {
				return !strings.Contains(found, "nodes ")
			}
			return strings.Contains(found, fault)
		}
		if slices.ContainsFunc(faults, isReported) {
			t.Logf("after %v the doctor at %s says: %s", round(time.Since(began)), node.Name, found)
			return
		}

		if time.Since(began) > longWait {
			t.Errorf("the doctor at %s: got %q, want one of %q", node.Name, found, faults)
			return
		}
		<-tick.C
	}
}
