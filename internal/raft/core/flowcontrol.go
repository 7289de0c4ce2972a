package core

import "time"

const (
	// QueueTime is roughly how long an entry may wait behind entries that Raft has already
	// accepted, which FairQueue can no longer reorder.
	QueueTime = 100 * time.Millisecond
	// BulkQueueTime is the longest that an entry may wait instead of QueueTime, while no other
	// client is waiting behind large writes. A leadership transfer must be able to drain such a
	// queue within drainTimeout.
	BulkQueueTime = drainTimeout / 4
	// SmallBytes is the size up to which an entry hardly delays others, and so need not wait for
	// space in the window.
	SmallBytes = 64 << 10
)

// flowControl limits how many bytes may be proposed but not yet applied. It times one sample entry
// at a time to predict the latency of the next.
type flowControl struct {
	minWindow, maxWindow uint64
	window               uint64 // bytes; between minWindow and maxWindow

	sampleProposedAt int64  // when the sample entry was proposed
	sampleBytesLeft  uint64 // bytes to apply up to and including the sample; 0 if there is no sample
	sampleWasAlone   bool   // the sample had almost nothing queued ahead of it
	windowFilled     bool   // the window has been full since the sample was proposed
	// minLatency is the lowest latency measured in this term with an almost empty queue, or 0 if
	// there is no such measurement.
	minLatency int64
	// sharedUntil is until when other clients are expected to wait behind large writes.
	sharedUntil int64
}

// newFlowControl starts with the minimum window, because the speed of the disks is unknown.
func newFlowControl(minWindow, maxWindow uint64) flowControl {
	return flowControl{minWindow: minWindow, maxWindow: maxWindow, window: minWindow}
}

// admits reports whether an entry of the given size may be proposed while inFlight bytes are not
// yet applied. Small entries may exceed the window by an eighth.
func (f *flowControl) admits(inFlight uint64, size int) bool {
	if size <= SmallBytes {
		inFlight -= min(inFlight, f.window/8)
	}
	return inFlight < f.window
}

// proposed records a new proposal, which becomes the sample if there is none. inFlight includes its
// bytes.
func (f *flowControl) proposed(now int64, inFlight uint64) {
	filled := inFlight >= f.window
	f.windowFilled = f.windowFilled || filled

	if noSample := f.sampleBytesLeft == 0; noSample {
		f.sampleProposedAt = now
		f.sampleBytesLeft = inFlight
		f.sampleWasAlone = inFlight <= SmallBytes
		f.windowFilled = filled
	}
}

// applied records that the given number of bytes are no longer in flight. Once they include the
// sample entry, its latency resizes the window.
func (f *flowControl) applied(now int64, bytes uint64) {
	if f.sampleBytesLeft == 0 {
		return // there is no sample
	}
	f.sampleBytesLeft -= min(f.sampleBytesLeft, bytes)
	if f.sampleBytesLeft > 0 {
		return
	}

	took := max(now-f.sampleProposedAt, 1) // a minLatency of 0 would mean "not measured"
	fastest := f.minLatency == 0 || took < f.minLatency
	if f.sampleWasAlone && fastest {
		f.minLatency = took
	}
	f.resize(now, took)
}

// resize adapts the window to took, the nanoseconds from proposing the sample entry to applying it.
// If took exceeds the target, the window shrinks in proportion, by at most half. Otherwise the
// window grows by a quarter, but only if it has been full.
func (f *flowControl) resize(now, took int64) {
	// Allow for two writes, because an entry must wait for the write in progress before its own
	// write starts.
	writeTime := 2 * f.minLatency
	target := writeTime + f.queueTime(now)
	grown := f.window + f.window/4
	longQueue := took > writeTime+int64(QueueTime)

	switch {
	case took > target:
		scaled := uint64(float64(f.window) * float64(target) / float64(took))
		f.window = max(scaled, f.window/2, f.minWindow)
	case f.windowFilled && longQueue:
		// A queue beyond QueueTime must fit in the log's cache, or its entries would be read back
		// from the disk to be applied. With the default sizes, 3/8 of maxWindow is 12 MiB, and the
		// cache holds 16 MiB.
		cached := min(grown, f.maxWindow*3/8)
		f.window = max(cached, f.minWindow)
	case f.windowFilled:
		f.window = min(grown, f.maxWindow)
	}
}

// noteContention records that a client's small entry has met the large entries of another client.
// For the next two seconds, queueTime then keeps the queue short.
func (f *flowControl) noteContention(now int64) { f.sharedUntil = now + int64(2*time.Second) }

// queueTime returns how many nanoseconds an entry may wait behind the entries that Raft has
// accepted. That is QueueTime while clients compete. Otherwise a slow disk gets a longer queue,
// which spreads the cost of its flushes over more data. The queue holds two large writes, whose
// flushes together take about four times minLatency. That is less than a tenth of a queue of fifty
// times minLatency.
func (f *flowControl) queueTime(now int64) int64 {
	if now < f.sharedUntil {
		return int64(QueueTime)
	}
	wanted := max(50*f.minLatency, int64(QueueTime))
	return min(wanted, int64(BulkQueueTime))
}
