package replicas

import (
	"context"
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

// turn lets one replica at a time do something. Unlike a lock, it passes on if its holder is stuck,
// so it may be used only to save resources, and never for safety. The zero value is ready for use.
type turn struct {
	mu     sync.Mutex
	holder *turnHolder // nil if the turn is free
	freed  wait.Changes
}

type turnHolder struct {
	since   time.Time
	isStuck func(held time.Duration) bool
}

// turnPoll is how often a waiting replica checks whether the holder is stuck.
const turnPoll = time.Second

// take waits for the turn, and returns the function that ends it. Later callers
// ask isStuck, which must not block, whether they may go on nevertheless.
func (t *turn) take(ctx context.Context, isStuck func(held time.Duration) bool) (end func(), err error) {
	for {
		freed := t.freed.Next()
		holder := &turnHolder{since: time.Now(), isStuck: isStuck}
		if t.tryTake(holder) {
			return func() { t.end(holder) }, nil
		}
		if !wait.AtMost(ctx, turnPoll, freed) {
			return nil, ctx.Err()
		}
	}
}

func (t *turn) tryTake(holder *turnHolder) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.holder != nil && !t.holder.isStuck(time.Since(t.holder.since)) {
		return false
	}
	t.holder = holder
	return true
}

func (t *turn) end(holder *turnHolder) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.holder == holder {
		t.holder = nil
		t.freed.Signal()
	}
}
