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

// The base latency is valid for baseLifetimeFactor times its own length, within these bounds. A
// probe idles the disks for about one base latency, so probes cost about 1% of the throughput.
const (
	baseLifetimeFactor = 100
	minBaseLifetime    = 2 * time.Second
	maxBaseLifetime    = 10 * time.Second
)

// flowControl limits how many bytes may be proposed but not yet applied. It times one sample entry
// at a time to predict the latency of the next.
//
// A high latency has two causes with opposite remedies. If entries wait behind each other, the
// window must shrink. If each flush or round trip is slow, the window must grow, so that more data
// shares that cost. The base latency tells them apart. It cannot be seen behind a queue, and disks
// and links change their speed. So when it has expired and the latency is high, a probe lets the
// queue drain and measures it again, like the ProbeRTT phase of TCP BBR.
type flowControl struct {
	minWindow, maxWindow uint64
	window               uint64 // bytes; between minWindow and maxWindow
	sample               flowSample

	// baseLatency is the latency of minWindow bytes with no queue ahead of them, or 0 if unknown.
	baseLatency   int64
	baseExpiresAt int64
	probing       bool
	// sharedUntil is until when other clients are expected to wait behind large writes.
	sharedUntil int64
}

// flowSample describes the entry that is being timed. The zero value means that there is none.
type flowSample struct {
	proposedAt   int64
	bytes        uint64 // in flight at proposedAt, including the entry
	bytesLeft    uint64 // the part of bytes that is not applied yet
	windowFilled bool   // the window has been full since proposedAt
	stalledNS    int64  // for how long this process has not run since proposedAt
}

// newFlowControl starts with a small window, because the speed of the disks is unknown. minWindow
// is the size of one large entry.
func newFlowControl(minWindow, maxWindow uint64) flowControl {
	return flowControl{minWindow: minWindow, maxWindow: maxWindow, window: min(2*minWindow, maxWindow)}
}

// admits reports whether an entry of the given size may be proposed while inFlight bytes are not
// yet applied. Small entries may exceed the window a little, unless the queue must drain.
func (f *flowControl) admits(inFlight uint64, size int) bool {
	limit := f.window
	if f.probing {
		limit = f.minWindow
	}

	draining := f.probing && f.sample.bytesLeft == 0
	if size <= SmallBytes && !draining {
		limit += max(limit/8, f.minWindow/4)
	}
	return inFlight < limit
}

// proposed records a new proposal, which becomes the sample if there is none. inFlight includes its
// bytes.
func (f *flowControl) proposed(now int64, inFlight uint64) {
	if f.probing && inFlight < f.minWindow {
		return // a small write takes fewer flushes than a large one
	}

	// Of several entries that are proposed together, the last has the whole queue ahead of it.
	if f.sample.bytesLeft == 0 || f.sample.proposedAt == now {
		f.sample = flowSample{proposedAt: now, bytes: inFlight, bytesLeft: inFlight}
	}
	if inFlight >= f.window {
		f.sample.windowFilled = true
	}
}

// discount records that this process has not run for the last stalledNS nanoseconds.
func (f *flowControl) discount(now, stalledNS int64) {
	f.sample.stalledNS += min(stalledNS, now-f.sample.proposedAt)
}

// applied records that the given number of bytes are no longer in flight. Once they include the
// sample entry, its latency ends the probe or resizes the window.
func (f *flowControl) applied(now int64, bytes uint64) {
	if f.sample.bytesLeft == 0 {
		return // there is no sample
	}
	f.sample.bytesLeft -= min(f.sample.bytesLeft, bytes)
	if f.sample.bytesLeft > 0 {
		return
	}

	took := max(now-f.sample.proposedAt, 1)
	if f.probing {
		// A larger window does not help a process that is short of CPU.
		f.endProbe(now, took-f.sample.stalledNS)
		return
	}

	if f.sample.bytes >= f.minWindow {
		f.baseLatency = min(f.baseLatency, took)
	}
	f.resize(now, took)

	// Up to QueueTime, the window grows whatever the base latency is, so fast disks need no probes.
	f.probing = f.sample.bytes >= f.minWindow && took > int64(QueueTime) && now >= f.baseExpiresAt
}

// endProbe records a new base latency, in nanoseconds.
func (f *flowControl) endProbe(now, latency int64) {
	// A sudden rise may be one unlucky write, so it lasts only as long as the previous value did.
	lifetime := baseLifetimeFactor * time.Duration(min(latency, f.baseLatency))
	lifetime = min(max(lifetime, minBaseLifetime), maxBaseLifetime)

	f.baseLatency = latency
	f.baseExpiresAt = now + int64(lifetime)
	f.probing = false
}

// resize adapts the window to took, the nanoseconds from proposing the sample entry to applying it.
// The window changes by at most a factor of two, and grows only if it has been full.
func (f *flowControl) resize(now, took int64) {
	target := f.targetLatency(now)
	scale := float64(target) / float64(took)

	switch {
	case took > target:
		f.window = max(uint64(float64(f.window)*scale), f.window/2)
	case f.sample.windowFilled:
		// The latency grows at most in proportion to the bytes, so this many meet the target.
		affordable := uint64(float64(f.sample.bytes) * scale)
		f.window = max(min(affordable, 2*f.window), f.window+f.window/8)
	}

	// With two large entries in flight, one can travel while the other is written. That doubles
	// the wait of other clients, so it is guaranteed only while there are none.
	floor := 2 * f.minWindow
	if now < f.sharedUntil {
		floor = f.minWindow
	}
	f.window = min(max(f.window, floor), f.maxWindow)
}

// noteContention records that a client's small entry has met the large entries of another client.
// For the next two seconds, targetLatency then keeps the queue short.
func (f *flowControl) noteContention(now int64) { f.sharedUntil = now + int64(2*time.Second) }

// targetLatency returns how many nanoseconds may pass from proposing an entry to applying it.
func (f *flowControl) targetLatency(now int64) int64 {
	// An entry waits for the write in progress and for its own, however small they are. A little
	// more time lets each write carry several entries.
	batching := min(f.baseLatency/2, int64(QueueTime))
	shared := max(2*f.baseLatency+batching, int64(QueueTime))
	if now < f.sharedUntil {
		return shared
	}

	// While no other client waits, a slow disk gets a longer queue. The queue holds two writes,
	// whose flushes then take less than a quarter of the time.
	queueTime := min(8*f.baseLatency, int64(BulkQueueTime))
	return max(f.baseLatency+queueTime, shared)
}
