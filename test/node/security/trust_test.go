package security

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
		c := nodetest.New(t, nodetest.Options{})
		skewed := c.Nodes[2]
		c.AwaitStatus(skewed, func(s *api.Status) bool { return len(s.Nodes) == 3 })
		c.MustStop(skewed)
		skewed.Machine.SetSkew(100 * 24 * time.Hour)
		c.Start(skewed)

		own := c.AwaitStatus(skewed, func(s *api.Status) bool {
			return len(s.Nodes) == 3 && s.Nodes[0].State == api.NodeExpired && s.Nodes[1].State == api.NodeExpired
		})
		warnings := own.Warnings()
		blamesClock := len(warnings) > 0 && strings.Contains(warnings[0], "this node's clock is probably wrong")
		if !blamesClock || own.Verdict.Severity == api.SeverityRemoved {
			t.Errorf("node c says %q, %q, want its clock blamed first, and no removal", warnings, own.Verdict)
		}

		other := c.AwaitStatus(c.Nodes[0], func(s *api.Status) bool {
			return s.Nodes[2].State == api.NodeRefuses && s.Nodes[1].State == api.NodeAnswers
		})
		text := strings.Join(other.Warnings(), "\n")
		explains := strings.Contains(text, "node c rejects this node's certificate") &&
			strings.Contains(text, "compare the two clocks")
		misleads := strings.Contains(text, "node c is not responding at") ||
			other.Verdict.Severity == api.SeverityRemoved
		if !explains || misleads {
			t.Errorf("node a says %q, %q, want the rejection and the clocks, and neither silence nor a removal",
				text, other.Verdict)
		}

		// Correct the clock.
		skewed.Machine.SetSkew(0)
		for _, n := range c.Nodes {
			c.AwaitStatus(n, func(s *api.Status) bool {
				return !slices.ContainsFunc(s.Nodes, func(n api.NodeStatus) bool {
					return n.ID != s.ID && n.State != api.NodeAnswers
				})
			})
		}
	})
}
