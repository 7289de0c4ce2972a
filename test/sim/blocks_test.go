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
	f := &Faults{Interval: 50 * time.Millisecond, RetainBytes: 4 << 10, Long: 0.4, BreakSnapshots: 0.1, EagerCheckpoints: true, RebuildPause: 300 * time.Millisecond}
	for k, weight := range map[faultKind]int{
		faultObjectRot: 16, faultCrash: 2, faultKill: 1, faultIsolate: 3, faultHeal: 5, faultTransfer: 3,
		faultReplace: 2, faultRot: 1, faultStoreError: 1, faultNoise: 1, faultMembers: 1,
	} {
		f.Weights[k] = weight
	}
	return f
}

func TestDeterminismOfRepairs(t *testing.T) {
	cfg := Config{Kind: Elastic, Nodes: 3, Faults: blockFaults()}
	if first := run(t, cfg).Digest(); run(t, cfg).Digest() != first {
		t.Error("two runs differ")
	}
}

// TestDamagedBlocks damages file data on all replicas at once.
func TestDamagedBlocks(t *testing.T) {
	seeds := tier.Size[uint64](2, 30)
	var sum Stats
	damaged := 0
	for seed := range seeds {
		for _, kind := range []Kind{Fixed, Elastic, Witnessed} {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				f := blockFaults()
				if seed%2 == 1 {
					// No disk may be lost while another has damage, so leave time between the
					// faults.
					f.Interval = 120 * time.Millisecond
					f.RebuildPause = 1500 * time.Millisecond
					f.Weights[faultObjectRot] = 2
				}
				if kind == Fixed {
					f.Weights[faultMembers] = 0
				} else if kind == Witnessed {
					f.Weights[faultRot] = 0 // see adaptTo
				}
				st := run(t, Config{Seed: seed, Kind: kind, Nodes: 3, Faults: f}).Stats()
				sum.add(&st)
				damaged += st.Faults[faultObjectRot]
			})
		}
	}
	t.Logf("%d faults, %d repaired reads (%d in vain), %d fetched blocks, %d resumed snapshots, %d void runs (%d by appends)",
		damaged, sum.ReadRepairs, sum.Unrepaired, sum.Fetched, sum.Resumed, sum.Void, sum.LostAppends)
	if damaged == 0 || sum.ReadRepairs == 0 || sum.Fetched == 0 || sum.Resumed == 0 || sum.Packed == 0 || sum.Folds == 0 || sum.Void > int(seeds) {
		t.Errorf("the runs did not exercise repairs: %+v", sum)
	}
}
