// Package disk supervises the directories in which a node keeps replicas: its data directory, its
// named disks, and the directories of fast parts (package fastpart).
//
// Each has one Disk, whose supervisor owns its mark, its lock, its ballast, its trash and its
// health. The supervisor runs in goroutines of its own and publishes what it finds, so that asking
// about a disk never waits for it, and one that hangs delays nothing that concerns another.
package disk

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/client/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/node/atrest"
	"holdfast/internal/server/capacity"
	"holdfast/internal/server/volumeserver"
	"holdfast/internal/storage/datadir"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// DataDir is the name that stands for the data directory among the disks.
const DataDir = ""

// hangTimeout is how long a probe may take before its disk counts as hung. It allows for a busy
// hard disk. A leader does not wait that long, but hands over after core.DefaultDiskTimeout.
const hangTimeout = 5 * time.Second

// Disk is one directory of a node, and its supervisor. Its methods never wait for the disk, unless
// they say so.
//
// A disk is either in use, or out of use for a reason:
//
//	state     in use   when                                   it ends when
//	absent    no       the directory lacks the disk's mark    the mark appears
//	foreign   no       the directory holds something else     the right mark appears
//	working   yes
//	full      yes      next to nothing is free                space is freed
//	hung      either   a probe has taken hangTimeout          the probe returns
//	failed    no       the disk has lost a write              it is added again, or a restart
//	failed    no       it cannot be opened                    it can
//
// A disk that has lost a write stays out of use, because a later sync may succeed although the data
// is gone. The node no longer touches it, so that it can be unmounted. The data directory is always
// in use: the node stops if it fails.
type Disk struct {
	// Name is DataDir, the name of a named disk, or the path of a directory that holds only fast
	// parts.
	Name  string
	Dir   *datadir.Dir
	Space capacity.Disk

	set *Set
	// retired is set for a directory of fast parts that is no longer configured. It is not locked,
	// so that it can be unmounted as soon as the replicas have left it.
	retired           bool
	declaredEncrypted bool
	// fast is the configured fast part. It changes only when that directory is replaced.
	fast atomic.Pointer[Disk]
	// awaited counts the operations for which replicas are waiting; see Await.
	awaited atomic.Int32

	supervisor supervisor

	mu sync.Mutex // never held during I/O
	// tenure is nil unless the disk is in use, and why is nil if it is.
	tenure *tenure
	why    error
	// lostWrite keeps the disk out of use.
	lostWrite bool
	// suspended is set while an administrator's change of the disk is in progress. The disk then
	// neither comes into use nor gets new users.
	suspended bool
	// dismissed is set once the disk has left its set. It then stays suspended.
	dismissed bool
	users     int
	// probingSince is when the probe in progress began. It is zero between probes.
	probingSince time.Time
	found        findings
}

// tenure is one period for which a disk is in use.
type tenure struct {
	mark   string // see datadir.Dir.Claim
	unlock func()
	// ctx ends with the tenure, and has an *UnusableError as its cause.
	ctx context.Context
	end context.CancelCauseFunc
}

// findings is what the last probe has found on a disk that is in use.
type findings struct {
	storage  atrest.Disk
	usage    capacity.Usage // zero if unknown
	contents Contents
}

// UnusableError is the error of something that needs a disk which is out of use or hung. It does
// not wrap the cause, which must not be held against another disk.
type UnusableError struct {
	// Disk is nil if the node has no disk of that name.
	Disk *Disk
	text string
}

// Error implements error.
func (e *UnusableError) Error() string { return "its disk cannot be used: " + e.text }

// IsUnusable reports whether err wraps an *UnusableError.
func IsUnusable(err error) bool {
	_, ok := errors.AsType[*UnusableError](err)
	return ok
}

// IsBreakage reports whether an error concerns a whole disk. A failed read concerns only the
// replica that needed the data.
func IsBreakage(err error) bool {
	if volumeserver.SyncFailed(err) {
		return true
	}
	if errors.Is(err, store.ErrUnreadable) {
		return false
	}
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EROFS)
}

// Health is the present condition of a disk.
type Health struct {
	State api.DiskState
	InUse bool
	// Why explains any state but working and full.
	Why error
	// HungFor is how long a hung disk has not responded.
	HungFor time.Duration
	// LostWrite is set if the disk has failed while it was in use.
	LostWrite bool
}

// Responds reports whether the disk is in use and does not hang.
func (h Health) Responds() bool { return h.InUse && h.State != api.DiskHung }

// Health returns the disk's condition.
func (d *Disk) Health() Health {
	minFree := d.Space.MinFree()

	d.mu.Lock()
	defer d.mu.Unlock()

	health := Health{InUse: d.tenure != nil, Why: d.why, LostWrite: d.lostWrite}
	usage := d.found.usage
	probingFor := d.probingForLocked()

	// A probe that waits for file descriptors or memory says nothing about the disk.
	switch {
	case probingFor >= hangTimeout && !d.lostWrite && !vfs.Awaiting():
		health.State = api.DiskHung
		health.Why = fmt.Errorf("%s is not responding", d.Dir.Path)
		health.HungFor = probingFor
	case !health.InUse:
		health.State = stateFor(d.why)
	case d.Space.RecentlyRefusedWrite(), usage.Total > 0 && usage.Free < minFree:
		health.State = api.DiskFull
	default:
		health.State = api.DiskWorking
	}
	return health
}

func (d *Disk) probingForLocked() time.Duration {
	if d.probingSince.IsZero() {
		return 0
	}
	return time.Since(d.probingSince)
}

// stateFor returns the state of a disk that is out of use for the given reason.
func stateFor(why error) api.DiskState {
	switch {
	case errors.Is(why, datadir.ErrAbsent), errors.Is(why, errNotProbed):
		return api.DiskAbsent
	case errors.Is(why, datadir.ErrForeign):
		return api.DiskForeign
	default:
		return api.DiskFailed
	}
}

// InUse reports whether the node uses the disk, which may be full or hung.
func (d *Disk) InUse() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.tenure != nil
}

// Err returns an *UnusableError unless the disk is in use and responds.
func (d *Disk) Err() error {
	health := d.Health()
	if health.Responds() {
		return nil
	}
	return d.unusable(health.Why)
}

func (d *Disk) unusable(why error) error {
	return &UnusableError{Disk: d, text: fmt.Sprintf("%s of node %s: %v", d, d.set.cfg.Identity.Name, why)}
}

// String names the disk for a message.
func (d *Disk) String() string {
	if d.Name == DataDir {
		return "the data directory"
	}
	return datadir.DescribeName(d.Name)
}

// Fast returns the configured fast part, or nil. It may be the data directory or a named disk, and
// several disks may share it.
func (d *Disk) Fast() *Disk { return d.fast.Load() }

// IsFastOnly reports whether the directory holds nothing but fast parts.
func (d *Disk) IsFastOnly() bool { return filepath.IsAbs(d.Name) }

// IsRetired reports whether the directory has fast parts although it is no longer configured.
func (d *Disk) IsRetired() bool { return d.retired }

// Usage returns the space as of the last probe. Its Total is 0 if it is unknown.
func (d *Disk) Usage() capacity.Usage { return d.findings().usage }

// Contents returns what the last probe has found. The result must not be modified.
func (d *Disk) Contents() Contents { return d.findings().contents }

// Encryption is atrest.Disk.Encryption for this directory, without regard to its fast part.
func (d *Disk) Encryption() string { return d.findings().storage.Encryption() }

func (d *Disk) findings() findings {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.found
}

// Use is the right to have files on a disk open.
type Use struct {
	// Context ends, with an *UnusableError as its cause, when the disk goes out of use. The user
	// must then stop writing.
	Context context.Context
	// Release says that the files are closed. It may be called more than once.
	Release func()
}

// Acquire begins a use of the disk. Until that is released, the disk cannot be removed, and does
// not come back after it has gone out of use. Acquire waits for the disk, because it checks that
// the disk is still mounted, so that nothing is written to a bare mount point.
func (d *Disk) Acquire() (Use, error) {
	d.verify()

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.tenure == nil {
		return Use{}, d.unusable(d.why)
	}
	if d.suspended {
		return Use{}, d.unusable(errors.New("it is being removed"))
	}

	d.users++
	return Use{Context: d.tenure.ctx, Release: sync.OnceFunc(d.release)}, nil
}

// Verify returns an *UnusableError unless the disk is in use and still mounted. A mount point
// without its disk looks empty, so nothing may be concluded from the absence of a file until Verify
// has succeeded afterward. It waits for the disk.
func (d *Disk) Verify() error {
	d.verify()

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.tenure == nil {
		return d.unusable(d.why)
	}
	return nil
}

func (d *Disk) release() {
	d.mu.Lock()
	d.users--
	d.mu.Unlock()
	d.supervisor.progress.Signal()
}

// Await says that a replica is waiting for the disk, until done is called. Meanwhile the probes
// write to the disk, which is the only way to see that a device hangs. They do not otherwise, so
// that an idle disk can sleep.
func (d *Disk) Await() (done func()) {
	d.awaited.Add(1)
	return sync.OnceFunc(func() { d.awaited.Add(-1) })
}

// Fail takes the disk out of use because it may have lost a write. If it is the data directory, the
// node stops.
func (d *Disk) Fail(cause error) {
	if d.Name == DataDir {
		d.set.cfg.Fail(cause)
		return
	}

	d.mu.Lock()
	first := !d.lostWrite && !d.dismissed
	if first {
		d.lostWrite = true
		d.endTenureLocked(cause)
	}
	d.mu.Unlock()

	if first {
		d.Dir.Log.Error("this disk has failed, and its copies are stopping; see `holdfast node disk --help`",
			"err", cause)
		d.reportLoss(true /* failed */)
		d.changed()
	}
}

// lose ends a tenure because the disk is no longer there, or cannot be read.
func (d *Disk) lose(ended *tenure, why error) {
	if IsBreakage(why) {
		d.Fail(why)
		return
	}

	d.mu.Lock()
	current := d.tenure == ended
	if current {
		d.endTenureLocked(why)
	}
	d.mu.Unlock()

	if current && !d.retired {
		d.Dir.Log.Error("this disk is gone, and its copies are stopping until it is back", "err", why)
		d.reportLoss(false /* failed */)
	}
	d.changed()
}

func (d *Disk) reportLoss(failed bool) {
	if onLoss := d.set.cfg.OnLoss; onLoss != nil {
		onLoss(failed)
	}
}

// endTenureLocked takes the disk out of use if it is in use, and records the reason in any case.
func (d *Disk) endTenureLocked(why error) {
	d.why = why
	d.found = findings{}
	if d.tenure == nil {
		return
	}

	d.tenure.end(d.unusable(why))
	// Closing the lock file may wait for the disk.
	d.supervisor.work.Go(d.tenure.unlock)
	d.tenure = nil
}

// changed announces that the disk has come into use or gone out of use.
func (d *Disk) changed() {
	d.supervisor.progress.Signal()
	wait.Notify(d.supervisor.choresDue)
	d.set.cfg.Changes.Signal()
}
