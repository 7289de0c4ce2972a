package heal

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"holdfast/internal/base/wait"
)

// Scheduler provides all of a Healer's time and concurrency, so that the simulator can run it in a
// reproducible order.
type Scheduler interface {
	Now() time.Time
	// Pause waits for d or until ctx is done.
	Pause(ctx context.Context, d time.Duration)
	// Receive waits for a value from c. It returns false if ctx is done first.
	Receive(ctx context.Context, c <-chan struct{}) bool
	// WithTimeout returns the context for a Source.Fetch.
	WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc)
	// Group is like errgroup.WithContext, for at most limit functions at a time.
	Group(ctx context.Context, limit int) (Group, context.Context)
}

// Group is the part of errgroup.Group that a Healer uses.
type Group interface {
	Go(f func() error)
	Wait() error
}

func (h *Healer) now() time.Time                  { return h.Scheduler.Now() }
func (h *Healer) since(t time.Time) time.Duration { return h.now().Sub(t) }

// goRuntime is the Scheduler of a node.
type goRuntime struct{}

func (goRuntime) Now() time.Time                             { return time.Now() }
func (goRuntime) Pause(ctx context.Context, d time.Duration) { wait.Pause(ctx, d) }

func (goRuntime) Receive(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-c:
		return true
	}
}

func (goRuntime) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d)
}

func (goRuntime) Group(ctx context.Context, limit int) (Group, context.Context) {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(limit)
	return g, ctx
}
