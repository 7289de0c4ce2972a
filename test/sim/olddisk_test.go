package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestOldDisks makes nodes lose their disks and get them back. A node that has continued without
// its disk must not start with it.
func TestOldDisks(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: 250 * time.Millisecond, RetainBytes: 16 << 10, Noticed: 0.01}
	faults.Weights[faultReplace] = 4
	faults.Weights[faultKill] = 1
	faults.Weights[faultHeal] = 1

	found := 0
	refused := 0
	seeds := tier.Size[uint64](1, 20)
	for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
		t.Run(kind.String(), func(t *testing.T) {
			before := refused
			for seed := uint64(0); seed < seeds || (refused == before && seed < 20); seed++ {
				stats := run(t, Config{Seed: seed, Kind: kind, Faults: &faults}).Stats()
				found += stats.Faults[faultOldDisk]
				refused += stats.Outdated
			}
			if refused == before {
				t.Error("no start with an outdated disk was refused, want at least one")
			}
		})
	}
	if seeds < 20 {
		return
	}

	// Few disks return before their node has continued without them.
	for seed := seeds; found <= refused && seed < 300; seed++ {
		stats := run(t, Config{Seed: seed, Kind: Fixed, Faults: &faults}).Stats()
		found += stats.Faults[faultOldDisk]
		refused += stats.Outdated
	}

	t.Logf("%d disks were found again, %d refused", found, refused)
	if found <= refused {
		t.Errorf("of %d disks that were found again none could be used, want at least one", found)
	}
}
