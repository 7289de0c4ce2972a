package monitor

import (
	"testing"
	"time"

	"holdfast/internal/server/placement"
)

// TestDiskObstacles degrades a disk and lets it recover. Values near a threshold change nothing.
func TestDiskObstacles(t *testing.T) {
	const reserve = 1000
	var d diskHealth
	for i, tt := range []struct {
		takes time.Duration
		free  uint64
		want  placement.Reasons
	}{
		{time.Millisecond, 5000, 0},
		{199 * time.Millisecond, 1000, 0},
		{200 * time.Millisecond, 999, placement.SlowDisk | placement.FullDisk},
		{60 * time.Millisecond, 1249, placement.SlowDisk | placement.FullDisk},
		{50 * time.Millisecond, 1250, 0},
		{60 * time.Millisecond, 1249, 0},
	} {
		if got := d.update(tt.takes, tt.free, reserve); got != tt.want {
			t.Errorf("step %d: obstacles %b, want %b", i, got, tt.want)
		}
	}
}
