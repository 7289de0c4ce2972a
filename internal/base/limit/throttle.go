package limit

import (
	"context"
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

// piecesPerSecond keeps a throttled stream smooth, and lets a new rate take effect soon.
const piecesPerSecond = 10

// Throttle paces streams of bytes, so that together they keep to a rate that may change at any
// time. It is safe for concurrent use. A nil Throttle has no limit.
type Throttle struct {
	rate func() uint64

	mu       sync.Mutex
	paidUpTo time.Time // when the bytes that have been granted will have had their time
}

// NewThrottle returns a Throttle. rate returns the current bytes per second, or 0 for no limit.
func NewThrottle(rate func() uint64) *Throttle { return &Throttle{rate: rate} }

// Take waits until a stream may continue, and returns how many of the wanted bytes it may send.
// limited reports whether a limit applies. Take fails only if ctx ends while it waits.
func (t *Throttle) Take(ctx context.Context, wanted int) (granted int, limited bool, _ error) {
	if t == nil {
		return wanted, false, nil
	}
	rate := t.rate()
	if rate == 0 {
		return wanted, false, nil
	}

	granted = int(min(uint64(wanted), rate/piecesPerSecond+1))
	cost := time.Duration(float64(granted) / float64(rate) * float64(time.Second))
	if delay := t.reserve(cost); delay > 0 {
		wait.Pause(ctx, delay)
	}
	return granted, true, context.Cause(ctx)
}

// reserve takes the next free period of the given length, and returns the time until its start.
func (t *Throttle) reserve(length time.Duration) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	// A little unused time carries over, or timers that fire late would lower the rate.
	now := time.Now()
	start := now.Add(-time.Second / piecesPerSecond)
	if t.paidUpTo.After(start) {
		start = t.paidUpTo
	}

	t.paidUpTo = start.Add(length)
	return start.Sub(now)
}

// Write passes data to write in the pieces that Take grants, and returns the bytes written.
func (t *Throttle) Write(
	ctx context.Context, data []byte, write func(piece []byte, limited bool) error,
) (written int, _ error) {
	for written < len(data) {
		granted, limited, err := t.Take(ctx, len(data)-written)
		if err != nil {
			return written, err
		}
		if err := write(data[written:written+granted], limited); err != nil {
			return written, err
		}
		written += granted
	}
	return written, nil
}
