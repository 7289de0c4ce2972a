package serving

import (
	"fmt"
	"sync/atomic"
	"time"
)

// Watch knows how long the requests under way at a node have waited, and whether any is being
// answered. Begin and End cost one atomic addition each; requests are told apart only by the slot
// of time in which they began.
type Watch struct {
	current atomic.Uint32 // the slot for those that begin now
	slots   [watchSlots]slot

	// What follows is Look's, which is called by one goroutine at a time.
	ended int64 // requests that had ended at the last look, by the counts of slots
	base  int64 // what slots had counted before they were used again
	moved int64 // when an end was seen last, or there was nothing to wait for
	// free is from when on requests could be answered, as far as this node is concerned.
	free int64
	// queued is when requests waited for their turn last, while others were answered.
	queued int64
}

// watchSlots is how many there are. One that still has a request under way is passed over, so none
// is mistaken for a younger one.
const watchSlots = 32

// WatchInterval is how often Look is to be called. It is the length of a slot.
const WatchInterval = 100 * time.Millisecond

// slot counts the requests that began while it was the current one.
type slot struct {
	counts atomic.Uint64 // begun requests in the upper half, those that have ended in the lower
	until  int64         // when it ceased to be the current one
}

const oneBegun = 1 << 32

func parts(counts uint64) (begun, ended int64) {
	return int64(counts >> 32), int64(counts & (oneBegun - 1))
}

// Begin counts a request. What it returns is for End.
func (w *Watch) Begin() uint32 {
	i := w.current.Load()
	w.slots[i].counts.Add(oneBegun)
	return i
}

// End tells that a request is answered or dropped.
func (w *Watch) End(slot uint32) { w.slots[slot].counts.Add(1) }

// Stall says how requests wait at a node.
type Stall struct {
	// Waiting is how many requests are under way.
	Waiting int
	// Oldest is how long the oldest of them has waited, at least.
	Oldest time.Duration
	// Still is for how long none was answered, while some waited.
	Still time.Duration
	// Kept is how long the oldest request has waited in all, also while this node could not answer.
	// A leader whose lease runs out and comes back each second keeps its clients waiting as well.
	Kept time.Duration
}

// Timeouts after which a leader does not serve, as far as a client can tell.
const (
	// StillTimeout is for Stall.Still. It is longer than what a good disk takes at its worst, and
	// longer than the node itself ever holds requests back.
	StillTimeout = 1200 * time.Millisecond
	// OldestTimeout is for a request that waits while others are answered.
	OldestTimeout = 2 * time.Second
)

// Waits returns how long clients have waited for an answer that this node fails to give, 0 if it
// serves.
func (s Stall) Waits() time.Duration {
	if s.Still >= StillTimeout || s.Oldest >= OldestTimeout {
		return s.Oldest
	}
	return 0
}

// String says why a node does not serve.
func (s Stall) String() string {
	requests := "a request has"
	if s.Waiting > 1 {
		requests = fmt.Sprintf("%d requests have", s.Waiting)
	}
	if s.Still >= StillTimeout {
		return fmt.Sprintf("%s waited for up to %v, and none was answered", requests, s.Oldest.Round(WatchInterval))
	}
	return fmt.Sprintf("a request has waited for %v, while others were answered", s.Oldest.Round(WatchInterval))
}

// Look returns how requests wait at now, in monotonic nanoseconds. able tells whether this node
// could answer them, as far as it knows; while it could not, because its lease ran out, they do not
// count as waiting for it. queued tells that requests wait for their turn, as somebody has sent
// more than the disks take at once: that his last ones are old means nothing then, as long as
// others move.
func (w *Watch) Look(now int64, able, queued bool) Stall {
	var s Stall
	current := w.current.Load()
	ended, oldest := w.base, now
	for i := range w.slots {
		b, e := parts(w.slots[i].counts.Load())
		ended += e
		if b == e {
			continue
		}
		s.Waiting += int(b - e)
		if uint32(i) != current {
			oldest = min(oldest, w.slots[i].until)
		}
	}
	if !able {
		w.free = now
	}
	if ended != w.ended || s.Waiting == 0 || !able {
		w.ended, w.moved = ended, now
	}
	s.Still = time.Duration(now - max(oldest, w.free, w.moved))
	if s.Still < StillTimeout {
		if queued {
			w.queued = now
		}
		oldest = max(oldest, w.queued)
	}
	s.Kept = time.Duration(now - oldest)
	s.Oldest = time.Duration(now - max(oldest, w.free))
	w.turn(now)
	return s
}

// turn makes a slot the current one that has no request under way. If there is none, the current
// one continues.
func (w *Watch) turn(now int64) {
	current := w.current.Load()
	for n := uint32(1); n < watchSlots; n++ {
		i := (current + n) % watchSlots
		s := &w.slots[i]
		counts := s.counts.Load()
		b, e := parts(counts)
		// A request that took its slot long ago and counts itself only now makes the exchange fail.
		if b == e && s.counts.CompareAndSwap(counts, 0) {
			w.base += e
			w.slots[current].until = now
			w.current.Store(i)
			return
		}
	}
}
