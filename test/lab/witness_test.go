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
	lab := ForTest(t)
	servers, guests := startClusterOf(t, lab, ClusterOptions{Roles: TwoPlusWitness()}, 1)
	loads := startLoads(t, servers, guests, "4.2")

	for _, how := range []Loss{LossKill, LossLink} {
		for _, name := range []string{"a", "b", "c", "a", "c", "b", "a"} { // every node follows every other node
			leader := runFreely(t, servers, loads)
			lost := servers.Node(name)
			start := time.Now()
			heal, err := servers.Lose(t.Context(), lost, how)
			if err != nil {
				t.Fatal(err)
			}
			gap := awaitProgress(t, loads, start, string(how)+" of node "+name)
			awaitCopies(t, servers, lost.Role == cluster.RoleData)
			gap = max(gap, awaitProgress(t, loads, start, "the loss of a copy"))

			if err := heal(); err != nil {
				t.Fatal(err)
			}
			healed := time.Now()
			awaitHealthy(t, servers)
			caughtUp := time.Since(healed)
			awaitCopies(t, servers, false /* oneCopy */)
			t.Logf("%s of node %s (%s, led: %v): longest gap %v; in sync %v after it was back",
				how, name, lost.Role, lost == leader, gap, round(caughtUp))
		}
	}

	stopLoads(t, servers, guests, loads, "4.2")
	checkEqual(t, servers)
}

// awaitCopies waits until the status reports the expected state (whether the latest data is on only
// one node) and its consequences.
func awaitCopies(t *testing.T, servers *Cluster, oneCopy bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), longWait)
	defer cancel()

	_, err := servers.AwaitStatus(ctx, "the number of copies", func(v *api.VolumeStatus) bool {
		if oneCopy {
			return v.OneCopy && v.Safety == api.SafetyNone
		}
		return !v.OneCopy
	})
	if err != nil {
		t.Error(err)
	}
}
