package sim

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestBetweenWorkingAndDead makes disks hang or slow down and processes pause repeatedly, mostly on
// the leader, along with a few other faults.
func TestBetweenWorkingAndDead(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](2, 24)
	for seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			faults := Faults{Interval: 2 * time.Second, AtLeader: 0.7, RetainBytes: 16 << 10, Drift: 1}
			faults.Weights[faultHang] = 6
			faults.Weights[faultCrawl] = 3
			faults.Weights[faultFlutter] = 4
			faults.Weights[faultKill] = 1
			faults.Weights[faultTransfer] = 1
			faults.Weights[faultIsolate] = 1
			faults.Weights[faultHeal] = 3

			kind := []Kind{Fixed, Witnessed, Fixed}[seed%3]
			nodes := []int{3, 0, 5, 3, 0, 2}[seed%6]
			run(t, Config{Seed: seed, Faults: &faults, Duration: 20 * time.Second, Kind: kind, Nodes: nodes})
		})
	}
}
