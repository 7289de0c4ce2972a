//go:build faults

package lab

import (
	"context"
	"testing"
	"time"

	"holdfast/client/api"
	"holdfast/internal/cluster"
)

// TestTwoPlusWitness loses each of two data nodes and a witness in turn under client load, allowing
// only enough time in between to catch up.
func TestTwoPlusWitness(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startClusterOf(t, l, ClusterOptions{Roles: TwoPlusWitness()}, 1)
	loads := startLoads(t, c, guests, "4.2")
	for _, how := range []Loss{LossKill, LossLink} {
		for _, name := range []string{"a", "b", "c", "a", "c", "b", "a"} { // every node follows every other node
			leader := runFreely(t, c, loads)
			lost := c.Node(name)
			start := time.Now()
			heal, err := c.Lose(t.Context(), lost, how)
			if err != nil {
				t.Fatal(err)
			}
			gap := awaitProgress(t, loads, start, string(how)+" of node "+name)
			awaitCopies(t, c, lost.Role == cluster.RoleData)
			gap = max(gap, awaitProgress(t, loads, start, "the loss of a copy"))
			if err := heal(); err != nil {
				t.Fatal(err)
			}
			healed := time.Now()
			awaitHealthy(t, c)
			caughtUp := time.Since(healed)
			awaitCopies(t, c, false)
			t.Logf("%s of node %s (%s, led: %v): longest gap %v; in sync %v after it was back", how, name, lost.Role, lost == leader, gap, round(caughtUp))
		}
	}
	stopLoads(t, c, guests, loads, "4.2")
	checkEqual(t, c)
}

// awaitCopies waits until the status reports the expected state (whether the latest data is on only
// one node) and its consequences.
func awaitCopies(t *testing.T, c *Cluster, one bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()
	_, err := c.AwaitStatus(ctx, "the number of copies", func(v *api.VolumeStatus) bool {
		return v.OneCopy == one && (!one || v.Safety == api.SafetyNone)
	})
	if err != nil {
		t.Error(err)
	}
}
