package sim

import "testing"

// TestAdministrator checks that the runs with snapshots do all that they are meant to.
func TestAdministrator(t *testing.T) {
	var sum Stats
	for seed, runs := uint64(0), 0; runs < 3; seed++ {
		if New(Config{Seed: seed}).admin == nil {
			continue
		}
		runs++
		st := run(t, Config{Seed: seed}).Stats()
		sum.Rollbacks = sum.Rollbacks + st.Rollbacks
		sum.Transfers = sum.Transfers + st.Transfers
		sum.Compared = sum.Compared + st.Compared
		sum.SnapshotReads = sum.SnapshotReads + st.SnapshotReads
		sum.Clones = sum.Clones + st.Clones
	}
	if min(sum.Rollbacks, sum.Transfers, sum.Compared, sum.SnapshotReads, sum.Clones) == 0 {
		t.Errorf("some operations never happened: %+v", sum)
	}
}
