package node

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"holdfast/internal/admin/api"
)

// TestMetrics reads a node's metrics after it has taken over and served a client.
func TestMetrics(t *testing.T) {
	checkGoroutines(t)
	c := newCluster(t, clusterOptions{}).startAll()
	cl := c.mount("4.1", "/data")
	c.inSync(3)
	former := c.leader()
	for _, name := range []string{
		`holdfast_takeover_duration_seconds_count{volume="v"}`,
		`holdfast_nfs_operation_duration_seconds_count{operation="READ",protocol="nfs3"}`,
		`holdfast_nfs_operation_duration_seconds_count{operation="READ",protocol="nfs4"}`,
	} {
		if metricValue(t, former, name) < 0 {
			t.Errorf("%s does not begin at zero", name)
		}
	}
	c.mustStop(former)
	c.mustWrite(cl, "f", []byte("x"))
	leader := c.leader()
	for name, atLeast := range map[string]float64{
		`holdfast_nfs_operation_duration_seconds_count{operation="OPEN",protocol="nfs4"}`:  1,
		`holdfast_nfs_operation_duration_seconds_count{operation="WRITE",protocol="nfs4"}`: 1,
		`holdfast_takeover_duration_seconds_count{volume="v"}`:                             1,
		`holdfast_volume_serving{volume="v"}`:                                              1,
		`holdfast_replica_in_sync{replica="` + former.name + `",volume="v"}`:               0,
	} {
		if got := metricValue(t, leader, name); got < atLeast {
			t.Errorf("%s is %v", name, got)
		}
	}
	if took := metricValue(t, leader, `holdfast_takeover_duration_seconds_sum{volume="v"}`); took <= 0 || took > testTimeout.Seconds() {
		t.Errorf("the takeover took %v s", took)
	}
}

// TestMetricsOfWork checks that client bytes are counted once per cluster, and that each replica
// counts its own work.
func TestMetricsOfWork(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	c.inSync(3)
	for _, version := range []string{"3", "4.1"} {
		cl := c.mount(version, "/data")
		for name, size := range map[string]int{"small": 1000, "large": 300_000} {
			c.mustWrite(cl, name+version, make([]byte, size))
			c.mustRead(cl, name+version, make([]byte, size))
		}
	}
	c.inSync(3)
	const moved = 2 * 301_000
	for _, name := range []string{"holdfast_volume_read_bytes_total", "holdfast_volume_written_bytes_total"} {
		sum := 0.0
		for _, n := range c.nodes {
			sum += metricValue(t, n, name+`{volume="v"}`)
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
		if got := metricValue(t, c.leader(), name+`{volume="v"}`); got < atLeast {
			t.Errorf("%s is %v", name, got)
		}
	}
}

// TestMetricsAfterRestart checks that an outage is counted even if the new leader never saw the
// previous leader.
func TestMetricsAfterRestart(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	c.inSync(3)
	for _, n := range c.nodes {
		c.mustStop(n)
	}
	for _, n := range c.nodes {
		c.start(n)
	}
	c.mustWrite(c.mount("4.1", "/data"), "f", []byte("x"))
	if got := metricValue(t, c.leader(), `holdfast_takeover_duration_seconds_count{volume="v"}`); got < 1 {
		t.Errorf("%v takeovers", got)
	}
}

// TestOutageIsReported checks that an outage is recorded afterward, because nothing can be recorded
// without a majority.
func TestOutageIsReported(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	c.inSync(3)
	leader := c.leader()
	others := slices.DeleteFunc(slices.Clone(c.nodes), func(n *testNode) bool { return n == leader })
	c.mustStop(others[0])
	c.mustWrite(c.mount("4.1", "/data"), "f", []byte("x"))
	c.mustStop(others[1])
	c.logged(leader, "this node no longer serves the volume")
	if got := metricValue(t, leader, `holdfast_lease_lapses_total{volume="v"}`); got < 1 {
		t.Errorf("the lease ran out %v times", got)
	}
	time.Sleep(6 * time.Second) // the outage
	c.start(others[0])          // this node is missing the file and cannot be elected
	c.event("which had no leader for at least")
	if f := c.reported(leader, func(api.Failover) bool { return true }); f.From != leader.name || f.To != leader.name || f.Outage < 6*time.Second || f.AtLeast {
		t.Errorf("%+v", f)
	}
}

// TestMetricsPortTaken checks that the node runs, that doctor reports the problem, and that the
// node binds the port once it is free.
func TestMetricsPortTaken(t *testing.T) {
	c := newCluster(t, clusterOptions{}).startAll()
	n := c.nodes[0]
	c.mustStop(n)
	other, err := net.Listen("tcp", n.metrics())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	c.start(n)
	c.inSync(3)
	if results, err := n.api().Doctor(c.context()); !strings.Contains(fmt.Sprint(results), "There are no metrics") {
		t.Errorf("the doctor says %v, %v", results, err)
	}
	other.Close()
	for end := time.Now().Add(testTimeout); ; time.Sleep(20 * time.Millisecond) {
		if conn, err := net.Dial("tcp", n.metrics()); err == nil {
			conn.Close()
			return
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

// metricValue scrapes one of a node's metrics. It returns -1 if the metric is missing.
func metricValue(t *testing.T, n *testNode, name string) float64 {
	t.Helper()
	resp, err := http.Get("http://" + n.metrics() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\S+)$`).FindSubmatch(text)
	if m == nil {
		return -1
	}
	v, err := strconv.ParseFloat(string(m[1]), 64)
	if err != nil {
		t.Fatal(err)
	}
	return v
}
