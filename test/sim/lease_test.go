package sim

import (
	"fmt"
	"sync/atomic"
	"testing"

	"holdfast/test/tier"
)

// TestLeasesRunOut checks that clients in runs with short leases do lose their sessions and the
// dependent state. That requires a silent client and a leader that lasts long enough.
func TestLeasesRunOut(t *testing.T) {
	t.Parallel()
	seeds := tier.Size[uint64](2, 60)
	want := tier.Size[int64](0, 3)

	var expired atomic.Int64
	t.Run("seeds", func(t *testing.T) {
		for seed := range seeds {
			t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
				t.Parallel()
				stats := run(t, Config{Seed: seed, Lease: shortLease}).Stats()
				expired.Add(int64(stats.Expired))
			})
		}
	})

	if n := expired.Load(); n < want {
		t.Errorf("%d sessions were lost in %d runs, want %d at least", n, seeds, want)
	}
	t.Logf("%d sessions lost in %d runs", expired.Load(), seeds)
}
