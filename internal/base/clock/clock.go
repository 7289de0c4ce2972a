// Package clock reads the machine's clocks.
package clock

import (
	"math/rand/v2"
	"strconv"
	"time"
)

// System is the machine's clock.
type System struct{}

// WallNS returns the time since the epoch in nanoseconds.
func (System) WallNS() int64 { return time.Now().UnixNano() }

// MonotonicNS returns CLOCK_BOOTTIME: it never steps, and it counts while the machine is suspended,
// so that a lease runs out meanwhile.
func (System) MonotonicNS() int64 { return system.now() }

// Random returns a random number.
func (System) Random() uint64 { return rand.Uint64() }

// ID draws a name that nothing else has.
func (s System) ID() string { return strconv.FormatUint(s.Random(), 36) }
