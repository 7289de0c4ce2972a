package apiserver

import (
	"context"
	"time"

	"holdfast/internal/base/wait"
)

const (
	// restFactor is the pause after a costly request, as a multiple of its duration.
	restFactor = 4
	maxRest    = 10 * time.Second
)

// paced paces a handler that loads the disks, for callers that may only read. Their requests run
// one at a time and with pauses, so that they cannot slow NFS clients down.
func paced[In, Out any](
	handle func(context.Context, string, In) (Out, error),
) func(context.Context, string, In) (Out, error) {
	// Only the request that has taken the channel's one value may run. The value is the earliest
	// time at which it may start.
	turn := make(chan time.Time, 1)
	turn <- time.Time{}

	return func(ctx context.Context, name string, options In) (result Out, err error) {
		if !CallerOf(ctx).ReadOnly() {
			return handle(ctx, name, options)
		}

		var next time.Time
		select {
		case <-ctx.Done():
			return result, ctx.Err()
		case next = <-turn:
		}
		// Pass the turn on. If the handler runs, next has been moved to the end of the pause by
		// then.
		defer func() { turn <- next }()

		wait.Pause(ctx, time.Until(next))
		if ctx.Err() != nil {
			return result, ctx.Err()
		}

		began := time.Now()
		result, err = handle(ctx, name, options)
		rest := min(restFactor*time.Since(began), maxRest)
		next = time.Now().Add(rest)
		if err != nil {
			return result, err
		}
		return result, ctx.Err()
	}
}
