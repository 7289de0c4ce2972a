// Package capacity manages the disk that holds a node's data directory. It tracks free space,
// reserves ballast for when the disk fills up, and makes volumes wait while the disk is full.
//
// A replica that does not fit must not harm the node. The node never starts to receive a copy that
// cannot fit. If space runs low during a copy, the node stops before the disk is full, discards the
// partial copy, and retries later. Shortages schedules the retries.
package capacity

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
)

const (
	// KeptFree is the number of bytes that a node leaves free while receiving a copy, so that its
	// volumes' logs and the cluster state can still be written.
	KeptFree = 32 << 20
	// minToOpen is the free space in bytes needed to open a replica.
	minToOpen = 2 << 20
)

// ErrNoSpace indicates that a copy does not fit on the disk.
var ErrNoSpace = errors.New("not enough disk space for the copy")

// IsFull reports whether err was caused by a full disk.
func IsFull(err error) bool {
	return errors.Is(err, ErrNoSpace) || diskstore.IsFull(err)
}

// Disk is the disk that holds a node's data directory and is shared by its volumes. Set its
// exported fields before use.
type Disk struct {
	Data string // the data directory
	Log  *slog.Logger
	// CompactLogs drops the entries that the volumes' logs no longer need.
	CompactLogs func()
	// FS is the file system that holds the directory. If nil, the operating system's is used.
	FS vfs.FS
	// Pause lets the simulator override the wait for space. If nil, wait.Pause is used.
	Pause func(ctx context.Context, d time.Duration)
	// MeasureSpace and MeasureInodes override the disk's byte and inode counts in tests.
	MeasureSpace  func(data string) (free, total uint64, err error)
	MeasureInodes func(data string) (free, total uint64)

	Shortages   Shortages                 // copies that did not fit
	ballastUsed atomic.Bool               // the ballast was released and has not been recreated
	refusedAt   atomic.Pointer[time.Time] // when the host last refused a required write; nil if never
}

func (d *Disk) files() vfs.FS {
	if d.FS != nil {
		return d.FS
	}
	return vfs.OS()
}

// Space returns the free space and the size of the disk, in bytes.
func (d *Disk) Space() (free, total uint64, err error) {
	if d.MeasureSpace != nil {
		return d.MeasureSpace(d.Data)
	}
	var s unix.Statfs_t
	if err := unix.Statfs(d.Data, &s); err != nil {
		return 0, 0, fmt.Errorf("get the free space of %s: %w", d.Data, err)
	}
	return s.Bavail * uint64(s.Frsize), s.Blocks * uint64(s.Frsize), nil
}

// SpaceToOpen returns the free space, and an error if it is too little to open a replica. Opening a
// replica on a full disk would bring the node down.
func (d *Disk) SpaceToOpen() (free uint64, err error) {
	if free, _, err = d.Space(); err == nil && free < minToOpen {
		err = fmt.Errorf("%w: the disk is full, %s is free", ErrNoSpace, humanize.IBytes(free))
	}
	return free, err
}

const (
	// reservedInodes is the number of inodes kept free, or 1/inodesShare of all inodes on a small
	// file system. Each file larger than 4 KiB uses one inode.
	reservedInodes = 16 << 10
	inodesShare    = 8
)

// Inodes holds a file system's inode counts. Total is 0 if inodes are allocated on demand.
type Inodes struct{ Free, Total uint64 }

// Enough reports whether at least n inodes are free.
func (i Inodes) Enough(n uint64) bool { return i.Total == 0 || i.Free >= n }

// Reserved returns the number of inodes to keep free.
func (i Inodes) Reserved() uint64 { return min(reservedInodes, i.Total/inodesShare) }

// Usage describes a disk's capacity and free space.
type Usage struct {
	Free, Total uint64 // bytes
	Inodes      Inodes
	BallastUsed bool // the ballast has not been recreated yet
}

// Below reports whether the disk is so full that growth must be refused.
func (r Usage) Below(reserve uint64) bool {
	return r.BallastUsed || r.Free < reserve || !r.Inodes.Enough(r.Inodes.Reserved())
}

// Usage returns the disk's current usage.
func (d *Disk) Usage() (r Usage, err error) {
	r.BallastUsed = d.ballastUsed.Load()
	if r.Free, r.Total, err = d.Space(); err != nil {
		return r, err
	}
	r.Inodes, err = d.Inodes()
	return r, err
}

// Inodes returns the disk's inode counts.
func (d *Disk) Inodes() (Inodes, error) {
	if d.MeasureInodes != nil {
		free, total := d.MeasureInodes(d.Data)
		return Inodes{Free: free, Total: total}, nil
	}
	var s unix.Statfs_t
	if err := unix.Statfs(d.Data, &s); err != nil {
		return Inodes{}, fmt.Errorf("get the free inodes of %s: %w", d.Data, err)
	}
	return Inodes{Free: s.Ffree, Total: s.Files}, nil
}
