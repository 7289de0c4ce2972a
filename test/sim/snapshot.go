package sim

import (
	"bytes"
	"errors"
	"io"
	"iter"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
)

var errTransferCut = errors.New("sim: the snapshot's connection is gone")

// fullCopy is a snapshot in transit between two processes. Sending and installing are coroutines,
// so that both nodes keep applying entries, as they do in reality.
type fullCopy struct {
	world    *World
	from, to *serverProcess
	work     core.SnapshotWork
	begun    bool // the receiver's core has been notified
	ended    bool
	since    uint64
	point    []byte // where the receiver can resume, or nil
	offer    durable.SnapshotMeta
	snap     snapshot
	next     func() ([]byte, bool) // next chunk
	unread   bool                  // the sender hit a read error
	stopSend func()

	// The receiving coroutine reads from buffer and yields when the buffer is empty.
	buffer   []byte
	whole    bool // all data has arrived
	cut      bool // the connection is gone
	resume   func() (struct{}, bool)
	stopTake func()
	meta     *durable.SnapshotMeta
	// rotten means that the sender has met corrupt metadata.
	rotten bool
}

// snapshot is a snapshot of a volume, or a snapshot for a witness.
type snapshot interface {
	io.WriterTo
	Close() error
}

// smallFrames sends each piece of an image in a frame of its own. A simulated image would fit in
// one frame, and so could never be installed in part.
type smallFrames struct{ *volume.Image }

func (s smallFrames) WriteTo(w io.Writer) (int64, error) {
	var whole bytes.Buffer
	if _, err := s.Image.WriteTo(&whole); err != nil {
		return 0, err
	}

	out := store.NewStreamWriter(w)
	err := store.ReadStream(&whole, func(key, value []byte) error {
		out.Add(key, value)
		out.Flush() // Close reports any error
		return nil
	})
	if err != nil {
		return out.Written, err
	}
	return out.Close()
}

// snapshotChunk is the amount of data per message.
const snapshotChunk = 1 << 10

// sendSnapshot executes a SnapshotWork.
func (sp *serverProcess) sendSnapshot(work core.SnapshotWork) {
	transfer := &fullCopy{world: sp.world, from: sp, work: work}
	sp.world.note("snapshot", sp.node.id, work.To, work.Index)
	sp.stops = append(sp.stops, transfer.fromEnded)
	transfer.hop(func() { transfer.arriveOffer() })
}

// hop runs fn after one message delay if both ends are still running and connected.
func (fc *fullCopy) hop(fn func()) {
	a := station(fc.from.node.id)
	b := station(fc.work.To)
	fc.world.after(fc.world.net.delay(a, b), func() {
		if fc.ended {
			return
		}
		if fc.world.net.blockedEitherWay(a, b) {
			fc.abort()
			return
		}
		fn()
	})
}

// arriveOffer starts the transfer on the receiver.
func (fc *fullCopy) arriveOffer() {
	to := fc.world.byID[fc.work.To].up
	if to == nil || to.failed != nil {
		fc.abort()
		return
	}

	fc.to = to
	to.stops = append(to.stops, fc.toEnded)
	to.run(func() {
		if fc.ended {
			return // while the receiver was paused
		}
		to.turn(func(member *core.Core, now int64) {
			if err := member.BeginInstall(now, fc.from.node.id, fc.work.Term, fc.work.Index); err != nil {
				fc.failed(err)
				fc.world.after(0, fc.abort)
				return
			}

			fc.begun = true
			to.stopInstall = fc.abort
			to.waiters = append(to.waiters, fc.acceptIfReady)
		})
	})
}

// acceptIfReady accepts the offer once the receiver can install a snapshot. It reports whether the
// wait is over.
func (fc *fullCopy) acceptIfReady() bool {
	if fc.ended {
		return true
	}
	if !fc.to.manual.Core.Installable() {
		return false
	}

	fc.since = fc.to.appliedIndex()
	if fc.to.volume != nil && fc.world.cfg.Mutation != RestartSnapshot {
		fc.point = fc.to.volume.ResumePoint()
	}
	fc.hop(fc.accepted)
	return true
}

// accepted makes the sender take the snapshot.
func (fc *fullCopy) accepted() {
	fc.from.run(func() {
		if fc.ended {
			return
		}

		index, err := fc.capture()
		if err != nil {
			fc.failed(err)
			fc.abort()
			return
		}

		// Waiters are polled at the end of a turn, so an empty turn makes the first attempt.
		fc.from.waiters = append(fc.from.waiters, func() bool { return fc.sendIfReady(index) })
		fc.from.turn(func(*core.Core, int64) {})
	})
}

// sendIfReady starts to send once the sender's core knows that the snapshot's index is applied. It
// reports whether the wait is over.
func (fc *fullCopy) sendIfReady(index uint64) bool {
	if fc.ended {
		return true
	}
	if fc.from.raftStatus().Applied < index {
		return false
	}

	meta, err := fc.from.manual.Core.SnapshotMeta(index)
	if err != nil {
		fc.failed(err)
		fc.world.after(0, fc.abort)
		return true
	}

	fc.offer = meta
	fc.next, fc.stopSend = iter.Pull(fc.chunks())
	fc.world.after(0, func() { fc.hop(fc.install) })
	return true
}

// capture takes the snapshot and returns its index.
func (fc *fullCopy) capture() (uint64, error) {
	if durable.IsWitness(fc.work.To) {
		fc.snap = durable.SnapshotForWitness(fc.work.Index)
		return fc.work.Index, nil
	}

	fc.from.node.store.cutting = fc.world.cfg.Mutation == CutSnapshot
	defer func() { fc.from.node.store.cutting = false }()

	var snap *volume.Image
	var err error
	if fc.point != nil {
		fc.world.stats.Resumed++
		snap, err = fc.from.volume.ResumeImage(fc.point)
	} else {
		snap, err = fc.from.volume.Image(fc.since)
	}
	if err != nil {
		return 0, err
	}

	fc.snap = smallFrames{snap}
	return snap.Index, nil
}

// chunks streams the snapshot. The sender keeps applying entries between chunks.
func (fc *fullCopy) chunks() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		w := &chunkWriter{yield: yield}
		_, err := fc.snap.WriteTo(w)
		fc.unread = err != nil
		if fc.unread {
			fc.failed(err)
		} else if len(w.buf) > 0 {
			yield(w.buf)
		}
	}
}

type chunkWriter struct {
	yield func([]byte) bool
	buf   []byte
}

func (c *chunkWriter) Write(p []byte) (int, error) {
	c.buf = append(c.buf, p...)
	for len(c.buf) >= snapshotChunk {
		if !c.yield(c.buf[:snapshotChunk:snapshotChunk]) {
			return 0, errTransferCut
		}
		c.buf = c.buf[snapshotChunk:]
	}
	return len(p), nil
}

// install starts the installation on the receiver.
func (fc *fullCopy) install() {
	fc.resume, fc.stopTake = iter.Pull(func(yield func(struct{}) bool) {
		defer fc.to.catch()
		end := fc.to.waitIn(yield)
		defer end()

		whole := func() bool { return !fc.cut }
		meta, err := fc.to.manual.Install(fc.offer, fc.since, &chunkReader{transfer: fc, yield: yield}, whole)
		if err != nil {
			fc.failed(err)
			return
		}
		fc.meta = meta
	})
	fc.take()
}

// chunkReader is the receiver's input.
type chunkReader struct {
	transfer *fullCopy
	yield    func(struct{}) bool
}

// Read suspends the installing coroutine until data arrives or the transfer ends.
func (r *chunkReader) Read(buf []byte) (int, error) {
	for len(r.transfer.buffer) == 0 {
		switch {
		case r.transfer.cut:
			return 0, errTransferCut
		case r.transfer.whole:
			return 0, io.EOF
		}
		if !r.yield(struct{}{}) {
			r.transfer.cut = true
		}
		// take clears the disk's current worker after each yield, so the installer registers again.
		r.transfer.to.waitIn(r.yield)
	}

	n := copy(buf, r.transfer.buffer)
	r.transfer.buffer = r.transfer.buffer[n:]
	return n, nil
}

// take lets the receiver install the data that has arrived, and requests more.
func (fc *fullCopy) take() {
	fc.to.onDisk(0, func() {
		if fc.ended {
			return
		}
		// Another worker is waiting for space while it saves the replica's Meta, which excludes the
		// installer.
		if fc.to.mustWaitFor(installer) {
			fc.hop(fc.take)
			return
		}

		fc.to.manual.Core.InstallProgressed(fc.to.node.clock())
		_, more := fc.resume()
		fc.to.clearWorker()
		if more {
			fc.hop(fc.sendChunk)
			return
		}
		fc.done(fc.meta != nil) // only a successful installation sets meta
	})
}

// sendChunk performs the sender's next step.
func (fc *fullCopy) sendChunk() {
	fc.from.onDisk(0, func() {
		if fc.ended {
			return
		}

		chunk, more := fc.next()
		if fc.unread {
			fc.abort()
			return
		}

		fc.hop(func() {
			if fc.world.chaos && fc.to.late.chance(fc.world.faults.BreakSnapshots) {
				fc.interrupt()
				return
			}

			fc.buffer = append(fc.buffer, chunk...)
			fc.whole = !more
			fc.take()
		})
	})
}

// interrupt breaks the connection, and sometimes cuts the receiver's power too.
func (fc *fullCopy) interrupt() {
	if node := fc.to.node; node.rng.chance(0.3) {
		node.crash()
		fc.world.after(node.rng.between(5*msec, 100*msec), node.start)
	}
	fc.abort()
}

// failed logs why a transfer cannot continue.
func (fc *fullCopy) failed(err error) {
	fc.world.logf("snapshot from %d to %d: %v", fc.from.node.id, fc.work.To, err)
	if errors.Is(err, errMetaRot) {
		fc.world.checks.unsent = fc.from
		fc.rotten = true
	}
}

// abort ends a transfer that cannot continue.
func (fc *fullCopy) abort() { fc.done(false /* ok */) }

// done ends the transfer and notifies both cores.
func (fc *fullCopy) done(ok bool) {
	if fc.ended {
		return
	}
	fc.ended = true
	fc.breakOff()

	fc.world.note("snapshot done", fc.from.node.id, fc.work.To, uint64(len(fc.buffer)), boolean(ok))
	if ok {
		fc.world.stats.Snapshots++
	}

	fc.tellReceiver()
	fc.tellSender(ok)
}

func (fc *fullCopy) tellSender(ok bool) {
	from := fc.from
	if from.ended {
		return
	}

	delay := fc.world.net.delay(station(fc.work.To), station(from.node.id))
	from.after(delay, func() {
		from.turn(func(member *core.Core, now int64) {
			if fc.rotten {
				member.SnapshotUnreadable(now, fc.work.To)
			}
			member.SnapshotDone(now, fc.work.To, ok)
		})
	})
}

// tellReceiver ends the installation in the receiver's core, if it has begun. A nil meta means
// failure.
func (fc *fullCopy) tellReceiver() {
	if fc.begun && !fc.to.ended {
		to := fc.to
		meta := fc.meta
		to.after(0, func() {
			to.turn(func(_ *core.Core, now int64) { to.manual.EndInstall(now, fc.from.node.id, meta) })
		})
	}
}

// breakOff stops the coroutines.
func (fc *fullCopy) breakOff() {
	if fc.stopTake != nil {
		fc.cut = true
		fc.stopTake()
	}
	if fc.stopSend != nil {
		fc.stopSend()
	}
	if fc.snap != nil {
		_ = fc.snap.Close()
	}
}

// fromEnded handles the exit of the sender's process.
func (fc *fullCopy) fromEnded() { fc.abort() }

// toEnded handles the exit of the receiver's process and aborts its pending write.
func (fc *fullCopy) toEnded() { fc.abort() }

func boolean(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
