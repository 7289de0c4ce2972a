// Package capacity is about the disk that a node's data folder is on: what is free there, what is
// kept for the moment in which nothing is, and how volumes wait that find it full.
//
// A node whose disk has too little room for a volume's copy must not suffer by it: it begins none
// that cannot fit, stops to receive one before the disk is full, throws away what it has of it, and
// is given another try later. Shortages knows when.
package capacity

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/clock"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
)

const (
	// KeptFree is how much a node leaves free when it receives a copy: the logs of its volumes and
	// the cluster's state must continue.
	KeptFree = 32 << 20
	// leastToOpen is with how much a copy can be opened.
	leastToOpen = 2 << 20
)

// ErrNoSpace is why a copy is not received.
var ErrNoSpace = errors.New("the disk has too little room for the copy")

// IsFull reports whether something failed because the disk is full.
func IsFull(err error) bool {
	return errors.Is(err, ErrNoSpace) || diskstore.IsFull(err)
}

// Disk is the disk that a node's data folder is on, which its volumes share. Its exported fields
// are set before it is used.
type Disk struct {
	Data string // the folder
	Log  *slog.Logger
	// TidyLogs drops what the volumes' logs can spare.
	TidyLogs func()
	// FS has the folder; nil: the operating system's.
	FS vfs.FS
	// Pause is how something waits for room, in the simulator; nil: wait.Pause.
	Pause func(ctx context.Context, d time.Duration)
	// MeasureSpace and MeasureInodes stand for the disk's bytes and inodes, in tests.
	MeasureSpace  func(data string) (free, total uint64, err error)
	MeasureInodes func(data string) (free, total uint64)

	clock     clock.System
	Shortages Shortages    // copies that did not fit
	spent     atomic.Bool  // the ballast was needed, and is not back yet
	refusedAt atomic.Int64 // when the host last refused what must be stored; monotonic, 0: never
}

func (d *Disk) files() vfs.FS {
	if d.FS != nil {
		return d.FS
	}
	return vfs.OS()
}

// Space returns how much is free, and how large the disk is, in bytes.
func (d *Disk) Space() (free, total uint64, err error) {
	if d.MeasureSpace != nil {
		return d.MeasureSpace(d.Data)
	}
	var s unix.Statfs_t
	if err := unix.Statfs(d.Data, &s); err != nil {
		return 0, 0, fmt.Errorf("ask for the free space of %s: %w", d.Data, err)
	}
	return s.Bavail * uint64(s.Frsize), s.Blocks * uint64(s.Frsize), nil
}

// SpaceToOpen returns how much is free, and an error if that is too little to open a copy: on a
// full disk that would be the end of the node.
func (d *Disk) SpaceToOpen() (free uint64, err error) {
	if free, _, err = d.Space(); err == nil && free < leastToOpen {
		err = fmt.Errorf("%w: the disk is full, %s are free", ErrNoSpace, Text(free))
	}
	return free, err
}

// Text writes a number of bytes for people.
func Text(b uint64) string {
	switch {
	case b >= 1<<40:
		return fmt.Sprintf("%.1f TiB", float64(b)/(1<<40))
	case b >= 1<<30:
		return fmt.Sprintf("%.1f GiB", float64(b)/(1<<30))
	}
	return fmt.Sprintf("%d MiB", b>>20)
}

const (
	// reservedInodes stay free, or one in inodesShare where a file system has few. Each file above
	// 4 KiB takes one.
	reservedInodes = 16 << 10
	inodesShare    = 8
)

// Inodes are those of a file system. Total is 0 where they are made as they are needed.
type Inodes struct{ Free, Total uint64 }

// Enough reports whether n of them are free.
func (i Inodes) Enough(n uint64) bool { return i.Total == 0 || i.Free >= n }

// Reserved is how many stay free.
func (i Inodes) Reserved() uint64 { return min(reservedInodes, i.Total/inodesShare) }

// Usage is what a disk has.
type Usage struct {
	Free, Total uint64 // bytes
	Inodes      Inodes
	BallastUsed bool // the ballast is not back yet
}

// Below reports whether growth is to be refused for it.
func (r Usage) Below(reserve uint64) bool {
	return r.BallastUsed || r.Free < reserve || !r.Inodes.Enough(r.Inodes.Reserved())
}

// Usage returns what there is.
func (d *Disk) Usage() (r Usage, err error) {
	r.BallastUsed = d.spent.Load()
	if r.Free, r.Total, err = d.Space(); err != nil {
		return r, err
	}
	r.Inodes, err = d.Inodes()
	return r, err
}

// Inodes returns how many inodes there are.
func (d *Disk) Inodes() (Inodes, error) {
	if d.MeasureInodes != nil {
		free, total := d.MeasureInodes(d.Data)
		return Inodes{Free: free, Total: total}, nil
	}
	var s unix.Statfs_t
	if err := unix.Statfs(d.Data, &s); err != nil {
		return Inodes{}, fmt.Errorf("ask for the free inodes of %s: %w", d.Data, err)
	}
	return Inodes{Free: s.Ffree, Total: s.Files}, nil
}
