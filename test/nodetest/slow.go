package nodetest

import (
	"time"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// Pause stops a running node for a while, as SIGSTOP does, and returns at once. The node gets no
// Raft ticks and does nothing on the network; see platformtest.Process.Pause. Its other timers
// still fire, so a timeout expires during the pause and not at its end. Pause requires virtual
// time.
func (n *Node) Pause(duration time.Duration) { n.run.process.Pause(duration) }

// paused reports whether a running node is in a pause, during which its API does not answer.
func (n *Node) paused() bool { return n.run.process != nil && n.run.process.Paused() }

// LimitCPU gives a running node a share of one core until it ends, or lifts the limit if share is
// 0. Only its use of the network costs time; see platformtest.Process.LimitCPU. While the node is
// throttled, it is as if paused. The node sees the limit as a quota that it always uses up.
// LimitCPU requires virtual time.
func (n *Node) LimitCPU(share float64) {
	n.run.process.LimitCPU(share)
	n.Resources.setQuota(share)
}

// Speed is how fast a disk makes data durable. The zero value takes no time.
type Speed struct {
	Flush          time.Duration // for each flush, whatever its size
	BytesPerSecond int           // 0 means unlimited
}

// SetSpeed sets the speed at which the node's volumes flush their logs. Stores and the cluster's
// own log take no time.
func (d *Disk) SetSpeed(speed Speed) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.speed = speed
}

// write adds to the bytes that the next flush must wait for.
func (d *Disk) write(bytes int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.dirtyBytes += bytes
}

// flush waits for as long as a flush takes.
func (d *Disk) flush() {
	d.mu.Lock()
	duration := d.speed.Flush
	if d.speed.BytesPerSecond > 0 {
		duration += time.Duration(d.dirtyBytes) * time.Second / time.Duration(d.speed.BytesPerSecond)
	}
	d.dirtyBytes = 0
	d.mu.Unlock()

	time.Sleep(duration)
}

// slowLog is a log on a Disk. It waits above the log and not in its files, because the log holds a
// sync.Mutex while it writes.
type slowLog struct {
	durable.Log
	disk *Disk
}

// Append implements durable.Log.
func (l slowLog) Append(batch wal.Batch) error {
	for i := range batch.Entries {
		l.disk.write(len(batch.Entries[i].Data))
	}

	commitOnly := batch.NoSync && len(batch.Entries) == 0
	if !commitOnly && !batch.Buffered {
		l.disk.flush()
	}
	return l.Log.Append(batch)
}

// Sync implements durable.Log.
func (l slowLog) Sync() error {
	l.disk.flush()
	return l.Log.Sync()
}

// SegmentEnds passes on the optional method by which a replica learns the size of an existing log.
func (l slowLog) SegmentEnds() []wal.SegmentEnd {
	if log, ok := l.Log.(interface{ SegmentEnds() []wal.SegmentEnd }); ok {
		return log.SegmentEnds()
	}
	return nil
}
