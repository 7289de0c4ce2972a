package node

import (
	"io"
	"net/http"
	"regexp"
	"strconv"
	"testing"
)

// TestMetrics reads a node's figures after it has taken over and answered a client.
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
		if figure(t, former, name) < 0 {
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
		if got := figure(t, leader, name); got < atLeast {
			t.Errorf("%s is %v", name, got)
		}
	}
	if took := figure(t, leader, `holdfast_takeover_duration_seconds_sum{volume="v"}`); took <= 0 || took > testTimeout.Seconds() {
		t.Errorf("the takeover took %v s", took)
	}
}

// TestMetricsAfterRestart: an outage counts also if the next leader has never seen the last.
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
	if got := figure(t, c.leader(), `holdfast_takeover_duration_seconds_count{volume="v"}`); got < 1 {
		t.Errorf("%v takeovers", got)
	}
}

// figure scrapes one of a node's figures; -1 if it is not there.
func figure(t *testing.T, n *testNode, name string) float64 {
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
