package alerts

import (
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/test/nodetest"
)

// TestClocksDiffer skews the clock of one of three nodes.
func TestClocksDiffer(t *testing.T) {
	nodetest.Run(t, func(t *testing.T) {
		c := nodetest.New(t, nodetest.Options{})
		first, skewed := c.Nodes[0], c.Nodes[2]
		allAnswer := func(s *api.Status) bool {
			unmeasured := func(n api.NodeStatus) bool { return n.ID != s.ID && n.ClockOffset == nil }
			return len(s.Nodes) == 3 && !slices.ContainsFunc(s.Nodes, unmeasured)
		}

		for _, n := range c.Nodes {
			status := c.AwaitStatus(n, allAnswer)
			warnings := strings.Join(status.Warnings(), "\n")
			if strings.Contains(warnings, "clock") || status.Time.IsZero() {
				t.Errorf("node %s: got time %v and warnings %q, want a time and no warning about clocks",
					n.Name, status.Time, warnings)
			}
		}

		const ahead = 30 * time.Second
		skewed.Machine.SetSkew(ahead)
		for _, n := range c.Nodes {
			status := c.AwaitStatus(n, allAnswer)
			warnings := strings.Join(status.Warnings(), "\n")
			if !strings.Contains(warnings, "the clock of node c is ") ||
				!strings.Contains(warnings, " s ahead, compared with most nodes") {
				t.Errorf("node %s warns %q, want a warning that the clock of node c is ahead", n.Name, warnings)
			}

			other := status.Nodes[2]
			if n == first && (*other.ClockOffset-ahead).Abs() > other.ClockUncertainty {
				t.Errorf("node c is %v ahead, +-%v, want %v", *other.ClockOffset, other.ClockUncertainty, ahead)
			}
		}

		results, err := first.API().Doctor(c.Context())
		if err != nil {
			t.Fatal(err)
		}
		at := slices.IndexFunc(results, func(r api.Finding) bool { return r.ID == "alerts" })
		if at < 0 || results[at].Status != api.FindingWarning ||
			!strings.Contains(results[at].Found, "clock of node c") {
			t.Errorf("Doctor: got %+v, want \"alerts\" to warn about the clock of node c", results)
		}
	})
}
