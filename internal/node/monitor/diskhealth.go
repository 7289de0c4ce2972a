package monitor

import (
	"time"

	"holdfast/internal/node/peerreport"
)

const (
	// DiskSlow is how long a write takes on a disk that is not one to serve from while there is
	// another; diskFast is what it must come down to before it is one again.
	DiskSlow = 200 * time.Millisecond
	diskFast = 50 * time.Millisecond
	// reserveShare: a disk that was nearly full is so until it has the reserve and this part of it
	// free.
	reserveShare = 4
)

// diskHealth is whether a node's disk is one to serve from. It changes its mind only when much has
// changed, or volumes would go back and forth.
type diskHealth struct{ slow, full bool }

// look takes what a write takes, and the bytes that are free and that are to be kept free.
func (d *diskHealth) look(takes time.Duration, free, reserve uint64) peerreport.Obstacles {
	d.slow = takes >= DiskSlow || d.slow && takes > diskFast
	d.full = free < reserve || d.full && free < reserve+reserve/reserveShare
	var o peerreport.Obstacles
	if d.slow {
		o |= peerreport.ObstacleSlow
	}
	if d.full {
		o |= peerreport.ObstacleFull
	}
	return o
}
