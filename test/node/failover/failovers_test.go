package failover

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

// TestFailoverReports compares the report of each kind of failover with a client's own measurement.
func TestFailoverReports(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		workload := c.Workload()

		var report api.Failover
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
			c.AwaitInSync(3)
			time.Sleep(time.Second) // until the client counts as busy
			leader := c.Leader()
			from := time.Now()
			last := report.ID

			tt.do(leader)
			report = c.AwaitFailover(c.Other(leader), func(f api.Failover) bool {
				isNew := f.ID > last && f.Time.After(from.Add(-5*time.Second))
				return isNew && f.From == leader.Name && f.To != f.From
			})

			c.AwaitOps(workload, 50)
			gap := workload.Gap(from.Add(-time.Second), time.Now())
			t.Logf("the client saw %v; %+v", gap, report)
			if !leader.Running() {
				c.Start(leader)
			}

			if report.Cause != strings.ReplaceAll(tt.cause, "NAME", leader.Name) || len(report.Clients) != 1 {
				t.Fatalf("want the cause %q and one client: %+v", tt.cause, report)
			}

			// The workload has several connections from one address, and the first reply counts.
			waited := report.Clients[0].Waited
			tooLong := waited > gap+50*time.Millisecond
			tooShort := !tt.planned && waited < 100*time.Millisecond
			if report.Planned != tt.planned || tooLong || tooShort {
				t.Errorf(
					"got %+v, want Planned = %t and a wait of at most the client's %v (at least 100ms if unplanned)",
					report, tt.planned, gap)
			}
			if !tt.requested {
				continue
			}

			events, err := c.Leader().API().Events(c.Context(), 0, false)
			if err != nil {
				t.Fatal(err)
			}
			firstOfVolume := slices.IndexFunc(events, func(e event.Event) bool { return e.Volume == "v" })
			user := events[firstOfVolume].By
			if report.By != user {
				t.Errorf("the report attributes the move to %q, want %q", report.By, user)
			}
			nodetest.Await(t, func() bool {
				events, _ = c.Leader().API().Events(c.Context(), 0, false)
				return slices.ContainsFunc(events, func(e event.Event) bool {
					return e.Kind == event.Move && e.By == user
				})
			}, func() string { return fmt.Sprintf("no move by %q in %+v", user, events) })
		}

		c.Verify(workload)
	})
}

// TestReportAfterLostMajority cuts the power of the leader and a second node, and boots one of them
// later. A booting machine refuses connections, which must not turn the power cut into a crash.
func TestReportAfterLostMajority(t *testing.T) {
	for name, bootsLeader := range map[string]bool{"the leader boots": true, "the follower boots": false} {
		nodetest.Subtest(t, name, func(t *testing.T) {
			c := nodetest.NewWithVolume(t, nodetest.Options{})
			c.AwaitInSync(3)

			// Until the first leader is recorded, its successor could be taken for the first.
			nodetest.Await(t, func() bool {
				state, err := c.Leader().API().State(c.Context())
				return err == nil && state.Volumes[0].LastLeader != 0
			}, func() string { return "the volume's first leader is not recorded" })

			leader := c.Leader()
			booted := c.Other(leader)
			c.PowerOff(leader, booted)
			if bootsLeader {
				booted = leader
			}

			// In virtual time, the machine is off for 30 s, and then boots for 10 s.
			time.Sleep(30 * time.Second)
			booted.Machine.Start()
			time.Sleep(10 * time.Second)
			c.Start(booted)

			report := c.AwaitFailover(booted, func(f api.Failover) bool { return f.Outage > 30*time.Second })
			want := "node " + leader.Name + " stopped responding, and no node could take over for "
			if !strings.HasPrefix(report.Cause, want) {
				t.Errorf("got %+v, want a cause that starts with %q", report, want)
			}
		})
	}
}
