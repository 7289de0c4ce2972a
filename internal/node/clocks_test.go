package node_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// awaitStatus polls a node until its status satisfies ok.
func (c *testCluster) awaitStatus(n *nodetest.Node, ok func(s *api.Status) bool) api.Status {
	c.T.Helper()
	var s api.Status
	var err error
	nodetest.Await(c.T, func() bool {
		s, err = n.API().Status(c.Context(), false)
		return err == nil && ok(&s)
	}, func() string { return strings.Join(s.Warnings(), "\n") })
	return s
}

// TestClocksDiffer skews the clock of one of three nodes.
func TestClocksDiffer(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{})
		a, odd := c.Nodes[0], c.Nodes[2]
		allAnswer := func(s *api.Status) bool {
			return len(s.Nodes) == 3 && !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.ID != s.ID && n.ClockOffset == nil })
		}
		for _, n := range c.Nodes {
			if s := c.awaitStatus(n, allAnswer); strings.Contains(strings.Join(s.Warnings(), "\n"), "clock") || s.Time.IsZero() {
				t.Errorf("node %s: %v %q", n.Name, s.Time, s.Warnings())
			}
		}
		const ahead = 30 * time.Second
		odd.Machine.SetSkew(ahead)
		for _, n := range c.Nodes {
			s := c.awaitStatus(n, allAnswer)
			if text := strings.Join(s.Warnings(), "\n"); !strings.Contains(text, "the clock of node c is ") || !strings.Contains(text, " s ahead, compared with most nodes") {
				t.Errorf("node %s: %q", n.Name, s.Warnings())
			}
			if other := s.Nodes[2]; n == a && (*other.ClockOffset-ahead).Abs() > other.ClockUncertainty {
				t.Errorf("c is %v ahead, +-%v", *other.ClockOffset, other.ClockUncertainty)
			}
		}
		results, err := a.API().Doctor(c.Context())
		if err != nil {
			t.Fatal(err)
		}
		at := slices.IndexFunc(results, func(r api.Finding) bool { return r.ID == "alerts" })
		if at < 0 || results[at].Status != api.FindingWarning || !strings.Contains(results[at].Found, "clock of node c") {
			t.Errorf("doctor: %+v", results[at])
		}
	})
}
