package sim

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/tier"
)

// TestKinds runs each kind of cluster, with membership changes.
func TestKinds(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](1, 16)
	for _, kind := range []Kind{Elastic, Witnessed} {
		changes, replaced := 0, 0
		for seed := uint64(0); seed < seeds || (changes == 0 && seed < 16); seed++ {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				stats := run(t, Config{Seed: seed, Kind: kind}).Stats()
				changes += stats.Faults[faultMembers]
				replaced += stats.Faults[faultReplace]
			})
		}

		if changes == 0 || (replaced == 0 && seeds > 10) {
			t.Errorf("%v: got %d membership changes and %d replacements, want some changes, "+
				"and in the long tier some replacements", kind, changes, replaced)
		}
	}
}

func TestWitnessedWithoutFaults(t *testing.T) {
	t.Parallel()
	faults := Faults{Interval: time.Second, RetainBytes: 64 << 10}
	stats := run(t, Config{Seed: 1, Kind: Witnessed, Faults: &faults, Duration: 2 * time.Second}).Stats()
	if stats.Operations < 300 || stats.Leaders != 1 {
		t.Errorf("got %+v, want at least 300 operations and 1 leader", stats)
	}
}

func TestDeterminismOfKinds(t *testing.T) {
	t.Parallel()
	for _, kind := range []Kind{Elastic, Witnessed} {
		first := run(t, Config{Seed: 5, Kind: kind})
		second := run(t, Config{Seed: 5, Kind: kind})
		if first.Digest() != second.Digest() {
			t.Errorf("%v: the second run has the digest %x, want the first run's %x",
				kind, second.Digest(), first.Digest())
		}
	}
}

// TestDrawnKinds checks that the seeds cover all kinds.
func TestDrawnKinds(t *testing.T) {
	t.Parallel()
	var drawn [kinds]int
	for seed := range uint64(100) {
		drawn[New(Config{Seed: seed}).cfg.Kind]++
	}

	if drawn[Fixed] < 30 || drawn[Elastic] < 10 || drawn[Witnessed] < 10 {
		t.Errorf("of 100 seeds %d are fixed, %d elastic, %d witnessed; want at least 30, 10 and 10",
			drawn[Fixed], drawn[Elastic], drawn[Witnessed])
	}
}
