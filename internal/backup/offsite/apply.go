package offsite

import (
	"context"
	"errors"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/volume"
	"holdfast/internal/volume/snapdiff"
)

// readAheadBytes returns snapdiff.SendOptions.WindowBytes. A hard disk needs about twelve times as
// long to read the usual window as to seek to it.
func readAheadBytes(ctx context.Context) int { return memory.From(ctx).Scale(16 << 20) }

// groupBatches returns the number of batches that applyBatches proposes at once. As many again may
// be waiting.
func groupBatches(ctx context.Context) int { return max(memory.From(ctx).Scale(8), 1) }

// applyBatches applies the batches that produce writes, in order. Those that arrive while others
// are being committed are proposed together, so that they share a flush and a round trip. count is
// called from another goroutine for what has been applied.
func (js *Jobs) applyBatches(
	ctx context.Context, job memory.Job,
	produce func(write func(*snapdiff.Batch) error) error, count func(snapdiff.Amount),
) (err error) {
	waiting := groupBatches(ctx) - 1
	release, mayGroup := memory.From(ctx).TryExtra(job, 2*waiting*snapdiff.MaxBatchData)
	defer release()
	if !mayGroup {
		waiting = 0
	}

	queue := make(chan queuedBatch, waiting)
	stopped := make(chan struct{})
	applied := wait.Fork(func() error {
		defer close(stopped)
		return js.applyQueue(ctx, queue, count)
	})
	defer func() {
		close(queue)
		if applyErr := applied(); applyErr != nil {
			err = applyErr
		}
	}()

	return produce(func(batch *snapdiff.Batch) error {
		select {
		case queue <- queuedBatch{payload: batch.Encode(), amount: amountOf(batch.Changes)}:
			return nil
		case <-stopped:
			return applied()
		}
	})
}

// queuedBatch is an encoded batch.
type queuedBatch struct {
	payload []byte
	amount  snapdiff.Amount
}

// applyQueue applies batches until the queue is closed, or one of them fails.
func (js *Jobs) applyQueue(ctx context.Context, queue <-chan queuedBatch, count func(snapdiff.Amount)) error {
	// A client's write would have to wait for a whole group. Groups therefore form only after the
	// log has had no other entries for this long.
	const quietTime = time.Second
	quietSince := time.Now()
	index := js.Volume.Applied()

	for first := range queue {
		group := [][]byte{first.payload}
		amount := first.amount
		for len(queue) > 0 && len(group) <= cap(queue) && time.Since(quietSince) >= quietTime {
			next := <-queue
			group = append(group, next.payload)
			amount = amount.Plus(next.amount)
		}

		if err := js.applyGroup(ctx, group); err != nil {
			return err
		}
		count(amount)

		expected := index + uint64(len(group))
		index = js.Volume.Applied()
		if index > expected {
			quietSince = time.Now()
		}
	}
	return nil
}

// applyGroup is like exec for consecutive batches. Each names the cursor of the one before. If one
// is refused, so are therefore all that follow it, and they can be repeated in turn.
func (js *Jobs) applyGroup(ctx context.Context, group [][]byte) error {
	if len(group) > 1 {
		applied, err := js.tryGroup(ctx, group)

		// A disk that has no room for the group may still have it for one batch at a time.
		repeatable := errors.Is(err, cause.Busy) || errors.Is(err, gateway.AwaitLog) || errors.Is(err, cause.NoSpace)
		if !repeatable {
			return err
		}
		group = group[applied:]
	}

	for _, payload := range group {
		if err := js.exec(ctx, volume.EntryReceive, payload); err != nil {
			return err
		}
	}
	return nil
}

// tryGroup proposes batches once, and returns how many were applied. Like exec, it waits for their
// outcome even if ctx ends.
func (js *Jobs) tryGroup(ctx context.Context, group [][]byte) (applied int, _ error) {
	js.groupMu.RLock()
	defer js.groupMu.RUnlock()

	if ctx.Err() != nil {
		return 0, context.Cause(ctx)
	}
	return js.Volume.TryExecAll(js.ctx, volume.EntryReceive, group)
}
