package alerts

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestMetrics reads a node's metrics after it has taken over and served a client.
func TestMetrics(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		client := c.Mount("4.1", "/data")
		c.AwaitInSync(3)

		former := c.Leader()
		for _, name := range []string{
			`holdfast_takeover_duration_seconds_count{volume="v"}`,
			`holdfast_nfs_operation_duration_seconds_count{operation="READ",protocol="nfs3"}`,
			`holdfast_nfs_operation_duration_seconds_count{operation="READ",protocol="nfs4"}`,
		} {
			if c.MetricValue(former, name) < 0 {
				t.Errorf("%s is missing, want it to begin at zero", name)
			}
		}

		c.MustStop(former)
		c.MustWrite(client, "f", []byte("x"))

		leader := c.Leader()
		for name, atLeast := range map[string]float64{
			`holdfast_nfs_operation_duration_seconds_count{operation="OPEN",protocol="nfs4"}`:  1,
			`holdfast_nfs_operation_duration_seconds_count{operation="WRITE",protocol="nfs4"}`: 1,
			`holdfast_takeover_duration_seconds_count{volume="v"}`:                             1,
			`holdfast_volume_serving{volume="v"}`:                                              1,
			`holdfast_replica_in_sync{replica="` + former.Name + `",volume="v"}`:               0,
		} {
			if got := c.MetricValue(leader, name); got < atLeast {
				t.Errorf("%s is %v, want at least %v", name, got, atLeast)
			}
		}
		if took := c.MetricValue(leader, `holdfast_takeover_duration_seconds_sum{volume="v"}`); took <= 0 || took > 1 {
			t.Errorf("the takeover took %v s, want more than 0 and at most 1", took)
		}
	})
}

// TestMetricsOfWork checks that client bytes are counted once per cluster, and that each replica
// counts its own work.
func TestMetricsOfWork(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.AwaitInSync(3)
		for _, version := range []string{"3", "4.1"} {
			client := c.Mount(version, "/data")
			for name, size := range map[string]int{"small": 1000, "large": 300_000} {
				c.MustWrite(client, name+version, make([]byte, size))
				c.MustRead(client, name+version, make([]byte, size))
			}
		}
		c.AwaitInSync(3)

		const moved = 2 * 301_000
		for _, name := range []string{"holdfast_volume_read_bytes_total", "holdfast_volume_written_bytes_total"} {
			sum := 0.0
			for _, n := range c.Nodes {
				sum += c.MetricValue(n, name+`{volume="v"}`)
			}
			if sum < moved || sum >= 2*moved { // a leader change causes some retries
				t.Errorf("%s is %v on all nodes together, want %d", name, sum, moved)
			}
		}

		for name, atLeast := range map[string]float64{
			"holdfast_log_appended_bytes_total":        moved,
			"holdfast_log_sync_duration_seconds_count": 4,
			"holdfast_apply_duration_seconds_count":    4,
			"holdfast_apply_backlog_entries":           0,
			"holdfast_lease_remaining_seconds":         0,
		} {
			if got := c.MetricValue(c.Leader(), name+`{volume="v"}`); got < atLeast {
				t.Errorf("%s is %v, want at least %v", name, got, atLeast)
			}
		}
	})
}

// TestMetricsAfterRestart checks that an outage is counted even if the new leader never saw the
// previous leader.
func TestMetricsAfterRestart(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.AwaitInSync(3)

		c.MustStop(c.Nodes...)
		c.Start(c.Nodes...)
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
		if got := c.MetricValue(c.Leader(), `holdfast_takeover_duration_seconds_count{volume="v"}`); got < 1 {
			t.Errorf("got %v takeovers, want at least 1", got)
		}
	})
}

// TestOutageIsReported checks that an outage is recorded afterward, because nothing can be recorded
// without a majority.
func TestOutageIsReported(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		c.AwaitInSync(3)
		leader := c.Leader()
		others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *nodetest.Node) bool { return n == leader })

		c.MustStop(others[0])
		c.MustWrite(c.Mount("4.1", "/data"), "f", []byte("x"))
		c.MustStop(others[1])
		c.AwaitLogged(leader, "this node no longer serves the volume")
		if got := c.MetricValue(leader, `holdfast_lease_lapses_total{volume="v"}`); got < 1 {
			t.Errorf("the lease ran out %v times, want at least 1", got)
		}

		time.Sleep(6 * time.Second) // the outage
		c.Start(others[0])          // this node is missing the file and cannot be elected
		c.AwaitEvent("which had no leader for at least")
		report := c.AwaitFailover(leader, func(api.Failover) bool { return true })
		sameLeader := report.From == leader.Name && report.To == leader.Name
		if !sameLeader || report.Outage < 6*time.Second || report.AtLeast {
			t.Errorf("got %+v, want an exactly known outage of 6s or more, from and to node %s", report, leader.Name)
		}
	})
}

// TestMetricsPortTaken checks that the node runs, that doctor reports the problem, and that the
// node binds the port once it is free.
func TestMetricsPortTaken(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.NewWithVolume(t, nodetest.Options{})
		n := c.Nodes[0]
		c.MustStop(n)
		free := c.Occupy(n, n.MetricsAddr())
		c.Start(n)
		c.AwaitInSync(3)

		if results, err := n.API().Doctor(c.Context()); !strings.Contains(fmt.Sprint(results), "There are no metrics") {
			t.Errorf("Doctor: got %v, %v, want \"There are no metrics\"", results, err)
		}

		free()
		c.Dial(n.MetricsAddr())
	})
}
