package volumeserver

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/cause"
)

func TestWorkerPace(t *testing.T) {
	const ms = time.Millisecond
	for _, tc := range []struct {
		name          string
		commit, apply time.Duration
		outcome       error
		steps         int64 // in three seconds
	}{
		{name: "fast disk", commit: 2 * ms, apply: 4 * ms, steps: 250},
		{name: "slow commit", commit: 96 * ms, apply: 4 * ms, steps: 30},
		{name: "slow apply", commit: 2 * ms, apply: 100 * ms, steps: 10},
		{name: "refused", outcome: cause.NoSpace, steps: 8},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var pending atomic.Bool
				var steps atomic.Int64
				w := &worker{hasWork: pending.Load, wake: make(chan struct{}, 1)}
				w.step = func(context.Context) error {
					steps.Add(1)
					time.Sleep(tc.commit + tc.apply)
					w.lastStepNS.Store(int64(tc.apply))
					return tc.outcome
				}

				// There is work for just under three seconds, between two idle hours.
				go w.run(t.Context())
				time.Sleep(time.Hour)
				pending.Store(true)
				w.applied()
				time.Sleep(3*time.Second - ms/2)
				pending.Store(false)
				time.Sleep(time.Hour)

				if steps.Load() != tc.steps {
					t.Errorf("%d steps, want %d", steps.Load(), tc.steps)
				}
			})
		})
	}
}
