package node_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestClockMonthsAhead starts one of three nodes with a clock so far ahead that all certificates
// have expired.
func TestClockMonthsAhead(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := newCluster(t, nodetest.Options{})
		odd := c.Nodes[2]
		c.awaitStatus(odd, func(s *api.Status) bool { return len(s.Nodes) == 3 })
		c.MustStop(odd)
		odd.Machine.SetSkew(100 * 24 * time.Hour)
		c.Start(odd)
		s := c.awaitStatus(odd, func(s *api.Status) bool {
			return len(s.Nodes) == 3 && s.Nodes[0].State == api.NodeExpired && s.Nodes[1].State == api.NodeExpired
		})
		if len(s.Warnings()) == 0 || !strings.Contains(s.Warnings()[0], "this node's clock is probably wrong") || s.Verdict.Severity == api.SeverityRemoved {
			t.Errorf("node c says %q, %q", s.Warnings(), s.Verdict)
		}
		s = c.awaitStatus(c.Nodes[0], func(s *api.Status) bool {
			return s.Nodes[2].State == api.NodeRefuses && s.Nodes[1].State == api.NodeAnswers
		})
		if text := strings.Join(s.Warnings(), "\n"); !strings.Contains(text, "node c rejects this node's certificate") || !strings.Contains(text, "compare the two clocks") || strings.Contains(text, "node c is not responding at") || s.Verdict.Severity == api.SeverityRemoved {
			t.Errorf("node a says %q, %q", s.Warnings(), s.Verdict)
		}
		// Correct the clock.
		odd.Machine.SetSkew(0)
		for _, n := range c.Nodes {
			c.awaitStatus(n, func(s *api.Status) bool {
				return !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool { return n.ID != s.ID && n.State != api.NodeAnswers })
			})
		}
	})
}
