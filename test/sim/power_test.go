package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestMemory runs a volume that acknowledges from memory through kills and power failures, and ends
// every other run with a blackout.
func TestMemory(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](4, 30)
	flushes, lost := 0, 0
	for seed := range seeds {
		faults := memoryFaults()
		faults.Blackout = seed%2 == 0
		kind := []Kind{Fixed, Witnessed, Elastic}[seed%3]
		stats := run(t, Config{Seed: seed, Kind: kind, Faults: faults, Duration: 3 * time.Second}).Stats()
		flushes += stats.Flushes
		lost += stats.Lost
	}

	t.Logf("%d flushes, %d losses", flushes, lost)
	if flushes == 0 || (lost == 0 && seeds > 8) {
		t.Errorf("got %d flushes and %d losses, want some flushes, and in the long tier some losses", flushes, lost)
	}
}
