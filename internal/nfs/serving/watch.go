package serving

import (
	"cmp"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Watch tracks how long a node's in-flight requests have waited, and whether any are being
// answered. Begin and End cost one atomic addition each, because requests are distinguished only by
// the time slot in which they started.
type Watch struct {
	current atomic.Uint32 // the slot for requests that start now
	slots   [watchSlots]slot

	// The following fields are owned by Sample, which is called by one goroutine at a time.
	completedAtLastSample  int64  // total number of completed requests at the last sample
	completedInReusedSlots int64  // completed requests carried over from slots that have been reused
	lastProgress           moment // the last time that a request had completed or none was waiting
	// ableSince is the time at which this node last became able to answer requests.
	ableSince moment
	// lastQueued is the last time that requests were queued while others were being answered.
	lastQueued moment
	paused     time.Duration // see SetPaused
}

// moment is a point in time, with the total time for which the process had been paused by then.
type moment struct {
	ns     int64
	paused time.Duration
}

// ranSince returns for how long the process has run between the latest of the given moments and m.
func (m moment) ranSince(moments ...moment) time.Duration {
	latest := slices.MaxFunc(moments, func(a, b moment) int { return cmp.Compare(a.ns, b.ns) })
	return max(time.Duration(m.ns-latest.ns)-(m.paused-latest.paused), 0)
}

// watchSlots is the number of slots. A slot that still has a request in flight is not reused, so
// that an old request is never mistaken for a newer one.
const watchSlots = 32

// WatchInterval is how often Sample should be called. It is the length of a slot.
const WatchInterval = 100 * time.Millisecond

// slot counts the requests that started while it was the current slot.
type slot struct {
	counts atomic.Uint64 // started requests in the upper half, completed requests in the lower half
	end    moment        // when it stopped being the current slot
}

// Adding these to slot.counts changes the number of started requests.
const (
	oneStarted      = 1 << 32
	minusOneStarted = ^uint64(oneStarted - 1) // the two's complement
)

// splitCounts returns the two halves of slot.counts.
func splitCounts(counts uint64) (begun, ended int64) {
	return int64(counts >> 32), int64(counts & (oneStarted - 1))
}

// Begin counts a new request and returns the value to pass to End.
func (w *Watch) Begin() uint32 {
	i := w.current.Load()
	w.slots[i].counts.Add(oneStarted)
	return i
}

// End records that a request was answered or dropped. slot is the result of the request's Begin.
func (w *Watch) End(slot uint32) { w.slots[slot].counts.Add(1) }

// Suspend takes back a Begin while the request waits for something other than this node. Unlike
// End, it does not count as progress.
func (w *Watch) Suspend(slot uint32) { w.slots[slot].counts.Add(minusOneStarted) }

// Stall describes the requests that are waiting on a node.
type Stall struct {
	// Waiting is the number of requests in flight.
	Waiting int
	// Oldest is a lower bound on how long the oldest request has waited.
	Oldest time.Duration
	// NoProgress is how long requests have been waiting without any being answered.
	NoProgress time.Duration
	// TotalWait is how long the oldest request has waited, including periods in which this node
	// could not answer. It reveals a leader that keeps its clients waiting by losing and regaining
	// its lease every second.
	TotalWait time.Duration
}

// Timeouts after which a leader counts as not serving, from a client's point of view.
const (
	// NoProgressTimeout applies to Stall.NoProgress. It exceeds both the worst latency of a healthy
	// disk and the longest delay that the node itself imposes on requests.
	NoProgressTimeout = 1200 * time.Millisecond
	// OldestTimeout applies to a request that waits while others are answered.
	OldestTimeout = 2 * time.Second
)

// StalledFor returns how long clients have been waiting if this node is stalled, or 0 if it is
// serving.
func (s Stall) StalledFor() time.Duration {
	if s.NoProgress >= NoProgressTimeout || s.Oldest >= OldestTimeout {
		return s.Oldest
	}
	return 0
}

// String describes why the node counts as not serving.
func (s Stall) String() string {
	waited := s.Oldest.Round(WatchInterval)
	if s.NoProgress < NoProgressTimeout {
		return fmt.Sprintf("a request has waited for %v, while others were answered", waited)
	}

	requests := "a request has"
	if s.Waiting > 1 {
		requests = fmt.Sprintf("%d requests have", s.Waiting)
	}
	return fmt.Sprintf("%s waited for up to %v, and none was answered", requests, waited)
}

// SetPaused sets the total time for which the process has been paused or has waited for a CPU. That
// time is no evidence that requests are stuck, and counts only toward Stall.TotalWait. SetPaused
// must not run concurrently with Sample.
func (w *Watch) SetPaused(total time.Duration) { w.paused = total }

// Sample returns the state of the waiting requests at nowNS, a monotonic time. canAnswer is
// true if this node believes that it can answer them. Time during which the node cannot answer,
// because its lease has expired, counts only toward Stall.TotalWait. queued is true if requests are
// in the fair queue because a client has sent more than the disks can handle at a time. The age of
// that client's last requests is then ignored as long as other requests make progress.
func (w *Watch) Sample(nowNS int64, canAnswer, queued bool) Stall {
	now := moment{ns: nowNS, paused: w.paused}
	waiting, completed, oldestStart := w.count(now)
	if !canAnswer {
		w.ableSince = now
	}

	progressed := completed != w.completedAtLastSample
	owesAnswers := canAnswer && waiting != 0
	if progressed || !owesAnswers {
		w.completedAtLastSample = completed
		w.lastProgress = now
	}

	stall := Stall{Waiting: waiting}
	stall.NoProgress = now.ranSince(oldestStart, w.ableSince, w.lastProgress)
	if stall.NoProgress < NoProgressTimeout {
		// Requests are being answered, so the time that they have spent in the fair queue does not
		// count.
		if queued {
			w.lastQueued = now
		}
		if w.lastQueued.ns > oldestStart.ns {
			oldestStart = w.lastQueued
		}
	}
	stall.TotalWait = time.Duration(now.ns - oldestStart.ns)
	stall.Oldest = now.ranSince(oldestStart, w.ableSince)

	w.rotate(now)
	return stall
}

// count returns the numbers of waiting and completed requests, and the latest time at which the
// oldest waiting request can have started.
func (w *Watch) count(now moment) (waiting int, completed int64, oldest moment) {
	current := w.current.Load()
	completed = w.completedInReusedSlots
	oldest = now

	for i := range w.slots {
		begun, ended := splitCounts(w.slots[i].counts.Load())
		completed += ended
		if begun == ended {
			continue
		}

		waiting += int(begun - ended)
		// A request in the current slot may have started just now.
		if uint32(i) != current && w.slots[i].end.ns < oldest.ns {
			oldest = w.slots[i].end
		}
	}
	return waiting, completed, oldest
}

// rotate makes a slot without in-flight requests the current slot. If there is none, the current
// slot stays.
func (w *Watch) rotate(now moment) {
	current := w.current.Load()
	for distance := uint32(1); distance < watchSlots; distance++ {
		index := (current + distance) % watchSlots
		candidate := &w.slots[index]
		counts := candidate.counts.Load()
		begun, ended := splitCounts(counts)
		if begun != ended {
			continue
		}

		// The swap fails if a delayed Begin, which chose this slot long ago, has just incremented
		// it.
		if candidate.counts.CompareAndSwap(counts, 0) {
			w.completedInReusedSlots += ended
			w.slots[current].end = now
			w.current.Store(index)
			return
		}
	}
}
