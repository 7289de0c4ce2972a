package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/cli/loadgen"
	"holdfast/internal/cluster"
	"holdfast/internal/wire/nfsclient"
)

// reported waits until a node has a matching failover report, and returns the newest.
func (c *testCluster) reported(n *testNode, matches func(f api.Failover) bool) api.Failover {
	c.t.Helper()
	var all []api.Failover
	await(c.t, testTimeout, func() bool {
		all, _ = n.api().Failovers(c.context(), api.FailoverOptions{Name: "v"})
		return slices.ContainsFunc(all, matches)
	}, func() string { return fmt.Sprintf("the reports are %+v", all) })
	return all[slices.IndexFunc(all, matches)]
}

// TestFailoverReports compares the report of each kind of failover with a client's own measurement.
func TestFailoverReports(t *testing.T) {
	long(t)
	c := newCluster(t, clusterOptions{processes: true}).startAll()
	w, err := loadgen.StartWorkload(t.Context(), loadgen.WorkloadConfig{Mount: loadgen.MountWith(nfsclient.Config{Address: c.addr, Export: "/data"}), Writers: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close(t.Context())
	var f api.Failover
	// A frozen process would keep the volume's port, so the lab tests that case.
	for _, tt := range []struct {
		cause              string
		planned, requested bool
		do                 func(leader *testNode)
	}{
		{"as requested", true, true, func(leader *testNode) {
			await(t, testTimeout, func() bool {
				_, err = c.other(leader).api().MoveVolume(c.context(), "v", "") // it is forwarded
				return err == nil
			}, func() string { return err.Error() })
		}},
		{"node NAME is stopping", true, false, c.mustStop},
		{"the process on node NAME ended", false, false, c.kill},
	} {
		// A busy machine may cause an election first, whose report rightly has another cause.
		var gap time.Duration
		await(t, 2*testTimeout, func() bool {
			c.inSync(3)
			for began := time.Now(); time.Since(began) < 700*time.Millisecond; { // until the client counts as busy
				c.busy(w, 10)
			}
			leader, from, last := c.leader(), time.Now(), f.ID
			tt.do(leader)
			f = c.reported(c.other(leader), func(f api.Failover) bool {
				return f.From == leader.name && f.To != f.From && f.ID > last && f.Time.After(from.Add(-5*time.Second))
			})
			c.busy(w, 50)
			gap = w.Gap(from.Add(-time.Second), time.Now())
			t.Logf("the client saw %v; %+v", gap, f)
			if !leader.running() {
				c.start(leader)
			}
			return f.Cause == strings.ReplaceAll(tt.cause, "NAME", leader.name) && len(f.Clients) == 1
		}, func() string { return fmt.Sprintf("want the cause %q and one client: %+v", tt.cause, f) })
		// The workload has several connections from one address, and the first reply counts.
		if f.Planned != tt.planned || f.Clients[0].Waited > gap+250*time.Millisecond || !tt.planned && f.Clients[0].Waited < 100*time.Millisecond {
			t.Errorf("the client saw %v; %+v", gap, f)
		}
		if !tt.requested {
			continue
		}
		events, err := c.leader().api().Events(c.context(), 0, false)
		if err != nil {
			t.Fatal(err)
		}
		user := events[slices.IndexFunc(events, func(e cluster.Event) bool { return e.Volume == "v" })].By
		if f.By != user {
			t.Errorf("the move was requested by %q, not by %q", user, f.By)
		}
		await(t, testTimeout, func() bool {
			events, _ = c.leader().api().Events(c.context(), 0, false)
			return slices.ContainsFunc(events, func(e cluster.Event) bool { return e.Kind == cluster.EventMove && e.By == user })
		}, func() string { return fmt.Sprintf("no move by %q in %+v", user, events) })
	}
	c.verify(w)
}
