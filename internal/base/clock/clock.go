// Package clock reads the machine's clocks.
package clock

import (
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Clock is a machine's clocks and its source of random numbers. System documents the methods.
type Clock interface {
	Now() time.Time
	WallNS() int64
	MonotonicNS() int64
	Random() uint64
	Boot() string
}

// System is this machine's Clock. A node gets it through package platform.
type System struct{}

// Now reads the wall clock.
func (System) Now() time.Time { return time.Now() }

// WallNS returns the time since the epoch in nanoseconds.
func (System) WallNS() int64 { return time.Now().UnixNano() }

// MonotonicNS returns CLOCK_BOOTTIME in nanoseconds. That clock never steps and keeps counting
// while the machine is suspended, so leases expire during a suspend.
func (System) MonotonicNS() int64 { return system.now() }

// Random returns a random number.
func (System) Random() uint64 { return rand.Uint64() }

// ID returns a random unique identifier.
func ID() string { return strconv.FormatUint(rand.Uint64(), 36) }

// Boot returns the kernel's identifier of the machine's current boot, or "" if it cannot be read.
func (System) Boot() string { return boot() }

var boot = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})
