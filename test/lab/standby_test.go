//go:build faults

package lab

import (
	"context"
	"testing"
	"time"
)

// stays checks that a node is the leader and remains the leader after the load has run for a while.
func stays(t *testing.T, cluster *Cluster, load *Load, leader *Node, why string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	if err := load.AwaitBeats(ctx, time.Now(), 15); err != nil { // 1.5 s
		t.Fatal(err)
	}

	if now := awaitHealthy(t, cluster); now != leader {
		t.Errorf("%s: node %s is the leader, want node %s", why, now.Name, leader.Name)
	}
}

// TestStandby takes nodes out of service and back in, as for machine maintenance, while a client
// writes.
func TestStandby(t *testing.T) {
	t.Parallel()
	lab := ForTest(t)
	cluster, guests := startCluster(t, lab, 1)
	load := startProbe(t, guests[0], cluster.Export())
	loads := []*Load{load}

	t.Run("standby", func(t *testing.T) {
		var gaps []time.Duration
		for range 3 {
			was := runFreely(t, cluster, loads)
			start := time.Now()
			command(t, was, "standby", was.Name)
			gaps = append(gaps, awaitProgress(t, loads, start, "standby of node "+was.Name))
			now := awaitHealthy(t, cluster)
			if now == was {
				t.Errorf("node %s is still the leader in standby, want another node", was.Name)
			}

			command(t, was, "unstandby", was.Name)
			stays(t, cluster, load, now, "after unstandby of node "+was.Name)
		}
		t.Logf("longest gaps %v", gaps)
	})

	t.Run("stop", func(t *testing.T) {
		was := runFreely(t, cluster, loads)
		start := time.Now()
		command(t, other(t, cluster, was), "standby", was.Name, "--timeout", longWait.String())
		drained := time.Since(start)
		moved := awaitProgress(t, loads, start, "standby")

		start = time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		if err := was.Process.Stop(ctx); err != nil {
			t.Fatal(err)
		}
		stopped := awaitProgress(t, loads, start, "the stop of a drained node")

		// With one node down, no other node may be drained.
		t.Log(refused(t, other(t, cluster, was), "standby", other(t, cluster, was).Name, "--timeout", "5s"))

		if err := was.Start(); err != nil {
			t.Fatal(err)
		}
		leader := awaitHealthy(t, cluster)
		command(t, was, "unstandby", was.Name)
		stays(t, cluster, load, leader, "after drain")
		t.Logf("drained in %v with a gap of %v, stopped with a gap of %v", round(drained), moved, stopped)
	})

	t.Run("maintenance", func(t *testing.T) {
		leader := runFreely(t, cluster, loads)
		prefer := other(t, cluster, leader)
		command(t, leader, "node", "maintenance", "on", "--for", "1h", "--why", "new switches")
		command(t, leader, "volume", "set", clusterVolume, "--prefer", prefer.Name, "--failback", "auto")
		failBackSoon(t, leader)
		stays(t, cluster, load, leader, "in maintenance")

		start := time.Now()
		command(t, leader, "node", "maintenance", "off")
		ctx, cancel := context.WithTimeout(t.Context(), longWait)
		defer cancel()
		now, err := cluster.AwaitLeader(ctx, leader)
		if err != nil {
			t.Fatal(err)
		}
		gap := awaitProgress(t, loads, start, "the return to the preferred node")
		t.Logf("back at the preferred node %v after maintenance, with a gap of %v", round(time.Since(start)), gap)
		if now != prefer {
			t.Errorf("after maintenance, node %s is the leader, want the preferred node %s", now.Name, prefer.Name)
		}
	})

	stopProbe(t, load)
	checkEqual(t, cluster)
}
