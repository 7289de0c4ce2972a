// Package capacity divides a disk among the replicas on it, so that clients cannot use it up.
//
// Replicas fill up together, and cannot refuse a committed entry. Each therefore says in advance
// what it has room for (Account.Check), and the leader admits only what fits all of them (Decide):
//
//	above the reserve   everything. Growth is counted exactly, by the volume's usage
//	below the reserve   overwriting and removing, at the pace of checkpoints and compactions
//	below the brim      the same, but overwrites wait if they must replace shared blocks
//	below the floor     removing
//
// The floor is what checkpoints and compactions need to free space. The reserve is a setting, but
// never less than the floor plus what the logs and removals can add. Logs, garbage and other
// volumes all count in the same way, by the free space that they leave.
//
// A replica with a fast part (Parts) is subject to this rule on both disks. The large disk limits
// the volume's usage, the fast part limits its metadata, and the tighter of the two limits the log.
//
// Another program can still take the last byte. A write that the host refuses then gets the ballast
// and the logs' spare files, and otherwise waits (Waiter) while reads go on.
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
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store/diskstore"
	"holdfast/internal/storage/vfs"
)

const (
	// KeptFree is the least value of Disk.MinFree.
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

// Disk is a file system that a node's volumes share, for file data or as a fast part. Set its
// exported fields before use.
type Disk struct {
	Data string // the data directory
	Log  *slog.Logger
	// FS is the file system that holds the directory. If nil, the operating system's is used.
	FS vfs.FS
	// Pause lets the simulator override the wait for space. If nil, wait.Pause is used.
	Pause func(ctx context.Context, d time.Duration)
	// MeasureSpace and MeasureInodes override the disk's byte and inode counts in tests.
	MeasureSpace  func(data string) (free, total uint64, err error)
	MeasureInodes func(data string) (free, total uint64)

	// Pace divides the disk's time between clients and background jobs.
	Pace pace.Disk

	Shortages     Shortages                 // copies that did not fit
	ballastUsed   atomic.Bool               // the ballast was released and has not been recreated
	ballastParts  atomic.Uint64             // those that DropBallast can still release
	ballastMu     wait.Mutex                // held while the ballast changes
	waitingWrites atomic.Int32              // writes that are waiting for space
	refusedAt     atomic.Pointer[time.Time] // when the host last refused a required write; nil if never
	openingAt     atomic.Pointer[time.Time] // when dropOpenPart last freed space; nil if never
	marginBytes   atomic.Uint64             // vfs.Space.Margin, as last measured
	settledAt     atomic.Pointer[time.Time] // when Settle last began a commit; nil if never
	metadataBytes atomic.Uint64             // the bytes that the replicas need for flushes and a compaction

	mu      sync.Mutex
	tenants []*tenant
}

func (d *Disk) files() vfs.FS {
	if d.FS != nil {
		return d.FS
	}
	return vfs.OS()
}

// Space returns the free space and the size of the disk, in bytes.
func (d *Disk) Space() (free, total uint64, err error) {
	space, err := d.measure()
	return space.Free, space.Total, err
}

func (d *Disk) measure() (space vfs.Space, err error) {
	if d.MeasureSpace != nil {
		space.Free, space.Total, err = d.MeasureSpace(d.Data)
		return space, err
	}

	space, err = vfs.SpaceOf(d.Data)
	d.marginBytes.Store(space.Margin())
	return space, err
}

// SpaceToOpen returns the free space, and an error if it is too little to open a replica and none
// is set aside for that. Opening a replica on a full disk would bring the node down.
func (d *Disk) SpaceToOpen() (free uint64, err error) {
	free, _, err = d.Space()
	if err != nil {
		return free, err
	}
	if free < minToOpen && d.openParts() == 0 {
		return free, fmt.Errorf("%w: the disk is full, %s is free", ErrNoSpace, humanize.IBytes(free))
	}
	return free, nil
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
	Unusable    uint64 // see vfs.Space
	Inodes      Inodes
	BallastUsed bool // the ballast has not been recreated yet
}

// Below reports whether the disk is so full that growth must be refused: it has less than reserve
// bytes free, is short of inodes, or has not recreated its ballast.
func (u Usage) Below(reserve uint64) bool {
	return u.BallastUsed || u.Free < reserve || !u.Inodes.Enough(u.Inodes.Reserved())
}

// Usage returns the disk's current usage.
func (d *Disk) Usage() (usage Usage, err error) {
	usage.BallastUsed = d.ballastUsed.Load()
	space, err := d.measure()
	if err != nil {
		return usage, err
	}

	usage.Free = space.Free
	usage.Total = space.Total
	usage.Unusable = space.Unusable
	usage.Inodes, err = d.Inodes()
	return usage, err
}

// Inodes returns the disk's inode counts.
func (d *Disk) Inodes() (Inodes, error) {
	if d.MeasureInodes != nil {
		free, total := d.MeasureInodes(d.Data)
		return Inodes{Free: free, Total: total}, nil
	}

	var stat unix.Statfs_t
	if err := unix.Statfs(d.Data, &stat); err != nil {
		return Inodes{}, fmt.Errorf("get the free inodes of %s: %w", d.Data, err)
	}
	return Inodes{Free: stat.Ffree, Total: stat.Files}, nil
}

// guardBytes is how many bytes pass between the checks of a Guard.
const guardBytes = 1 << 20

// Guard admits data that reaches a disk without a volume's log, such as a restored volume.
type Guard struct {
	Disk        *Disk
	Fast        *Disk  // the fast part, or nil
	Reserve     uint64 // the bytes to leave free, if that is more than Disk.MinFree
	creditBytes int    // the bytes that may pass until the disk is measured again
}

// Admit returns an error that wraps ErrNoSpace unless the disk has room for more bytes. The
// argument only determines when the disk is measured again; it is not subtracted from the free
// space.
func (g *Guard) Admit(bytes int) error {
	// The disk is measured only once for every guardBytes.
	g.creditBytes -= bytes
	if g.creditBytes > 0 {
		return nil
	}

	if err := g.checkData(); err != nil {
		return err
	}
	if err := g.checkFast(); err != nil {
		return err
	}

	g.creditBytes = guardBytes
	return nil
}

func (g *Guard) checkData() error {
	usage, err := g.Disk.Usage()
	if err != nil {
		return err
	}
	return usage.leaves(max(g.Reserve, g.Disk.MinFree()), "")
}

func (g *Guard) checkFast() error {
	if g.Fast == nil {
		return nil
	}
	usage, err := g.Fast.Usage()
	if err != nil {
		return err
	}

	// A volume that has filled one fast part must fit on another of the same size.
	reserve := FastReserve(g.Reserve, usage.Total) / 2
	return usage.leaves(max(reserve, g.Fast.MinFree()), OnFastPart)
}

// OnFastPart follows "free" in a message about the space of a fast part.
const OnFastPart = " on the fast part"

// leaves returns an error that wraps ErrNoSpace unless keep bytes and some inodes are free. where
// is OnFastPart or empty.
func (u Usage) leaves(keep uint64, where string) error {
	switch {
	case u.Free < keep:
		return fmt.Errorf("%w: only %s is free%s, and %s must stay free",
			ErrNoSpace, humanize.IBytes(u.Free), where, humanize.IBytes(keep))
	case !u.Inodes.Enough(u.Inodes.Reserved() / 2):
		return fmt.Errorf("%w: only %d inodes are free%s", ErrNoSpace, u.Inodes.Free, where)
	}
	return nil
}

// Write implements io.Writer by calling Admit, for io.TeeReader and io.MultiWriter.
func (g *Guard) Write(b []byte) (int, error) {
	if err := g.Admit(len(b)); err != nil {
		return 0, err
	}
	return len(b), nil
}

// AdmitIn is like Admit for a backup to a directory. If the directory is on another disk, the
// backup takes no space from the volumes, and is always admitted.
func (g *Guard) AdmitIn(dir string, bytes int) error {
	if g.Admit(bytes) == nil {
		return nil
	}

	// Only the part that holds the directory matters.
	var err error
	if sameDevice(g.Disk.Data, dir) {
		err = g.checkData()
	} else if g.Fast != nil && sameDevice(g.Fast.Data, dir) {
		err = g.checkFast()
	}
	if err != nil {
		return fmt.Errorf("%s is on the volume's own disk, so back up to another: %w", dir, err)
	}
	return nil
}

// sameDevice reports whether two paths are known to be on one file system.
func sameDevice(a, b string) bool {
	var statA, statB unix.Stat_t
	if err := unix.Stat(a, &statA); err != nil {
		return false
	}
	if err := unix.Stat(b, &statB); err != nil {
		return false
	}
	return statA.Dev == statB.Dev || sameBtrfs(a, b)
}
