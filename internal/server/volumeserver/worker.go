package volumeserver

import (
	"context"
	"sync/atomic"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/quarantine"
	"holdfast/internal/volume"
)

const (
	// workShare limits the volume's background work to one part in workShare of the time, because
	// clients wait while a step is applied.
	workShare = 3
	// The pause after a step that could do nothing doubles from minWorkRetry to maxWorkRetry.
	minWorkRetry, maxWorkRetry = 20 * time.Millisecond, time.Second
)

// worker proposes the steps of the volume's background work, one at a time, while this node leads.
type worker struct {
	hasWork func() bool
	step    func(ctx context.Context) error

	idle       atomic.Bool // run is waiting for wake
	wake       chan struct{}
	lastStepNS atomic.Int64 // how long the last step took to apply

	// stepIndex is the entry of the last step. stepBegan changes only after that entry is finished.
	stepIndex atomic.Uint64
	stepBegan time.Time
}

func newWorker(v *volume.Volume, gate *gateway.Gateway) *worker {
	return &worker{
		hasWork: v.HasWork,
		step:    func(ctx context.Context) error { return gate.Exec(ctx, volume.EntryWork, nil) },
		wake:    make(chan struct{}, 1),
	}
}

// beginStep starts timing the step at index, because its duration sets the pace of the work.
func (w *worker) beginStep(index uint64) {
	w.stepBegan = time.Now()
	w.stepIndex.Store(index)
}

// endStep is called with the index of each finished entry, which may be that of the step.
func (w *worker) endStep(index uint64) {
	if w.stepIndex.Load() == index {
		w.lastStepNS.Store(int64(time.Since(w.stepBegan)))
	}
}

// applied is called after entries were applied, which is the only way in which work arises.
func (w *worker) applied() {
	if w.idle.Load() && w.hasWork() {
		wait.Notify(w.wake)
	}
}

// run works until ctx is done.
func (w *worker) run(ctx context.Context) {
	retry := minWorkRetry
	for w.awaitWork(ctx) {
		pace.TurnstileFrom(ctx).Yield(ctx)

		began := time.Now()
		err := quarantine.Run(ctx, "the work on snapshots and deleted files", func() error {
			return w.step(ctx)
		})
		if err != nil {
			// The status reports what keeps the work from continuing.
			wait.Pause(ctx, retry)
			retry = min(2*retry, maxWorkRetry)
			continue
		}
		retry = minWorkRetry

		// Clients were served while the step was being committed, so that time counts as theirs.
		period := workShare * time.Duration(w.lastStepNS.Load())
		wait.Pause(ctx, period-time.Since(began))
	}
}

// awaitWork waits until there is work. It returns false when ctx is done.
func (w *worker) awaitWork(ctx context.Context) bool {
	defer w.idle.Store(false)

	for ctx.Err() == nil {
		// The flag is set first, so that applied reports any work that arises after the test.
		w.idle.Store(true)
		if w.hasWork() {
			return true
		}
		_ = wait.For(ctx, w.wake)
	}
	return false
}
