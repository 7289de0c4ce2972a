package replica

import (
	"context"
	"math"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/wait"
)

// memoryTimeout is how long a message waits for memory before it is dropped, as a network would
// drop it. It is short, because messages for other groups or members wait behind it.
const memoryTimeout = 100 * time.Millisecond

// unwritten counts the entries that a follower has received, and not yet written, against the
// memory that all groups of its node share. A leader's window does not bound that sum, and the
// leader may have far more memory.
//
// Without memory, the connection's reader waits, so that TCP slows the leader down. Dropping the
// entries at once would make the leader send its whole window again and again.
type unwritten struct {
	pool     *memory.Pool
	owner    memory.Owner
	released wait.Changes

	mu     sync.Mutex
	bytes  int
	stuck  bool // a message has waited in vain, and nothing has been written since
	closed bool
	// waitingBytes of the bytes wait for the entries after gapIndex; see core.Core.Waiting.
	waitingBytes int
	gapIndex     uint64

	// These are guarded by Replica.loopMu.
	finishedAppends int64
	holds           []hold
}

// hold is memory that is in use until finishedAppends reaches untilAppends.
type hold struct {
	bytes        int
	untilAppends int64
}

// entryBytes returns the size of the data in messages.
func entryBytes(msgs []raftpb.Message) (bytes int) {
	for i := range msgs {
		bytes += dataBytes(msgs[i].Entries)
	}
	return bytes
}

// previousIndex returns the lowest index that precedes the entries of one of the messages.
func previousIndex(msgs []raftpb.Message) uint64 {
	lowest := uint64(math.MaxUint64)
	for i := range msgs {
		if len(msgs[i].Entries) > 0 {
			lowest = min(lowest, msgs[i].Index)
		}
	}
	return lowest
}

// acquire takes memory for received entries that follow the entry at previous, and reports whether
// it did within memoryTimeout.
func (u *unwritten) acquire(ctx context.Context, bytes int, previous uint64) bool {
	if u.pool == nil || bytes == 0 {
		return true
	}
	taken, mayWait := u.try(bytes, previous)
	if taken || !mayWait {
		return taken
	}

	ctx, cancel := context.WithTimeout(ctx, memoryTimeout)
	defer cancel()
	_ = u.released.Until(ctx, func() bool { // taken has the result
		taken, _ = u.try(bytes, previous)
		return taken
	})

	u.mu.Lock()
	defer u.mu.Unlock()
	u.stuck = !taken
	return taken
}

func (u *unwritten) try(bytes int, previous uint64) (taken, mayWait bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	// Entries that wait for these ones cannot make room for them.
	fillsGap := u.bytes == u.waitingBytes && previous <= u.gapIndex

	switch {
	case u.closed:
		return false, false
	case u.bytes == 0 || fillsGap:
		// Every group makes progress, even if the others are stuck with all of the memory.
		u.pool.Overdraw(u.owner, bytes)
	case !u.pool.TryAcquire(u.owner, bytes):
		return false, !u.stuck
	}
	u.bytes += bytes
	return true, false
}

// setWaiting records the result of core.Core.Waiting.
func (u *unwritten) setWaiting(bytes, gapIndex uint64) {
	if bytes > 0 {
		defer u.released.Signal() // the entries that fill the gap may be waiting for memory
	}
	u.mu.Lock()
	defer u.mu.Unlock()

	u.waitingBytes = int(bytes)
	u.gapIndex = gapIndex
}

// advance ends a loop iteration, which has given Raft the received bytes and seen finished appends
// end. Whatever Raft has kept of those bytes is in the appends that are now pending.
func (u *unwritten) advance(received, finished int, pending int64) {
	if u.pool == nil {
		return
	}

	u.finishedAppends += int64(finished)
	if received > 0 {
		u.holds = append(u.holds, hold{bytes: received, untilAppends: u.finishedAppends + pending})
	}

	written := 0
	for len(u.holds) > 0 && u.holds[0].untilAppends <= u.finishedAppends {
		written += u.holds[0].bytes
		u.holds = u.holds[1:]
	}
	u.release(written)
}

func (u *unwritten) release(bytes int) {
	if u.pool == nil || bytes == 0 {
		return
	}
	defer u.released.Signal()
	u.mu.Lock()
	defer u.mu.Unlock()

	if !u.closed {
		u.bytes -= bytes
		u.stuck = false
		u.pool.Release(u.owner, bytes)
	}
}

// close releases all memory, and makes acquire fail from now on.
func (u *unwritten) close() {
	u.mu.Lock()
	defer u.mu.Unlock()

	u.pool.Release(u.owner, u.bytes)
	u.bytes = 0
	u.closed = true
}
