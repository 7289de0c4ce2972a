package sim

import (
	"fmt"
	"testing"
	"time"

	"holdfast/test/tier"
)

// blockFaults is a mix in which file data is damaged all the time, while replicas fall behind, are
// rebuilt and take over from each other.
func blockFaults() *Faults {
	faults := &Faults{
		Interval:         50 * time.Millisecond,
		RetainBytes:      4 << 10,
		Long:             0.4,
		BreakSnapshots:   0.1,
		EagerCheckpoints: true,
		RebuildPause:     300 * time.Millisecond,
	}
	for kind, weight := range map[faultKind]int{
		faultObjectRot: 16, faultCrash: 2, faultKill: 1, faultIsolate: 3, faultHeal: 5, faultTransfer: 3,
		faultReplace: 2, faultRot: 1, faultStoreError: 1, faultNoise: 1, faultMembers: 1,
	} {
		faults.Weights[kind] = weight
	}
	return faults
}

func TestDeterminismOfRepairs(t *testing.T) {
	t.Parallel()
	cfg := Config{Kind: Elastic, Nodes: 3, Faults: blockFaults()}
	first := run(t, cfg).Digest()
	second := run(t, cfg).Digest()
	if second != first {
		t.Errorf("the second run has the digest %x, want the first run's %x", second, first)
	}
}

// TestDamagedBlocks damages file data on all replicas at once.
func TestDamagedBlocks(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](2, 30)
	var sum Stats
	damaged := 0
	for seed := range seeds {
		for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				faults := blockFaults()
				if seed%2 == 1 {
					// No disk may be lost while another has damage, so leave time between the
					// faults.
					faults.Interval = 120 * time.Millisecond
					faults.RebuildPause = 1500 * time.Millisecond
					faults.Weights[faultObjectRot] = 2
				}
				if kind == Fixed {
					faults.Weights[faultMembers] = 0
				} else if kind == Witnessed {
					faults.Weights[faultRot] = 0 // see adaptTo
				}

				stats := run(t, Config{Seed: seed, Kind: kind, Nodes: 3, Faults: faults}).Stats()
				sum.add(&stats)
				damaged += stats.Faults[faultObjectRot]
			})
		}
	}

	t.Logf("%d faults, %d repaired reads (%d in vain), %d fetched blocks, %d resumed snapshots, "+
		"%d defragmented blocks, %d void runs (%d by appends)",
		damaged, sum.ReadRepairs, sum.Unrepaired, sum.Fetched, sum.Resumed, sum.Defragmented, sum.Void, sum.LostAppends)
	rarest := min(damaged, sum.ReadRepairs, sum.Fetched, sum.Resumed, sum.Packed, sum.Defragmented, sum.Folds)
	if rarest == 0 || sum.Void > int(seeds) {
		t.Errorf("got %d faults and %+v; want some faults, ReadRepairs, Fetched, Resumed, Packed, "+
			"Defragmented and Folds, and Void at most %d", damaged, sum, seeds)
	}
}
