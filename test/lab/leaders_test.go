//go:build faults || kernels

package lab

import (
	"testing"
	"time"
)

// TestFailover loses ten leaders in a row under load from two clients, and then compares the
// replicas.
func TestFailover(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 2)
	loads := startLoads(t, c, guests, "4.2")

	hows := []Loss{LossKill, LossStop, LossLink}
	for i := range rounds(10) {
		how := hows[i%len(hows)]
		gap := loseLeader(t, c, loads, how)
		t.Logf("loss %d, %s: longest gap %v", i+1, how, gap.Round(time.Millisecond))
	}

	stopLoads(t, c, guests, loads, "4.2")
	checkEqual(t, c)
}

// TestOutage checks that each way to lose a leader is reported.
func TestOutage(t *testing.T) {
	t.Parallel()
	l := ForTest(t)
	c, guests := startCluster(t, l, 1)
	load := startProbe(t, guests[0], c.Export())

	for _, how := range []Loss{LossKill, LossStop, LossLink, LossTransfer} {
		began := time.Now()
		gap := loseLeader(t, c, []*Load{load}, how)
		checkReport(t, c.Nodes[0], clusterVolume, began, gap)
	}
	stopProbe(t, load)
}
