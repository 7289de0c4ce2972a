package pace

import (
	"context"
	"time"
)

// Span is a period in which a node measures something. The zero value is never disturbed.
type Span struct {
	meter   *Meter
	began   time.Time
	stalled time.Duration // Meter.Stalled at the beginning
}

// Begin returns a Span that lasts from now until its methods are called.
func (m *Meter) Begin() Span {
	return Span{meter: m, began: time.Now(), stalled: m.Stalled()}
}

// Stalled returns for how long the process was stalled during the span.
func (s Span) Stalled() time.Duration { return s.meter.Stalled() - s.stalled }

// Disturbed reports whether the process was stalled for most of the span, so that a delay in it
// says nothing about others. Shorter stalls do not count, or a busy node would detect no fault.
func (s Span) Disturbed() bool { return s.Stalled() > time.Since(s.began)/2 }

// WithTimeout is like context.WithTimeout, for one answer of another node. It adds the Allowance of
// the context's Meter.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, timeout+From(ctx).Allowance())
}
