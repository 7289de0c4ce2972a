package node

import (
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/doctor"
)

// skewed returns a three-node cluster and a function that sets one node's clock ahead of the
// others.
func skewed(t *testing.T) (c *testCluster, set func(n *testNode, ahead time.Duration)) {
	var name atomic.Pointer[string]
	var ahead atomic.Int64
	tuned := testTuning
	tuned.now = func(data string) time.Time {
		if one := name.Load(); one != nil && *one == filepath.Base(data) {
			return time.Now().Add(time.Duration(ahead.Load()))
		}
		return time.Now()
	}
	return newCluster(t, clusterOptions{tuning: tuned}), func(n *testNode, d time.Duration) {
		ahead.Store(int64(d))
		name.Store(&n.name)
	}
}

// awaitStatus polls a node until its status satisfies ok.
func (c *testCluster) awaitStatus(n *testNode, ok func(s *api.Status) bool) api.Status {
	c.t.Helper()
	var s api.Status
	var err error
	await(c.t, testTimeout, func() bool {
		s, err = n.api().Status(c.context(), false)
		return err == nil && ok(&s)
	}, func() string { return strings.Join(s.Warnings, "\n") })
	return s
}

// TestClocksDiffer skews the clock of one of three nodes.
func TestClocksDiffer(t *testing.T) {
	c, set := skewed(t)
	a, odd := c.nodes[0], c.nodes[2]
	allAnswer := func(s *api.Status) bool {
		return len(s.Nodes) == 3 && !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.ID != s.ID && n.ClockOffset == nil })
	}
	for _, n := range c.nodes {
		if s := c.awaitStatus(n, allAnswer); strings.Contains(strings.Join(s.Warnings, "\n"), "clock") || s.Time.IsZero() {
			t.Errorf("node %s: %v %q", n.name, s.Time, s.Warnings)
		}
	}
	const ahead = 30 * time.Second
	set(odd, ahead)
	for _, n := range c.nodes {
		s := c.awaitStatus(n, allAnswer)
		if text := strings.Join(s.Warnings, "\n"); !strings.Contains(text, "the clock of node c is ") || !strings.Contains(text, " s ahead, compared with most nodes") {
			t.Errorf("node %s: %q", n.name, s.Warnings)
		}
		if other := s.Nodes[2]; n == a && (*other.ClockOffset-ahead).Abs() > other.ClockUncertainty {
			t.Errorf("c is %v ahead, +-%v", *other.ClockOffset, other.ClockUncertainty)
		}
	}
	results, err := a.api().Doctor(c.context())
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(results, func(r doctor.Result) bool { return r.ID == "clock" })
	if at < 0 || results[at].Status != doctor.Warning || !strings.Contains(results[at].Found, "The clock of c is ") || strings.Contains(results[at].Found, "The clock of b is ") {
		t.Errorf("doctor: %+v", results[at])
	}
}
