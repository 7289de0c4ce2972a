package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestReboots reboots client machines constantly while nodes fail and leadership moves. A client's
// state is released as soon as the client is back.
func TestReboots(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: 60 * time.Millisecond, RetainBytes: 16 << 10}
	faults.Weights[faultReboot] = 6
	faults.Weights[faultKill] = 1
	faults.Weights[faultTransfer] = 1
	faults.Weights[faultClientDrop] = 2
	faults.Weights[faultHeal] = 1

	reboots := 0
	runs := tier.Size(2, 10)
	for seed := range uint64(runs) {
		reboots += run(t, Config{Seed: seed, Faults: &faults}).Stats().Faults[faultReboot]
	}

	if reboots < 10*runs {
		t.Errorf("got %d reboots in %d runs, want at least %d", reboots, runs, 10*runs)
	}
	t.Logf("%d reboots", reboots)
}
