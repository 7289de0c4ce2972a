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

// System is the machine's clock.
type System struct{}

// WallNS returns the time since the epoch in nanoseconds.
func (System) WallNS() int64 { return time.Now().UnixNano() }

// MonotonicNS returns CLOCK_BOOTTIME in nanoseconds. That clock never steps and keeps counting
// while the machine is suspended, so leases expire during a suspend.
func (System) MonotonicNS() int64 { return system.now() }

// Random returns a random number.
func (System) Random() uint64 { return rand.Uint64() }

// ID returns a random unique identifier.
func (s System) ID() string { return strconv.FormatUint(s.Random(), 36) }

// Boot returns the kernel's identifier of the machine's current boot, or "" if it cannot be read.
var Boot = sync.OnceValue(func() string {
	id, _ := os.ReadFile("/proc/sys/kernel/random/boot_id")
	return strings.TrimSpace(string(id))
})
