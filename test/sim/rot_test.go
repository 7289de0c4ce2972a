package sim

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestRot corrupts metadata. A check must identify exactly the corrupt replicas, and
// the cluster must be healthy once they are rebuilt.
func TestRot(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](1, 4)
	faults := Faults{Interval: 150 * time.Millisecond, RetainBytes: 16 << 10}
	faults.Weights[faultMetaRot] = 8
	faults.Weights[faultKill] = 2
	faults.Weights[faultIsolate] = 2
	faults.Weights[faultHeal] = 4
	faults.Weights[faultTransfer] = 2

	var sum Stats
	for _, kind := range []Kind{Fixed, Elastic} {
		for seed := range seeds {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				stats := run(t, Config{Seed: seed, Kind: kind, Nodes: 3, Faults: &faults}).Stats()
				sum.Checks += stats.Checks
				sum.Void += stats.Void
				sum.Unreadable += stats.Unreadable
				sum.Aside += stats.Aside
				sum.Faults[faultMetaRot] += stats.Faults[faultMetaRot]
			})
		}
	}

	t.Logf("%d checks, %d runs in which it spread; %d leaders stepped aside, %d calls could not be answered",
		sum.Checks, sum.Void, sum.Aside, sum.Unreadable)
	if sum.Checks == 0 || sum.Faults[faultMetaRot] == 0 {
		t.Errorf("got %d checks and %d corruptions, want some of each", sum.Checks, sum.Faults[faultMetaRot])
	}
	if seeds > 2 && (sum.Aside == 0 || sum.Void > 2) {
		t.Errorf("%d leaders stepped aside and %d runs were void, want at least 1 and at most 2", sum.Aside, sum.Void)
	}
}
