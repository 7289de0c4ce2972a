package monitor

import (
	"time"

	"holdfast/internal/server/placement"
)

const (
	// DiskSlow is the write latency at which a node should stop serving if another node can take
	// over. The latency must drop to diskFast before the node qualifies again.
	DiskSlow = 200 * time.Millisecond
	diskFast = 50 * time.Millisecond
	// reserveShare sets the hysteresis for a full disk. The disk counts as full until its free
	// space exceeds the reserve by reserve/reserveShare.
	reserveShare = 4
)

// diskHealth tracks whether a node's disk is fit to serve from. It uses hysteresis so that volumes
// do not move back and forth.
type diskHealth struct{ slow, full bool }

// update takes the write latency, the free bytes and the reserve, and returns the disk's obstacles.
func (d *diskHealth) update(latency time.Duration, free, reserve uint64) placement.Reasons {
	// Each condition ends at a better value than it begins, so that volumes do not move back and
	// forth.
	stillSlow := d.slow && latency > diskFast
	d.slow = latency >= DiskSlow || stillSlow

	stillFull := d.full && free < reserve+reserve/reserveShare
	d.full = free < reserve || stillFull

	var obstacles placement.Reasons
	if d.slow {
		obstacles |= placement.SlowDisk
	}
	if d.full {
		obstacles |= placement.FullDisk
	}
	return obstacles
}
