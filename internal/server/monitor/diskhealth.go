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
	// latencyMemory is about the number of writes over which the latency is averaged.
	latencyMemory = 8
)

// diskHealth tracks whether a node's disk is fit to serve from. It uses hysteresis so that volumes
// do not move back and forth.
type diskHealth struct {
	slow, full bool
	// After a stall of the process, doubtful is how often the latency must change before the disk
	// can count as slow. lastLatency serves to notice the changes.
	doubtful    int
	lastLatency time.Duration
}

// distrust records that the present write latency includes a stall of the process.
func (d *diskHealth) distrust(latency time.Duration) {
	d.doubtful = latencyMemory
	d.lastLatency = latency
}

// update takes the write latency, the free bytes and the reserve, and returns the disk's obstacles.
func (d *diskHealth) update(latency time.Duration, free, reserve uint64) placement.Reasons {
	if latency != d.lastLatency {
		d.lastLatency = latency
		d.doubtful = max(d.doubtful-1, 0)
	}

	// Each condition ends at a better value than it begins, so that volumes do not move back and
	// forth.
	stillSlow := d.slow && latency > diskFast
	d.slow = (latency >= DiskSlow && d.doubtful == 0) || stillSlow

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
