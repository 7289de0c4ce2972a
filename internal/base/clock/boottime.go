package clock

import (
	"sync"
	"sync/atomic"
	"time"
)

// bootTime provides the value of CLOCK_BOOTTIME while avoiding almost all of the system calls that
// Go needs to read that clock. It adds a cached offset, the total time the machine has been
// suspended, to the monotonic clock. A suspend also shifts the wall clock relative to the monotonic
// clock, so the offset needs to be refreshed only when such a shift is seen, and periodically.
//
// The result never steps back, because the offset only grows.
type bootTime struct {
	boot   func() int64              // reads CLOCK_BOOTTIME with a system call
	clocks func() (mono, wall int64) // needs no system call

	checking  sync.Mutex
	lastCheck atomic.Pointer[check]
}

// check records the state of the clocks when CLOCK_BOOTTIME was read.
type check struct {
	monotonicNS  int64 // monotonic time
	wallOffsetNS int64 // offset of the wall clock from the monotonic clock
	bootOffsetNS int64 // offset of CLOCK_BOOTTIME; never overestimated
}

const (
	// checkEvery is the maximum time for which a check is valid.
	checkEvery = int64(100 * time.Millisecond)
	// maxWallDrift is how far the wall clock may drift from the monotonic clock before a new check
	// is needed. Time daemons slew the wall clock by at most 500 ppm.
	maxWallDrift = int64(time.Millisecond)
	// checkTries is the number of times a check samples the clocks. One sample is not enough,
	// because the goroutine may be preempted between reading one clock and the next.
	checkTries = 4
)

// outdated reports whether the check is too old, or the machine may have been suspended since.
func (c *check) outdated(mono, wall int64) bool {
	// During a suspend, the wall clock advances and the monotonic clock does not.
	drift := wall - mono - c.wallOffsetNS
	return mono-c.monotonicNS > checkEvery || max(drift, -drift) > maxWallDrift
}

// now returns CLOCK_BOOTTIME in nanoseconds, as the monotonic time plus the cached offset.
func (b *bootTime) now() int64 {
	mono, wall := b.clocks()
	last := b.lastCheck.Load()
	if last == nil || last.outdated(mono, wall) {
		last = b.check(last)
	}
	return mono + last.bootOffsetNS
}

// check measures the offsets between the clocks again, and stores and returns the result. old is
// the measurement that the caller found outdated, or nil. If another goroutine has replaced old
// meanwhile, that goroutine's result is returned instead.
func (b *bootTime) check(old *check) *check {
	b.checking.Lock()
	defer b.checking.Unlock()

	if last := b.lastCheck.Load(); last != old {
		return last
	}

	// The offset must never shrink, or the time would step back.
	fresh := new(check)
	if old != nil {
		fresh.bootOffsetNS = old.bootOffsetNS
	}

	// CLOCK_BOOTTIME is read first, so a delay between the readings can only make the offset look
	// too small. The largest sample is therefore the best.
	for range checkTries {
		boot := b.boot()
		mono, wall := b.clocks()
		fresh.monotonicNS = mono
		fresh.wallOffsetNS = wall - mono
		fresh.bootOffsetNS = max(fresh.bootOffsetNS, boot-mono)
	}

	b.lastCheck.Store(fresh)
	return fresh
}

var started = time.Now()

var system = bootTime{
	boot: sinceBoot,
	clocks: func() (mono, wall int64) {
		now := time.Now()
		return int64(now.Sub(started)), now.UnixNano()
	},
}
