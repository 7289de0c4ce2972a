//go:build faults

package lab

import (
	"context"
	"strings"
	"testing"
	"time"

	"holdfast/internal/network/identity"
	"holdfast/test/lab/work"
)

// TestWallClock gives machines wrong clocks while a client writes. No decision depends on the wall
// clock, but certificates expire, so a clock that is far enough ahead isolates its node until it is
// corrected.
func TestWallClock(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	cluster, guests := startCluster(t, l, 1)
	guest := guests[0]
	loads := []*Load{startProbe(t, guest, cluster.Export())}

	const day = 24 * time.Hour
	for _, test := range []struct {
		name  string
		ahead time.Duration
		// apart is set if the other nodes' certificates have expired according to that clock.
		apart bool
		// says is a message that the node eventually logs. The node renews its certificate if it
		// can.
		says string
	}{
		{"ahead", 2 * time.Hour, false, ""},
		{"behind", -2 * time.Hour, false, ""},
		{"dead", -time.Since(time.Unix(0, 0)), false, ""},
		{
			"ahead, so that certificates are renewed",
			identity.NodeValidity - 10*day,
			false,
			"this node has a new certificate",
		},
		{
			"ahead, so that certificates have ended",
			identity.NodeValidity + 3600*day,
			true,
			"this node has a new certificate",
		},
		{"ahead, so that the authority has ended", identity.CAValidity + 10*day, true, "and cannot sign certificates"},
	} {
		t.Run(test.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), longWait)
			defer cancel()
			leader := runFreely(t, cluster, loads)
			start := time.Now()
			logged := len(leader.Log(1 << 20))

			if err := leader.SetClock(ctx, test.ahead); err != nil {
				t.Fatal(err)
			}
			wrong := clockOf(t, leader)
			if off := time.Until(wrong) - test.ahead; off.Abs() > longWait {
				t.Fatalf("the clock of node %s is %v, which is off by %v; want at most %v",
					leader.Name, wrong, off, longWait)
			}

			file := "/mnt/" + strings.ReplaceAll(test.name, " ", "-")
			fileStep(t, guest, work.FileStep{Path: file, Do: "write", Size: 100}, "")
			now := clockOf(t, leader)
			if !test.apart && isLeader(t, cluster, leader) {
				outcome := fileStep(t, guest, work.FileStep{Path: file, Do: "modified"}, "")
				at := time.Unix(outcome.Modified, 0)
				if at.Before(wrong.Add(-time.Second)) || at.After(now) {
					t.Errorf("modification time: got %v, want the leader's time, %v to %v", at, wrong, now)
				}
			}

			if test.says != "" {
				awaitLog(ctx, t, leader, logged, test.says)
			}
			gap := awaitProgress(t, loads, start, "the step of the clock")

			// The symptom depends on whether an earlier connection is still usable.
			awaitWarning(ctx, t, other(t, cluster, leader), "the clock of node "+leader.Name+" is",
				"node "+leader.Name+" rejects this node's certificate")
			if !test.apart {
				// The node and its peers can reach each other.
				for _, n := range []*Node{other(t, cluster, leader), leader} {
					if err := n.Process.Kill(); err != nil {
						t.Fatal(err)
					}
					if err := n.Start(); err != nil {
						t.Fatal(err)
					}
					awaitHealthy(t, cluster)
				}
			}

			if err := leader.SetClock(ctx, 0); err != nil {
				t.Fatal(err)
			}
			awaitHealthy(t, cluster)

			// The node starts with the state that it stored in the meantime, and is admitted.
			if err := leader.Process.Kill(); err != nil {
				t.Fatal(err)
			}
			if err := leader.Start(); err != nil {
				t.Fatal(err)
			}
			awaitHealthy(t, cluster)
			t.Logf("%v in all; the client waited %v for the step", round(time.Since(start)), gap)
		})
	}

	stopProbe(t, loads[0])
	checkEqual(t, cluster)
}

// clockOf asks a node for the time.
func clockOf(t *testing.T, n *Node) time.Time {
	t.Helper()
	s, err := n.api.Status(t.Context(), true)
	if err != nil {
		t.Fatal(err)
	}
	return s.Time
}

func isLeader(t *testing.T, cluster *Cluster, n *Node) bool {
	t.Helper()
	leader, err := cluster.AwaitLeader(t.Context(), nil)
	return err == nil && leader == n
}
