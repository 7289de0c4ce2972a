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

// A base latency is valid for baseLifetimeFactor times its own length, within these bounds. A
// probe idles the disks for about one base latency, so probes cost about 1% of the throughput.
const (
	baseLifetimeFactor = 100
	minBaseLifetime    = 2 * time.Second
	maxBaseLifetime    = 10 * time.Second
)

// largeWriteFlushes is how many flushes a write of large entries takes at most: one for the log, as
// for a small entry, and two for the file system's journal, because a pack has grown.
const largeWriteFlushes = 3

// flowControl limits how many bytes may be proposed but not yet applied. It times one sample entry
// at a time to predict the latency of the next.
//
// A high latency has two causes with opposite remedies. If entries wait behind each other, the
// window must shrink. If each flush or round trip is slow, the window must grow, so that more data
// shares that cost. The base latency tells them apart. It cannot be seen behind a queue, and disks
// and links change their speed. So when it has expired and the latency is high, a probe lets the
// queue drain and measures it again, like the ProbeRTT phase of TCP BBR.
//
// There are two base latencies, because there are two questions. That of a large entry says how
// long a queue must be to keep the disks busy. It includes the transfer of the data, which a
// shorter queue avoids, and so cannot say how long other clients have to wait. That of a small
// entry does.
type flowControl struct {
	minWindow, maxWindow uint64
	window               uint64 // bytes; between minWindow and maxWindow
	sample               flowSample

	// large is the latency of minWindow bytes, and small that of at most SmallBytes.
	large, small baseLatency
	probe        probeKind
	// congested is set if the last sample had a full queue ahead of it, and took over QueueTime. Up
	// to QueueTime, the window grows whatever the base latencies are, so fast disks need no probes.
	congested bool
	// sharedUntil is until when other clients are expected to wait behind large writes.
	sharedUntil int64
}

// probeKind says which base latency is being measured.
type probeKind uint8

const (
	noProbe probeKind = iota
	largeProbe
	smallProbe
)

// baseLatency is the latency of an entry with no queue ahead of it.
type baseLatency struct {
	ns        int64 // 0 if unknown
	expiresAt int64
}

// renew records the result of a probe, in nanoseconds.
func (b *baseLatency) renew(now, latency int64) {
	// A sudden rise may be one unlucky write, so it lasts only as long as the previous value did.
	lifetime := baseLifetimeFactor * time.Duration(min(latency, b.ns))
	lifetime = min(max(lifetime, minBaseLifetime), maxBaseLifetime)

	b.ns = latency
	b.expiresAt = now + int64(lifetime)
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
	if f.probe == smallProbe {
		return inFlight == 0 || inFlight+uint64(size) <= SmallBytes
	}

	limit := f.window
	if f.probe == largeProbe {
		limit = f.minWindow
	}

	draining := f.probe == largeProbe && f.sample.bytesLeft == 0
	if size <= SmallBytes && !draining {
		limit += max(limit/8, f.minWindow/4)
	}
	return inFlight < limit
}

// proposed records a new proposal, which becomes the sample if there is none. inFlight includes its
// bytes.
func (f *flowControl) proposed(now int64, inFlight uint64) {
	if f.probe == largeProbe && inFlight < f.minWindow {
		return // a small write takes fewer flushes than a large one
	}
	if f.probe == smallProbe && inFlight > SmallBytes {
		// A large entry had its turn first, as when all clients copy files. Until the next attempt
		// the latency is unknown, because the old value may be that of a faster time.
		f.small = baseLatency{expiresAt: now + int64(minBaseLifetime)}
		f.probe = noProbe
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
	if f.probe != noProbe {
		// A larger window does not help a process that is short of CPU.
		f.endProbe(now, max(took-f.sample.stalledNS, 1))
		return
	}

	isLarge := f.sample.bytes >= f.minWindow
	if isLarge {
		f.large.ns = min(f.large.ns, took)
	}
	f.small.ns = min(f.small.ns, took)
	f.resize(now, took)

	// Other clients would wait for the probe, so it must be able to change their target. It cannot
	// while the latency of a small entry bounds that.
	matters := now >= f.sharedUntil || f.sharedWriteLatency() == f.large.ns
	f.congested = isLarge && took > int64(QueueTime)
	if f.congested && matters && now >= f.large.expiresAt {
		f.probe = largeProbe
	}
}

// endProbe records a new base latency, in nanoseconds.
func (f *flowControl) endProbe(now, latency int64) {
	if f.probe == smallProbe {
		f.small.renew(now, latency)
	} else {
		f.large.renew(now, latency)
	}
	f.probe = noProbe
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
func (f *flowControl) noteContention(now int64) {
	f.sharedUntil = now + int64(2*time.Second)

	// This entry can be timed. It has to wait for the queue anyway, so the probe hardly delays it.
	if f.probe == noProbe && f.congested && now >= f.small.expiresAt {
		f.probe = smallProbe
		f.sample = flowSample{}
	}
}

// targetLatency returns how many nanoseconds may pass from proposing an entry to applying it.
func (f *flowControl) targetLatency(now int64) int64 {
	if now < f.sharedUntil {
		return shortestTarget(f.sharedWriteLatency())
	}

	// While no other client waits, a slow disk gets a longer queue. The queue holds two writes,
	// whose flushes then take less than a quarter of the time.
	queueTime := min(8*f.large.ns, int64(BulkQueueTime))
	return max(f.large.ns+queueTime, shortestTarget(f.large.ns))
}

// sharedWriteLatency returns the nanoseconds that a write counts for while other clients wait. Only
// flushes and round trips justify a longer queue then, since no window saves time on transfers.
func (f *flowControl) sharedWriteLatency() int64 {
	if f.small.ns == 0 {
		return f.large.ns
	}
	return min(f.large.ns, largeWriteFlushes*f.small.ns)
}

// shortestTarget returns the least latency to aim for if each write takes writeNS nanoseconds.
func shortestTarget(writeNS int64) int64 {
	// An entry waits for the write in progress and for its own, however small they are. A little
	// more time lets each write carry several entries.
	batching := min(writeNS/2, int64(QueueTime))
	return max(2*writeNS+batching, int64(QueueTime))
}
