package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestMemory runs a volume that acknowledges from memory through kills and power failures, and ends
// every other run with a blackout.
func TestMemory(t *testing.T) {
	last := tier.Size[uint64](4, 30)
	flushes, lost := 0, 0
	for seed := range last {
		f := memoryFaults()
		f.Blackout = seed%2 == 0
		st := run(t, Config{Seed: seed, Kind: []Kind{Fixed, Witnessed, Elastic}[seed%3], Faults: f, Duration: 3 * time.Second}).Stats()
		flushes = flushes + st.Flushes
		lost = lost + st.Lost
	}
	t.Logf("%d flushes, %d losses", flushes, lost)
	if flushes == 0 || (lost == 0 && last > 8) {
		t.Error("the runs did not reach their subject")
	}
}
