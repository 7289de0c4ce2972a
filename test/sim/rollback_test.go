package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestSetBack rolls nodes back to an earlier state while other nodes fail and return.
func TestSetBack(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: 250 * time.Millisecond, RetainBytes: 16 << 10, Rollback: 0.5}
	faults.Weights[faultKill] = 3
	faults.Weights[faultIsolate] = 1
	faults.Weights[faultHeal] = 2

	seeds := tier.Size[uint64](2, 30)
	want := tier.Size(1, 10)
	count := 0
	for seed := uint64(0); seed < seeds || (count < want && seed < 30); seed++ {
		count += run(t, Config{Seed: seed, Kind: Fixed, Faults: &faults}).Stats().Faults[faultRollback]
	}

	if count < want {
		t.Errorf("%d nodes were set back, want %d at least", count, want)
	}
}
