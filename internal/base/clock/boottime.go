package clock

import (
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bootTime tells CLOCK_BOOTTIME, nearly always without the system call that Go needs for it: that
// clock is ahead of the monotonic one by as long as the machine has been suspended, and the wall
// clock gets ahead of the monotonic one by the same time in the same moment. So the system call is
// needed only when the wall clock has moved against the monotonic one, and now and then.
//
// The time never steps back, as what it is ahead by only grows.
type bootTime struct {
	boot   func() int64              // CLOCK_BOOTTIME, by a system call
	clocks func() (mono, wall int64) // without one

	checking sync.Mutex
	last     atomic.Pointer[check]
}

// check is what the clocks said when CLOCK_BOOTTIME was read.
type check struct {
	at    int64 // by the monotonic clock
	wall  int64 // how far the wall clock was ahead of it
	ahead int64 // and CLOCK_BOOTTIME: never more than it was in truth
}

const (
	// checkEvery is how long a check holds at most.
	checkEvery = int64(100 * time.Millisecond)
	// checkMoved is how much the wall clock may move against the monotonic one meanwhile. Time
	// daemons slew it by a two thousandth at most.
	checkMoved = int64(time.Millisecond)
	// checkTries is how often a check reads the clocks, as it may be interrupted between them.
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

// check replaces the check old, unless somebody has done so already.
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
		// It never blocks, so the scheduler need not know of it.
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
