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
	last := tier.Size[uint64](1, 4)
	f := Faults{Interval: 150 * time.Millisecond, RetainBytes: 16 << 10}
	for k, weight := range map[faultKind]int{faultMetaRot: 8, faultKill: 2, faultIsolate: 2, faultHeal: 4, faultTransfer: 2} {
		f.Weights[k] = weight
	}
	var sum Stats
	for _, kind := range []Kind{Fixed, Elastic} {
		for seed := range last {
			t.Run(fmt.Sprintf("%v/seed=%d", kind, seed), func(t *testing.T) {
				st := run(t, Config{Seed: seed, Kind: kind, Nodes: 3, Faults: &f}).Stats()
				sum.Checks += st.Checks
				sum.Void += st.Void
				sum.Unreadable += st.Unreadable
				sum.Aside += st.Aside
				sum.Faults[faultMetaRot] += st.Faults[faultMetaRot]
			})
		}
	}
	t.Logf("%d checks, %d runs in which it spread; %d leaders stepped aside, %d calls could not be answered", sum.Checks, sum.Void, sum.Aside, sum.Unreadable)
	if sum.Checks == 0 || sum.Faults[faultMetaRot] == 0 || (last > 2 && (sum.Aside == 0 || sum.Void > 2)) {
		t.Errorf("%+v", sum)
	}
}
