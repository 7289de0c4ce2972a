package sim

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestEndure loses one node after another in a cluster of three nodes, or of two and a witness,
// each as soon as the cluster is healthy again.
func TestEndure(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](1, 6)
	rounds := tier.Size(6, 12)
	faults := Faults{Interval: 100 * time.Millisecond, RetainBytes: 16 << 10}
	faults.Weights[faultKill] = 1
	faults.Weights[faultIsolate] = 1
	faults.Weights[faultHeal] = 2

	for _, kind := range []Kind{Fixed, Witnessed} {
		for seed := range seeds {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				cfg := Config{Seed: seed, Kind: kind, Nodes: 3, Endure: rounds, Duration: time.Second, Faults: &faults}
				if got := run(t, cfg).Stats().Endured; got != rounds {
					t.Errorf("the cluster endured %d losses, want %d", got, rounds)
				}
			})
		}
	}
}
