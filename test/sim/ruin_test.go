package sim

import (
	"fmt"
	"testing"

	"holdfast/test/tier"
)

// TestRuin removes the disks of most members in each kind of cluster.
func TestRuin(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](2, 8)
	damaged := 0
	for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
		ruined, operations := 0, 0
		for seed := range seeds {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				stats := run(t, Config{Seed: seed, Kind: kind, Ruin: true}).Stats()
				ruined += stats.Faults[faultRuin]
				operations += stats.Operations
				damaged += stats.Faults[faultRot]
			})
		}

		// Some runs end before the ruin, during a membership change.
		if ruined < int(seeds)/2 || operations == 0 {
			t.Errorf(
				"%v: %d of %d clusters were ruined and %d operations judged, want at least half and some operations",
				kind, ruined, seeds, operations)
		}
	}

	if damaged == 0 && seeds > 2 {
		t.Error("no log was damaged, want at least one")
	}
}
