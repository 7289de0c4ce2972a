package sim

import "testing"

// TestSharedDisk checks that clients fill a disk shared by several volumes, and that nodes start on
// a full disk.
func TestSharedDisk(t *testing.T) {
	st := run(t, Config{Seed: 1, Volumes: 2}).Stats()
	if st.Refused == 0 || st.FullStarts == 0 {
		t.Errorf("the disks were never full: %d calls refused, %d starts on a full disk", st.Refused, st.FullStarts)
	}
}
