package sim

import (
	"testing"
	"time"
)

// TestSetBack rolls nodes back to an earlier state while other nodes fail and return.
func TestSetBack(t *testing.T) {
	f := Faults{Interval: 250 * time.Millisecond, RetainBytes: 16 << 10, Rollback: 0.5}
	f.Weights[faultKill], f.Weights[faultIsolate], f.Weights[faultHeal] = 3, 1, 2
	last, want := uint64(30), 10
	if testing.Short() {
		last, want = 9, 2
	}
	count := 0
	for seed := range last {
		count += run(t, Config{Seed: seed, Kind: Fixed, Faults: &f}).Stats().Faults[faultRollback]
	}
	if count < want {
		t.Errorf("%d nodes were set back, want %d at least", count, want)
	}
}
