package sim

import "testing"

// TestAdministrator checks that the runs with snapshots do all that they are meant to.
func TestAdministrator(t *testing.T) {
	t.Parallel()
	var sum Stats
	runs := 0
	for seed := uint64(0); runs < 3; seed++ {
		if New(Config{Seed: seed}).admin == nil {
			continue
		}

		runs++
		stats := run(t, Config{Seed: seed}).Stats()
		sum.Rollbacks += stats.Rollbacks
		sum.Replaced += stats.Replaced
		sum.Transfers += stats.Transfers
		sum.Compared += stats.Compared
		sum.SnapshotReads += stats.SnapshotReads
		sum.Clones += stats.Clones
	}

	if min(sum.Rollbacks, sum.Replaced, sum.Transfers, sum.Compared, sum.SnapshotReads, sum.Clones) == 0 {
		t.Errorf("got %+v, want some Rollbacks, Replaced, Transfers, Compared, SnapshotReads and Clones", sum)
	}
}

// TestSharedExports checks that clients go on working while a subdirectory is exported.
func TestSharedExports(t *testing.T) {
	t.Parallel()
	const wantRuns, maxSeeds = 2, 200
	runs := 0
	for seed := uint64(0); runs < wantRuns; seed++ {
		if seed == maxSeeds {
			t.Fatalf("only %d of %d runs have had a nested export", runs, maxSeeds)
		}
		if admin := New(Config{Seed: seed}).admin; admin == nil || !admin.sharer.active {
			continue
		}
		if run(t, Config{Seed: seed}).Stats().Shared > 0 {
			runs++
		}
	}
}
