package monitor

import (
	"testing"
	"time"

	"holdfast/internal/node/peerreport"
)

// TestDiskObstacles has a disk get worse and better again: what is near a limit changes nothing.
func TestDiskObstacles(t *testing.T) {
	const reserve = 1000
	var d diskHealth
	for i, tt := range []struct {
		takes time.Duration
		free  uint64
		want  peerreport.Obstacles
	}{
		{time.Millisecond, 5000, 0},
		{199 * time.Millisecond, 1000, 0},
		{200 * time.Millisecond, 999, peerreport.ObstacleSlow | peerreport.ObstacleFull},
		{60 * time.Millisecond, 1249, peerreport.ObstacleSlow | peerreport.ObstacleFull},
		{50 * time.Millisecond, 1250, 0},
		{60 * time.Millisecond, 1249, 0},
	} {
		if got := d.look(tt.takes, tt.free, reserve); got != tt.want {
			t.Errorf("step %d: obstacles %b, want %b", i, got, tt.want)
		}
	}
}
