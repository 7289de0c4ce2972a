package sim

import (
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestOldDisks makes nodes lose their disks and get them back. A node that has continued without
// its disk must not start with it.
func TestOldDisks(t *testing.T) {
	f := Faults{Interval: 250 * time.Millisecond, RetainBytes: 16 << 10, Noticed: 0.01}
	f.Weights[faultReplace], f.Weights[faultKill], f.Weights[faultHeal] = 4, 1, 1
	found := 0
	refused := 0
	last := tier.Size[uint64](1, 20)
	for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
		t.Run(kind.String(), func(t *testing.T) {
			before := refused
			for seed := uint64(0); seed < last || (refused == before && seed < 20); seed++ {
				st := run(t, Config{Seed: seed, Kind: kind, Faults: &f}).Stats()
				found += st.Faults[faultOldDisk]
				refused += st.Outdated
			}
			if refused == before {
				t.Error("no start was refused")
			}
		})
	}
	if last < 20 {
		return
	}
	// Few disks return before their node has continued without them.
	for seed := last; found <= refused && seed < 300; seed++ {
		st := run(t, Config{Seed: seed, Kind: Fixed, Faults: &f}).Stats()
		found += st.Faults[faultOldDisk]
		refused += st.Outdated
	}
	t.Logf("%d disks were found again, %d refused", found, refused)
	if found <= refused {
		t.Errorf("of %d disks that were found again none could be used", found)
	}
}
