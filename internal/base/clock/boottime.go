package clock

import (
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bootTime reads CLOCK_BOOTTIME, almost always without the system call that Go needs for that
// clock. CLOCK_BOOTTIME is ahead of the monotonic clock by the total time the machine has been
// suspended, and a suspend advances the wall clock relative to the monotonic clock by the same
// amount. The system call is therefore needed only when the wall clock has moved relative to the
// monotonic clock, and periodically.
//
// The result never steps back, because the offset only grows.
type bootTime struct {
	boot   func() int64              // reads CLOCK_BOOTTIME with a system call
	clocks func() (mono, wall int64) // needs no system call

	checking sync.Mutex
	last     atomic.Pointer[check]
}

// check records the state of the clocks when CLOCK_BOOTTIME was read.
type check struct {
	at    int64 // monotonic time
	wall  int64 // offset of the wall clock from the monotonic clock
	ahead int64 // offset of CLOCK_BOOTTIME; never overestimated
}

const (
	// checkEvery is the maximum time for which a check is valid.
	checkEvery = int64(100 * time.Millisecond)
	// checkMoved is how far the wall clock may drift from the monotonic clock between checks. Time
	// daemons slew it by at most 500 ppm.
	checkMoved = int64(time.Millisecond)
	// checkTries is the number of times a check reads the clocks, because it may be preempted
	// between the reads.
	checkTries = 4
)

func (b *bootTime) now() int64 {
	mono, wall := b.clocks()
	c := b.last.Load()
	if c == nil || mono-c.at > checkEvery || max(wall-mono-c.wall, c.wall-wall+mono) > checkMoved {
		c = b.check(c)
	}
	return mono + c.ahead
}

// check replaces old with a new check, unless another goroutine has already done so.
func (b *bootTime) check(old *check) *check {
	b.checking.Lock()
	defer b.checking.Unlock()
	if c := b.last.Load(); c != old {
		return c
	}
	c := new(check)
	if old != nil {
		c.ahead = old.ahead
	}
	for range checkTries {
		boot := b.boot()
		mono, wall := b.clocks()
		c.at, c.wall, c.ahead = mono, wall-mono, max(c.ahead, boot-mono)
	}
	b.last.Store(c)
	return c
}

var started = time.Now()

var system = bootTime{
	boot: func() int64 {
		var ts unix.Timespec
		// The call never blocks, so it can bypass the scheduler.
		if _, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0); errno != 0 {
			// The call cannot fail with these arguments (Linux 2.6.39 and newer).
			panic("clock: CLOCK_BOOTTIME: " + errno.Error())
		}
		return ts.Nano()
	},
	clocks: func() (mono, wall int64) {
		now := time.Now()
		return int64(now.Sub(started)), now.UnixNano()
	},
}
