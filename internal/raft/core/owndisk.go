package core

import "time"

// DefaultDiskTimeout is how long a leader's disk may make no progress on pending work before
// another member takes over.
const DefaultDiskTimeout = time.Second

// ownDisk tracks the work pending on a replica's own disk and state machine, and when they last
// made progress. A hung disk reports neither an error nor a completion.
type ownDisk struct {
	appends, applies, reads, flushes workQueue
	lastLatency                      int64 // duration of the last write
	// moving average of the write duration, weighted toward the last eight writes
	avgLatency int64
	updatedAt  int64 // when the latencies last changed
	// hungAlone is the total time for which this leader's disk has been hung, beyond DiskTimeout,
	// since that of a peer last was.
	hungAlone time.Duration
}

// workQueue tracks a queue of work that is processed in order.
type workQueue struct {
	pending    int
	progressAt int64 // when an item last finished, or when work arrived at an empty queue
}

// begin records that items were queued.
func (q *workQueue) begin(now int64, items int) {
	if q.pending == 0 {
		q.progressAt = now
	}
	q.pending += items
}

// end records that the oldest item has finished.
func (q *workQueue) end(now int64) {
	q.pending--
	q.progressAt = now
}

// stalledFor returns how long the queue has made no progress on pending work.
func (q *workQueue) stalledFor(now int64) int64 {
	if q.pending == 0 {
		return 0
	}
	return max(0, now-q.progressAt)
}

// stalledFor returns how long the disk or the state machine has made no progress on pending work.
func (d *ownDisk) stalledFor(now int64) int64 {
	return max(d.appends.stalledFor(now), d.applies.stalledFor(now), d.reads.stalledFor(now), d.flushes.stalledFor(now))
}

// timedWriteBytes is how much of a write counts toward the disk's latency. A long copy is written
// in larger pieces, which would make a healthy hard disk look slow.
const timedWriteBytes = 8 << 20

// recordWrite records a completed append. If several work items shared one write, it is called for
// each of them with the same time. A buffered write says nothing about the disk; its flush does.
func (d *ownDisk) recordWrite(now int64, work *AppendWork) {
	if !work.Buffered {
		took := d.appends.stalledFor(now)
		if work.WriteBytes > timedWriteBytes {
			took = int64(float64(took) * timedWriteBytes / float64(work.WriteBytes))
		}
		d.sample(now, took)
	}
	d.appends.end(now)
}

// recordFlush records a completed flush.
func (d *ownDisk) recordFlush(now int64) {
	d.sample(now, d.flushes.stalledFor(now))
	d.flushes.end(now)
}

// sample records the duration of a write or flush.
func (d *ownDisk) sample(now, took int64) {
	// Of several work items that shared one write, all but the first seem to have taken no time.
	if took <= 0 {
		return
	}

	// A sample counts as at most a second, unless the previous one took longer too. Otherwise a
	// single hung write would make an idle disk look slow for a long time.
	limit := max(d.lastLatency, int64(time.Second))
	capped := min(took, limit)
	d.avgLatency += (capped - d.avgLatency) / 8 // a moving average over about eight writes
	d.lastLatency = took
	d.updatedAt = now
}

// latencyHalfLife is how quickly the latencies of an idle disk are forgotten.
const latencyHalfLife = 10 * time.Second

// age lowers the latencies while there are no writes to measure. Otherwise a disk that was slow
// during a group's last writes would be reported as slow, and would delay elections, permanently.
func (d *ownDisk) age(now int64) {
	idle := d.appends.pending == 0 && d.flushes.pending == 0
	if !idle || now-d.updatedAt < int64(latencyHalfLife) {
		return
	}

	d.lastLatency /= 2
	d.avgLatency /= 2
	d.updatedAt = now
}

// discount excludes ns nanoseconds from the stall times, because during that period the process was
// stalled, not the disk.
func (d *ownDisk) discount(ns int64) {
	d.appends.progressAt += ns
	d.applies.progressAt += ns
	d.reads.progressAt += ns
	d.flushes.progressAt += ns
}

// AppendProgressed reports that part of the pending append work has finished, such as one of
// several writes.
func (c *Core) AppendProgressed(now int64) {
	c.disk.appends.progressAt = max(c.disk.appends.progressAt, now)
}

// ApplyProgressed reports that part of the pending apply work has finished, such as one entry.
func (c *Core) ApplyProgressed(now int64) {
	c.disk.applies.progressAt = max(c.disk.applies.progressAt, now)
}

// ReadStarted reports that the driver has queued a read from the log's disk.
func (c *Core) ReadStarted(now int64) { c.disk.reads.begin(now, 1 /* items */) }

// ReadDone reports that the oldest queued read has finished.
func (c *Core) ReadDone(now int64) { c.disk.reads.end(now) }

// DiskLatency returns the typical duration of a write to the log's disk, in nanoseconds.
func (c *Core) DiskLatency() int64 { return c.disk.avgLatency }

// LeadsWithHungDisk reports whether this replica is the leader and its own disk is hung.
func (c *Core) LeadsWithHungDisk() bool {
	return !c.isBlank() && c.isLeader() && c.diskHangs()
}
