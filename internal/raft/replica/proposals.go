package replica

import (
	"cmp"
	"context"
	"sync"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/storage/wal"
)

// proposals is the queue of entries waiting for the run loop. It is open while this replica is the
// leader, and closing it drops its contents.
type proposals struct {
	limit int64
	wake  func(waiting int64) // called with the number of bytes that Raft has not accepted yet

	mu          sync.Mutex
	isOpen      bool
	closeReason error // why it is closed; ErrNotLeader if nil
	// closeCount is the number of times that the queue was closed. It keeps a proposal that is
	// waiting for space from being accepted in a later term.
	closeCount uint64
	list       [][]byte
	sums       wal.Sums      // of the large entries in list
	bytes      int64         // accepted and not yet released, including entries already taken from list
	spaceFreed chan struct{} // closed, and replaced, when bytes shrinks or the queue closes
	// Proposals wait for space in two lines, so that small ones do not wait behind large ones. Only
	// the first of each line watches spaceFreed, or each release would wake thousands of clients.
	// These channels are closed when the last proposal of the line leaves it.
	lastSmall, lastLarge chan struct{}
}

// add queues data; it waits while the queue is full.
func (p *proposals) add(ctx context.Context, data []byte) error {
	// If the queue closes and reopens during the wait, the entry must not be accepted in the later
	// term.
	p.mu.Lock()
	closesAtStart := p.closeCount
	p.mu.Unlock()

	// The proposer has the data in its processor's cache, and holds up no other connection.
	sums := core.SumsFor(data)

	var leftLine chan struct{} // nil until the proposal has to wait
	defer func() {
		if leftLine != nil {
			close(leftLine)
		}
	}()

	for {
		p.mu.Lock()
		stayedOpen := p.isOpen && p.closeCount == closesAtStart
		if !stayedOpen {
			defer p.mu.Unlock()
			if p.closeReason != nil {
				return p.closeReason
			}
			return core.ErrNotLeader
		}

		// An empty queue accepts any entry, or one that exceeds the limit would wait forever.
		fits := p.bytes == 0 || p.bytes+int64(len(data)) <= p.limit
		if fits {
			p.bytes += int64(len(data))
			p.list = append(p.list, data)
			p.sums = append(p.sums, sums...)
			waiting := p.bytes
			p.mu.Unlock()
			p.wake(waiting)
			return nil
		}

		retry := p.spaceFreed
		if leftLine == nil {
			leftLine = make(chan struct{})
			retry = cmp.Or(p.lineUpLocked(len(data), leftLine), retry)
		}
		p.mu.Unlock()

		if err := wait.For(ctx, retry); err != nil {
			return err
		}
	}
}

// lineUpLocked puts a proposal of size bytes at the end of its line. The caller closes left when it
// leaves the line. The result is the same channel of the proposal before it, or nil.
func (p *proposals) lineUpLocked(size int, left chan struct{}) (previous chan struct{}) {
	last := &p.lastSmall
	if size > core.SmallBytes {
		last = &p.lastLarge
	}

	previous = *last
	*last = left
	return previous
}

// take returns the queued entries and their checksums. Their bytes count against the limit until
// release.
func (p *proposals) take() ([][]byte, wal.Sums) {
	p.mu.Lock()
	defer p.mu.Unlock()

	list := p.list
	sums := p.sums
	if len(list) == 0 {
		return nil, nil
	}

	// The next batch is likely to be as long as this one.
	p.list = make([][]byte, 0, len(list))
	p.sums = nil
	return list, sums
}

// waitingBytes returns the size of the entries that Raft has not accepted yet.
func (p *proposals) waitingBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.bytes
}

// release frees n bytes of queue space.
func (p *proposals) release(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n > 0 {
		// close may have reset the count since these bytes were taken.
		p.bytes -= min(n, p.bytes)
		p.wakeWaitersLocked()
	}
}

// open makes the queue accept entries, unless the replica has stopped.
func (p *proposals) open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closeReason != ErrStopped {
		p.isOpen = true
		p.closeReason = nil
	}
}

// pause makes add return ErrTransferring, for the duration of a leadership transfer. Unlike close,
// it keeps the queued entries.
func (p *proposals) pause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isOpen {
		p.isOpen = false
		p.closeReason = core.ErrTransferring
		p.wakeWaitersLocked()
	}
}

// close drops the queued entries and makes add return reason. ErrStopped is final, and is not
// replaced by a later reason.
func (p *proposals) close(reason error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.isOpen = false
	p.closeCount++
	if p.closeReason != ErrStopped {
		p.closeReason = reason
	}

	p.list = nil
	p.sums = nil
	p.bytes = 0
	p.wakeWaitersLocked()
}

func (p *proposals) wakeWaitersLocked() {
	close(p.spaceFreed)
	p.spaceFreed = make(chan struct{})
}
