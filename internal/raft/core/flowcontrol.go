package core

import "time"

const (
	// QueueTime is roughly how long an entry may wait behind entries that Raft has already
	// accepted, which FairQueue can no longer reorder.
	QueueTime = 100 * time.Millisecond
	// BulkQueueTime is the most that replaces QueueTime while no other client is waiting behind
	// large writes. A transfer must be able to drain it.
	BulkQueueTime = drainTimeout / 4
	// SmallBytes is the size up to which an entry hardly delays others, and so need not wait for
	// space in the window.
	SmallBytes = 64 << 10
)

// flowControl limits how many bytes may be proposed but not yet applied. It times one sample entry
// at a time to predict the latency of the next.
type flowControl struct {
	minWindow, maxWindow uint64
	window               uint64 // bytes; between least and most

	since  int64  // when the sample entry was proposed
	ahead  uint64 // bytes to apply up to and including the sample; 0 if there is no sample
	alone  bool   // the sample had almost nothing queued ahead of it
	filled bool   // the window has been full since the sample was proposed
	// minLatency is the lowest latency measured in this term with an almost empty queue, or 0 if
	// there is no such measurement.
	minLatency int64
	// sharedUntil is until when other clients are expected to wait behind large writes.
	sharedUntil int64
}

// newFlowControl starts with the minimum window, because the speed of the disks is unknown.
func newFlowControl(least, most uint64) flowControl {
	return flowControl{minWindow: least, maxWindow: most, window: least}
}

// admits reports whether an entry of the given size may be proposed. The first argument is the
// number of bytes already in flight.
func (p *flowControl) admits(underway uint64, size int) bool {
	if size <= SmallBytes {
		underway -= min(underway, p.window/8)
	}
	return underway < p.window
}

// proposed records a new proposal. The second argument is the number of bytes in flight, including
// that proposal.
func (p *flowControl) proposed(now int64, underway uint64) {
	filled := underway >= p.window
	p.filled = p.filled || filled
	if p.ahead == 0 {
		p.since = now
		p.ahead = underway
		p.alone = underway <= SmallBytes
		p.filled = filled
	}
}

// applied records that the given number of bytes are no longer in flight.
func (p *flowControl) applied(now int64, bytes uint64) {
	if p.ahead == 0 {
		return
	}
	p.ahead -= min(p.ahead, bytes)
	if p.ahead > 0 {
		return
	}
	took := max(now-p.since, 1)
	if p.alone && (p.minLatency == 0 || took < p.minLatency) {
		p.minLatency = took
	}
	// Allow for two writes, because an entry must wait for the write in progress before its own
	// write starts.
	switch good := 2*p.minLatency + p.queueTime(now); {
	case took > good:
		p.window = max(p.window/2, uint64(float64(p.window)*float64(good)/float64(took)), p.minWindow)
	case p.filled && took > 2*p.minLatency+int64(QueueTime):
		// The longer queue must fit in the log's cache, or apply would read it from the disk again.
		p.window = max(min(p.window+p.window/4, p.maxWindow*3/8), p.minWindow)
	case p.filled:
		p.window = min(p.window+p.window/4, p.maxWindow)
	}
}

// share records that a client's small entry has met the large entries of another client.
func (p *flowControl) share(now int64) { p.sharedUntil = now + int64(2*time.Second) }

// queueTime returns how long the queue may be. It holds two writes, and each large write has about
// three flushes, because it allocates blocks. Together those take four times the latency of a small
// entry, which is less than a tenth of a queue of fifty times that latency.
func (p *flowControl) queueTime(now int64) int64 {
	if now < p.sharedUntil {
		return int64(QueueTime)
	}
	return min(max(50*p.minLatency, int64(QueueTime)), int64(BulkQueueTime))
}
