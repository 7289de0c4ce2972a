package sim

import "testing"

// TestCascade checks that the clients' guarantees hold in runs in which entries are passed on.
func TestCascade(t *testing.T) {
	t.Parallel()
	const wantRuns, maxSeeds = 3, 50
	runs := 0
	for seed := uint64(0); runs < wantRuns; seed++ {
		if seed == maxSeeds {
			t.Fatalf("only %d of %d runs have passed entries on", runs, maxSeeds)
		}
		if !New(Config{Seed: seed}).cascading.allowed {
			continue
		}
		if run(t, Config{Seed: seed}).Stats().Passed > 0 {
			runs++
		}
	}
}
