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
	seeds := tier.Size[uint64](2, 24)
	for seed := range seeds {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			t.Parallel()
			f := Faults{Interval: 2 * time.Second, AtLeader: 0.7, RetainBytes: 16 << 10, Drift: 1}
			f.Weights[faultHang], f.Weights[faultCrawl], f.Weights[faultFlutter] = 6, 3, 4
			f.Weights[faultKill], f.Weights[faultTransfer], f.Weights[faultIsolate], f.Weights[faultHeal] = 1, 1, 1, 3
			run(t, Config{Seed: seed, Faults: &f, Duration: 20 * time.Second, Kind: []Kind{Fixed, Witnessed, Fixed}[seed%3], Nodes: []int{3, 0, 5, 3, 0, 2}[seed%6]})
		})
	}
}
