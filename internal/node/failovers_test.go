package node_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster/event"
	"holdfast/test/nodetest"
)

// reported waits until a node has a matching failover report, and returns the newest.
func (c *testCluster) reported(n *nodetest.Node, matches func(f api.Failover) bool) api.Failover {
	c.T.Helper()
	var all []api.Failover
	nodetest.Await(c.T, func() bool {
		all, _ = n.API().Failovers(c.Context(), api.FailoverOptions{Name: "v"})
		return slices.ContainsFunc(all, matches)
	}, func() string { return fmt.Sprintf("the reports are %+v", all) })
	return all[slices.IndexFunc(all, matches)]
}

// TestFailoverReports compares the report of each kind of failover with a client's own measurement.
func TestFailoverReports(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{}).startAll()
		w := c.Workload()
		var f api.Failover
		for _, tt := range []struct {
			cause              string
			planned, requested bool
			do                 func(...*nodetest.Node)
		}{
			{"as requested", true, true, func(leader ...*nodetest.Node) {
				_, err := c.Other(leader[0]).API().MoveVolume(c.Context(), "v", "") // it is forwarded
				c.Must(err)
			}},
			{"node NAME is stopping", true, false, c.MustStop},
			{"the process on node NAME ended", false, false, c.Kill},
		} {
			c.InSync(3)
			time.Sleep(time.Second) // until the client counts as busy
			leader := c.Leader()
			from := time.Now()
			last := f.ID
			tt.do(leader)
			f = c.reported(c.Other(leader), func(f api.Failover) bool {
				return f.From == leader.Name && f.To != f.From && f.ID > last && f.Time.After(from.Add(-5*time.Second))
			})
			c.Busy(w, 50)
			gap := w.Gap(from.Add(-time.Second), time.Now())
			t.Logf("the client saw %v; %+v", gap, f)
			if !leader.Running() {
				c.Start(leader)
			}
			if f.Cause != strings.ReplaceAll(tt.cause, "NAME", leader.Name) || len(f.Clients) != 1 {
				t.Fatalf("want the cause %q and one client: %+v", tt.cause, f)
			}
			// The workload has several connections from one address, and the first reply counts.
			if f.Planned != tt.planned || f.Clients[0].Waited > gap+50*time.Millisecond || (!tt.planned && f.Clients[0].Waited < 100*time.Millisecond) {
				t.Errorf("the client saw %v; %+v", gap, f)
			}
			if !tt.requested {
				continue
			}
			events, err := c.Leader().API().Events(c.Context(), 0, false)
			if err != nil {
				t.Fatal(err)
			}
			user := events[slices.IndexFunc(events, func(e event.Event) bool { return e.Volume == "v" })].By
			if f.By != user {
				t.Errorf("the move was requested by %q, not by %q", user, f.By)
			}
			nodetest.Await(t, func() bool {
				events, _ = c.Leader().API().Events(c.Context(), 0, false)
				return slices.ContainsFunc(events, func(e event.Event) bool { return e.Kind == event.Move && e.By == user })
			}, func() string { return fmt.Sprintf("no move by %q in %+v", user, events) })
		}
		c.Verify(w)
	})
}
