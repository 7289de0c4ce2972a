package sim

import (
	"fmt"
	"testing"

	"holdfast/test/tier"
)

// TestRuin removes the disks of most members in each kind of cluster.
func TestRuin(t *testing.T) {
	last := tier.Size[uint64](2, 8)
	damaged := 0
	for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
		ruined, operations := 0, 0
		for seed := range last {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				st := run(t, Config{Seed: seed, Kind: kind, Ruin: true}).Stats()
				ruined += st.Faults[faultRuin]
				operations += st.Operations
				damaged += st.Faults[faultRot]
			})
		}
		if ruined < int(last)/2 || operations == 0 { // some runs end before the ruin, during a membership change
			t.Errorf("%v: %d of %d clusters were ruined, %d operations were judged", kind, ruined, last, operations)
		}
	}
	if damaged == 0 && last > 2 {
		t.Error("no log was damaged")
	}
}
