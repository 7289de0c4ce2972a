package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestReboots reboots client machines constantly while nodes fail and leadership moves. A client's
// state is released as soon as the client is back.
func TestReboots(t *testing.T) {
	f := Faults{Interval: 60 * time.Millisecond, RetainBytes: 16 << 10}
	f.Weights[faultReboot], f.Weights[faultKill], f.Weights[faultTransfer], f.Weights[faultClientDrop], f.Weights[faultHeal] = 6, 1, 1, 2, 1
	reboots, runs := 0, tier.Size(2, 10)
	for seed := range uint64(runs) {
		reboots += run(t, Config{Seed: seed, Faults: &f}).Stats().Faults[faultReboot]
	}
	if reboots < 10*runs {
		t.Errorf("%d reboots in %d runs", reboots, runs)
	}
	t.Logf("%d reboots", reboots)
}
