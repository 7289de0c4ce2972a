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
func startClusterOf(t *testing.T, l *Lab, o ClusterOptions, guests int) (*Cluster, []*Guest) {
	t.Helper()
	booted := startGuests(t, l, guests)
	return formCluster(t, l, o), booted()
}

// formCluster forms a cluster whose nodes' logs are checked when the test ends.
func formCluster(t *testing.T, l *Lab, o ClusterOptions) *Cluster {
	t.Helper()
	if o.Binary == "" {
		o.Binary = holdfastBinary(t)
	}
	c, err := l.FormCluster(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	checkLogs(t, c)
	return c
}

// checkLogs fails the test at its end if a node has crashed or hit a data race.
func checkLogs(t *testing.T, c *Cluster) {
	t.Cleanup(func() {
		logs, err := filepath.Glob(filepath.Join(c.lab.Dir, "node-*.log")) // including removed nodes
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
					t.Errorf("%s: %.3000s", filepath.Base(path), text[at:])
				}
			}
		}
	})
}

// loseLeader makes the cluster lose its leader, waits until all loads continue under a new leader,
// heals the fault, and returns the longest gap that any load saw.
func loseLeader(t *testing.T, c *Cluster, loads []*Load, how Loss) time.Duration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	leader := runFreely(t, c, loads)
	start := time.Now()
	heal, err := c.Lose(ctx, leader, how)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.AwaitLeader(ctx, leader); err != nil {
		t.Fatal(err)
	}
	gap := awaitProgress(t, loads, start, fmt.Sprintf("%s of node %s", how, leader.Name))
	if gap > stallTime {
		t.Errorf("after %s, a client was not woken: it waited for %v", how, gap)
	}
	if err := heal(); err != nil {
		t.Fatal(err)
	}
	return gap
}

// runFreely waits until the cluster is healthy and the loads run without stalls, so that a gap from
// the previous loss is not attributed to the next. It returns the leader.
func runFreely(t *testing.T, c *Cluster, loads []*Load) *Node {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	leader, err := c.AwaitHealthy(ctx)
	if err != nil {
		t.Fatal(err)
	}
	before := time.Now()
	for _, l := range loads {
		if err := l.AwaitBeats(ctx, before, 3); err != nil {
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
	for i, l := range loads {
		if err := l.AwaitBeats(ctx, now, 3); err != nil {
			t.Fatalf("load %d does not go on after %s: %v", i, after, err)
		}
		gap = max(gap, l.LongestGap(start))
	}
	return gap.Round(time.Millisecond)
}

// startLoads mounts the export on the guests and starts the full load on each. The first guest
// holds the lock.
func startLoads(t *testing.T, s Server, guests []*Guest, version string) []*Load {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	var loads []*Load
	for i, g := range guests {
		if err := g.Mount(ctx, s.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}
		l, err := g.StartLoad(t.Context(), work.LoadArgs{Dir: "/mnt", Holds: i == 0})
		if err != nil {
			t.Fatal(err)
		}
		loads = append(loads, l)
	}
	return loads
}

// stopLoads stops the loads and verifies, on a fresh mount on every guest, that all acknowledged
// data is present.
func stopLoads(t *testing.T, s Server, guests []*Guest, loads []*Load, version string) {
	t.Helper()
	var results []work.LoadResult
	// Stop the lock holder last, because other clients can take the lock once it exits.
	for i := len(loads) - 1; i >= 0; i-- {
		r, err := loads[i].Stop()
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%s: %d probes, %d MB acknowledged, %d increments, %d rounds of names, %d of %d claims, %d random operations, %d refusals",
			r.Name, r.Probes, r.AckedBytes()/1e6, r.Increments, r.Named, len(r.Won), r.Tried, r.FsxOps(), r.Full)
		if r.ErrorCount > 0 {
			t.Errorf("%s saw %d errors, such as %q", r.Name, r.ErrorCount, r.Errors)
		}
		results = append(results, r)
	}
	for _, g := range guests {
		if err := g.Unmount(t.Context(), "/mnt"); err != nil {
			t.Error(err)
		}
		if err := g.Mount(t.Context(), s.Export(), version, "/mnt"); err != nil {
			t.Fatal(err)
		}
		var wrong []string
		if err := g.Run(t.Context(), "verify", work.VerifyArgs{Dir: "/mnt", Results: results}, &wrong); err != nil {
			t.Fatal(err)
		}
		for _, w := range wrong {
			t.Errorf("%s finds: %s", g.Name, w)
		}
		if err := g.Unmount(t.Context(), "/mnt"); err != nil {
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
		for _, f := range slices.Backward(all) {
			if f.Time.Before(began.Add(-calmTick)) || f.Unfinished {
				continue
			}
			waited := f.Outage
			if len(f.Clients) > 0 {
				waited = f.Clients[0].Waited
			}
			t.Logf("the client saw %v, and the report says %v: %s %v %v", gap, waited.Round(time.Millisecond), f.Cause, f.Phases, f.Clients)
			if waited <= 0 || f.Cause == "" {
				t.Error("the report lacks the wait or its cause")
			}
			return
		}
	}
	t.Errorf("no report since %v: %+v", began, all)
}
