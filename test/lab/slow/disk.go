// Package slow provides disks and network links with the delays of real ones. The delays are
// applied outside the machine under test, so every server gets the same ones.
//
// A Disk is attached to a user-mode Linux guest as a SCSI disk (ServeVirtio), or to the
// host as a file for a loop device (Mount). A Line delays the frames of a tap device. They need
// neither netem nor dm-delay, which many kernels lack, and user-mode Linux's own block device does
// not pass flushes on.
package slow

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Speed describes a disk. The zero value adds no delay.
type Speed struct {
	// Flush is how long a flush takes after all earlier writes have been transferred.
	Flush time.Duration
	// Seek is added to each read or write that does not begin where the last one ended.
	Seek time.Duration
	// BytesPerSecond is shared by reads and writes. Zero means no limit.
	BytesPerSecond int64
	// FUA offers a guest writes that are durable without a flush, from when it next scans the disk.
	// A loop device has no such writes.
	FUA bool
}

// HardDisk is the speed of a disk of 7,200 rpm. A flush waits for half a revolution.
var HardDisk = Speed{Seek: 8 * time.Millisecond, Flush: 4 * time.Millisecond, BytesPerSecond: 150e6}

// Counts is what a disk has done so far.
type Counts struct {
	Flushes      int64 `json:"flushes"`
	BytesWritten int64 `json:"bytes_written"`
	// Seeks counts the reads and writes that did not begin where the last one ended, at any speed.
	Seeks     int64 `json:"seeks"`
	Reads     int64 `json:"reads"`
	BytesRead int64 `json:"bytes_read"`
}

// Sub returns what the disk has done since it had the earlier counts.
func (c Counts) Sub(earlier Counts) Counts {
	return Counts{
		Flushes:      c.Flushes - earlier.Flushes,
		BytesWritten: c.BytesWritten - earlier.BytesWritten,
		Seeks:        c.Seeks - earlier.Seeks,
		Reads:        c.Reads - earlier.Reads,
		BytesRead:    c.BytesRead - earlier.BytesRead,
	}
}

// writeCache is how far the acknowledgment of a write may be ahead of its transfer. It keeps the
// disk busy between requests.
const writeCache = 2 * time.Millisecond

// Disk is a disk that has a volatile write cache and serves one request at a time. The kernel's
// block layer merges the flushes that wait for it, as it does for any disk.
type Disk struct {
	medium medium
	size   uint64

	mu     sync.Mutex
	speed  Speed
	counts Counts
	idle   time.Time // when the accepted requests will be complete
	head   uint64    // the offset at which the last read or write ended
}

// NewDisk returns a disk of zeros. Only the parts that are written take up memory.
func NewDisk(size int) (*Disk, error) {
	const flags = unix.MAP_PRIVATE | unix.MAP_ANON | unix.MAP_NORESERVE
	data, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, flags)
	if err != nil {
		return nil, fmt.Errorf("allocate a disk: %w", err)
	}
	_ = unix.Madvise(data, unix.MADV_HUGEPAGE) // only saves page faults
	return &Disk{medium: memory(data), size: uint64(size)}, nil
}

// NewLargeDisk is like NewDisk, but keeps the content in a nameless file in dir. The delays of that
// file come on top of the disk's own.
func NewLargeDisk(dir string, size int64) (*Disk, error) {
	file, err := os.CreateTemp(dir, "disk")
	if err != nil {
		return nil, fmt.Errorf("allocate a disk: %w", err)
	}
	if err := errors.Join(os.Remove(file.Name()), file.Truncate(size)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return &Disk{medium: file, size: uint64(size)}, nil
}

// medium holds the content of a Disk.
type medium interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// memory is a medium in an anonymous mapping.
type memory []byte

func (m memory) ReadAt(b []byte, offset int64) (int, error)  { return copy(b, m[offset:]), nil }
func (m memory) WriteAt(b []byte, offset int64) (int, error) { return copy(m[offset:], b), nil }
func (m memory) Close() error                                { return unix.Munmap(m) }

// Close frees the disk, which must no longer be served.
func (d *Disk) Close() error { return d.medium.Close() }

// SetSpeed changes the speed for future requests.
func (d *Disk) SetSpeed(s Speed) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.speed = s
}

// Speed returns the current speed.
func (d *Disk) Speed() Speed {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.speed
}

// Counts returns the disk's counters.
func (d *Disk) Counts() Counts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts
}

type operation int

const (
	read operation = iota
	write
	flush
)

// schedule accounts for a request that arrives at now, and returns when to acknowledge it.
func (d *Disk) schedule(now time.Time, op operation, offset uint64, bytes int) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.idle.Before(now) {
		d.idle = now
	}
	if op != flush {
		if offset != d.head {
			d.counts.Seeks++
			d.idle = d.idle.Add(d.speed.Seek)
		}
		d.head = offset + uint64(bytes)
	}
	if d.speed.BytesPerSecond > 0 {
		d.idle = d.idle.Add(time.Duration(bytes) * time.Second / time.Duration(d.speed.BytesPerSecond))
	}

	switch op {
	case read:
		d.counts.Reads++
		d.counts.BytesRead += int64(bytes)
	case write:
		d.counts.BytesWritten += int64(bytes)
		return d.idle.Add(-writeCache)
	case flush:
		d.counts.Flushes++
		d.idle = d.idle.Add(d.speed.Flush)
	}
	return d.idle
}

// do carries out a request on consecutive buffers. It returns false if they exceed the disk, or
// if the medium fails.
func (d *Disk) do(op operation, offset uint64, buffers ...[]byte) bool {
	now := time.Now()
	transfer := d.medium.ReadAt
	if op == write {
		transfer = d.medium.WriteAt
	}

	position := offset
	for _, buffer := range buffers {
		if position > d.size || uint64(len(buffer)) > d.size-position {
			return false
		}
		if _, err := transfer(buffer, int64(position)); err != nil {
			return false
		}
		position += uint64(len(buffer))
	}

	due := d.schedule(now, op, offset, int(position-offset))
	for left := time.Until(due); left > 0; left = time.Until(due) {
		ts := unix.NsecToTimespec(int64(left))
		_ = unix.Nanosleep(&ts, nil) // Go's timers round up to a millisecond
	}
	return true
}

// bePunctual dedicates a thread to the calling goroutine, and makes the thread wake up on time even
// if the CPUs are busy. Failures are ignored: the delays only become less exact.
func bePunctual() {
	runtime.LockOSThread() // never unlocked, so that the thread ends with the goroutine
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, 1 /* ns */, 0, 0, 0)

	// The thread asks for a short time slice, which the scheduler runs first. A real-time policy
	// would be harmful: in a garbage collection, such a thread may spin while it waits for an
	// ordinary one on the same CPU, which stops all disks for a second.
	_ = unix.SchedSetAttr(0, &unix.SchedAttr{Nice: -20, Runtime: 100_000, Flags: unix.SCHED_FLAG_RESET_ON_FORK}, 0)
}
