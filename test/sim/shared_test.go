package sim

import "testing"

// TestSharedDisk checks that clients fill a disk shared by several volumes, and that nodes start on
// a full disk.
func TestSharedDisk(t *testing.T) {
	t.Parallel()
	stats := run(t, Config{Seed: 1, Volumes: 2}).Stats()
	if stats.Refused == 0 || stats.FullStarts == 0 {
		t.Errorf("got %d refused calls and %d starts on a full disk, want some of each",
			stats.Refused, stats.FullStarts)
	}
}
