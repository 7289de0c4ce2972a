package failover

import (
	"slices"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestLeaderStalls hangs the leader's disk on one read, and on all writes of an entry. Another node
// takes over and reports why. The hung node still reports its status, releases its role and stops.
func TestLeaderStalls(t *testing.T) {
	for _, tc := range []struct {
		name          string
		reads, writes bool
		inSecondStage bool
		why           string
	}{
		{name: "one read, while others are answered", reads: true, why: "a request has waited for"},
		{name: "all that changes", writes: true},
		{name: "the writes that follow execution", writes: true, inSecondStage: true},
	} {
		nodetest.Subtest(t, tc.name, func(t *testing.T) {
			c, hanging := nodetest.NewClusterOnHangingDisks(t, nil)
			content := []byte(nodetest.RandomText(t, 300<<10))
			client := c.Mount("4", "/data")
			c.MustWrite(client, "big", content)
			workload := c.Workload()
			c.AwaitOps(workload, 100)

			bad := c.Leader()
			hanging.InSecondStage.Store(tc.inSecondStage)
			release := hanging.Hang(bad, tc.reads, tc.writes)
			defer release()
			from := time.Now()
			c.MustRead(client, "big", content)
			c.MustWrite(client, "new", content)
			waited := time.Since(from)

			t.Logf("a client waited %v", waited)
			if waited > 4*time.Second {
				t.Errorf("a client waited %v, want at most 4s", waited)
			}
			if now := c.Leader(); now == bad {
				t.Errorf("node %s still leads with a hung disk, want another leader", bad.Name)
			}
			if _, _, err := c.View(bad); err != nil {
				t.Errorf("the status of the hung node: %v", err)
			}

			// The stall is part of the outage, although the node kept sending heartbeats.
			c.AwaitFailover(c.Leader(), func(f api.Failover) bool {
				includesStall := tc.reads || f.Outage > 150*time.Millisecond
				return f.From == bad.Name && !f.Planned && includesStall
			})
			if tc.why != "" {
				c.AwaitEvent(tc.why)
			}
			c.AwaitOps(workload, 100)

			// Resources held open by a hung disk must not keep a node from releasing the address.
			stopped := make(chan error, 1)
			bad.Terminate()
			go func() { stopped <- c.AwaitExit(bad) }()
			c.AwaitOps(workload, 100)
			release()
			if err := <-stopped; err != nil {
				t.Errorf("node %s: %v", bad.Name, err)
			}

			c.Start(bad)
			c.Verify(workload)
			c.ExpectEqualReplicas()
		})
	}
}

// TestPausedNodeIsAvoided checks that the leader learns of a follower's pauses, and forgets them.
func TestPausedNodeIsAvoided(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		paused := c.Other(c.Leader())
		starvedNodes := func() (names []string) {
			_, volume, err := c.View(c.Leader())
			c.Must(err)
			for _, replica := range volume.Replicas {
				if slices.ContainsFunc(replica.Reasons, func(r api.Reason) bool { return r.Code == "starved" }) {
					names = append(names, replica.Node)
				}
			}
			return names
		}

		for range 3 {
			paused.Pause(time.Second)
			time.Sleep(2 * time.Second)
		}
		if got := starvedNodes(); !slices.Equal(got, []string{paused.Name}) {
			t.Errorf("after three pauses, the nodes %v are starved, want only %s", got, paused.Name)
		}

		time.Sleep(25 * time.Second)
		if got := starvedNodes(); len(got) > 0 {
			t.Errorf("long after the pauses, the nodes %v are starved, want none", got)
		}
	})
}
