package lab

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/test/lab/work"
)

// startCluster starts three nodes, and boots guests meanwhile.
func startCluster(t *testing.T, l *Lab, guests int) (*Cluster, []*Guest) {
	t.Helper()
	return startClusterOf(t, l, ClusterOptions{Roles: DataNodes(3)}, guests)
}

// startClusterOf forms a cluster, and boots guests meanwhile.
func startClusterOf(t *testing.T, l *Lab, options ClusterOptions, guests int) (*Cluster, []*Guest) {
	t.Helper()
	booted := startGuests(t, l, guests)
	cluster := formCluster(t, l, options)
	return cluster, booted()
}

// formCluster forms a cluster whose nodes' logs are checked when the test ends.
func formCluster(t *testing.T, l *Lab, options ClusterOptions) *Cluster {
	t.Helper()
	if options.Binary == "" {
		options.Binary = holdfastBinary(t)
	}

	cluster, err := l.FormCluster(t.Context(), options)
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, cluster)
	return cluster
}

// checkLogs fails the test at its end if a node has crashed or hit a data race.
func checkLogs(t *testing.T, cluster *Cluster) {
	t.Cleanup(func() {
		logs, err := filepath.Glob(filepath.Join(cluster.lab.Dir, "node-*.log")) // including removed nodes
		if err != nil {
			t.Error(err)
		}

		for _, path := range logs {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Error(err)
			}
			for _, bad := range []string{"panic: ", "fatal error: ", "DATA RACE"} {
				if at := bytes.Index(text, []byte(bad)); at >= 0 {
					t.Errorf("%s shows a crash or a data race: %.3000s", filepath.Base(path), text[at:])
				}
			}
		}
	})
}

// loseLeader makes the cluster lose its leader, waits until all loads continue under a new leader,
// heals the fault, and returns the longest gap that any load saw.
func loseLeader(t *testing.T, cluster *Cluster, loads []*Load, how Loss) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	leader := runFreely(t, cluster, loads)
	start := time.Now()
	heal, err := cluster.Lose(ctx, leader, how)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.AwaitLeader(ctx, leader); err != nil {
		t.Fatal(err)
	}

	gap := awaitProgress(t, loads, start, fmt.Sprintf("%s of node %s", how, leader.Name))
	if gap > stallTime {
		t.Errorf("after %s, a client was not woken: it waited for %v, want at most %v", how, gap, stallTime)
	}

	if err := heal(); err != nil {
		t.Fatal(err)
	}
	return gap
}

// runFreely waits until the cluster is healthy and the loads run without stalls, so that a gap from
// the previous loss is not attributed to the next. It returns the leader.
func runFreely(t *testing.T, cluster *Cluster, loads []*Load) *Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	leader, err := cluster.AwaitHealthy(ctx)
	if err != nil {
		t.Fatal(err)
	}

	before := time.Now()
	for _, load := range loads {
		if err := load.AwaitBeats(ctx, before, 3); err != nil {
			t.Fatal(err)
		}
	}
	return leader
}

// awaitProgress waits until all loads make progress after an event at start, and returns the
// longest gap that any load has seen since.
func awaitProgress(t *testing.T, loads []*Load, start time.Time, after string) (gap time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	now := time.Now()
	for i, load := range loads {
		if err := load.AwaitBeats(ctx, now, 3); err != nil {
			t.Fatalf("load %d does not go on after %s: %v", i, after, err)
		}
		gap = max(gap, load.LongestGap(start))
	}
	return gap.Round(time.Millisecond)
}

// startLoads mounts the export on the guests and starts the full load on each. The first guest
// holds the lock.
func startLoads(t *testing.T, server Server, guests []*Guest, version string) []*Load {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	var loads []*Load
	for i, guest := range guests {
		if err := guest.Mount(ctx, server.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}
		load, err := guest.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", Holds: i == 0})
		if err != nil {
			t.Fatal(err)
		}
		loads = append(loads, load)
	}
	return loads
}

// stopLoads stops the loads and verifies, on a fresh mount on every guest, that all acknowledged
// data is present.
func stopLoads(t *testing.T, server Server, guests []*Guest, loads []*Load, version string) {
	t.Helper()
	var results []work.LoadResult
	// Stop the lock holder last, because other clients can take the lock once it exits.
	for i := len(loads) - 1; i >= 0; i-- {
		result, err := loads[i].Stop()
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%s: %d probes, %d MB acknowledged, %d increments, %d rounds of names, %d of %d claims, "+
			"%d random operations, %d refusals",
			result.Name, result.Probes, result.AckedBytes()/1e6, result.Increments, result.Named, len(result.Won),
			result.Tried, result.FsxOps(), result.Full)
		if result.ErrorCount > 0 {
			t.Errorf("%s saw %d errors, such as %q; want none", result.Name, result.ErrorCount, result.Errors)
		}
		results = append(results, result)
	}

	for _, guest := range guests {
		if err := guest.Unmount(t.Context(), "/mnt"); err != nil {
			t.Error(err)
		}
		if err := guest.Mount(t.Context(), server.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}

		var wrong []string
		if err := guest.Run(t.Context(), "verify", work.VerifyArgs{Dir: "/mnt", Results: results}, &wrong); err != nil {
			t.Fatal(err)
		}
		for _, problem := range wrong {
			t.Errorf("%s finds a difference from what was acknowledged: %s", guest.Name, problem)
		}

		if err := guest.Unmount(t.Context(), "/mnt"); err != nil {
			t.Error(err)
		}
	}
}

// checkReport waits for the first failover report since began, and logs it beside the longest gap
// that a steadily writing client saw.
func checkReport(t *testing.T, n *Node, name string, began time.Time, gap time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	var all []api.Failover
	for ; ctx.Err() == nil; wait.Pause(ctx, 100*time.Millisecond) {
		all, _ = n.api.Failovers(ctx, api.FailoverOptions{Name: name}) // the node may be starting
		for _, report := range slices.Backward(all) {
			if report.Time.Before(began.Add(-calmTick)) || report.Unfinished {
				continue
			}

			waited := report.Outage
			if len(report.Clients) > 0 {
				waited = report.Clients[0].Waited
			}
			t.Logf("the client saw %v, and the report says %v: %s %v %v",
				gap, waited.Round(time.Millisecond), report.Cause, report.Phases, report.Clients)
			if waited <= 0 || report.Cause == "" {
				t.Errorf("the report: got a wait of %v and the cause %q, want both set", waited, report.Cause)
			}
			return
		}
	}
	t.Errorf("got the reports %+v, want a finished one since %v", all, began)
}
