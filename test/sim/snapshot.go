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
	w        *World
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
func (l *serverProcess) sendSnapshot(work core.SnapshotWork) {
	t := &fullCopy{w: l.w, from: l, work: work}
	l.w.note("snapshot", l.n.id, work.To, work.Index)
	l.stops = append(l.stops, t.fromEnded)
	t.hop(func() { t.arriveOffer() })
}

// hop runs fn after one message delay if both ends are still running and connected.
func (t *fullCopy) hop(fn func()) {
	a := station(t.from.n.id)
	b := station(t.work.To)
	t.w.after(t.w.net.delay(a, b), func() {
		if t.ended {
			return
		}
		net := &t.w.net
		if net.blocked(a, b) || net.blocked(b, a) {
			t.abort()
			return
		}
		fn()
	})
}

// arriveOffer starts the transfer on the receiver.
func (t *fullCopy) arriveOffer() {
	to := t.w.byID[t.work.To].up
	if to == nil || to.failed != nil {
		t.abort()
		return
	}
	t.to = to
	to.stops = append(to.stops, t.toEnded)
	to.run(func() {
		if t.ended {
			return // while the receiver was paused
		}
		to.turn(func(member *core.Core, now int64) {
			if err := member.BeginInstall(now, t.from.n.id, t.work.Term, t.work.Index); err != nil {
				t.failed(err)
				t.w.after(0, t.abort)
				return
			}
			t.begun = true
			to.stopInstall = t.abort
			to.waiters = append(to.waiters, func() bool {
				if t.ended {
					return true
				}
				if !member.Installable() {
					return false
				}
				t.since = to.appliedIndex()
				if to.volume != nil && t.w.cfg.Mutation != RestartSnapshot {
					t.point = to.volume.ResumePoint()
				}
				t.hop(t.accepted)
				return true
			})
		})
	})
}

// accepted makes the sender take the snapshot.
func (t *fullCopy) accepted() {
	t.from.run(func() {
		if t.ended {
			return
		}
		index, err := t.capture()
		if err != nil {
			t.failed(err)
			t.abort()
			return
		}
		t.from.waiters = append(t.from.waiters, func() bool {
			if t.ended {
				return true
			}
			member := t.from.manual.Core
			if member.Status(t.from.n.clock()).Applied < index {
				return false
			}
			meta, err := member.SnapshotMeta(index)
			if err != nil {
				t.failed(err)
				t.w.after(0, t.abort)
				return true
			}
			t.offer = meta
			t.next, t.stopSend = iter.Pull(t.chunks())
			t.w.after(0, func() { t.hop(t.install) })
			return true
		})
		t.from.turn(func(*core.Core, int64) {})
	})
}

// capture takes the snapshot and returns its index.
func (t *fullCopy) capture() (uint64, error) {
	if durable.IsWitness(t.work.To) {
		t.snap = durable.SnapshotForWitness(t.work.Index)
		return t.work.Index, nil
	}
	t.from.n.store.cutting = t.w.cfg.Mutation == CutSnapshot
	defer func() { t.from.n.store.cutting = false }()
	var snap *volume.Image
	var err error
	if t.point != nil {
		t.w.stats.Resumed++
		snap, err = t.from.volume.ResumeImage(t.point)
	} else {
		snap, err = t.from.volume.Image(t.since)
	}
	if err != nil {
		return 0, err
	}
	t.snap = smallFrames{snap}
	return snap.Index, nil
}

// chunks streams the snapshot. The sender keeps applying entries between chunks.
func (t *fullCopy) chunks() iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		w := &chunkWriter{yield: yield}
		_, err := t.snap.WriteTo(w)
		t.unread = err != nil
		if t.unread {
			t.failed(err)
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
func (t *fullCopy) install() {
	t.resume, t.stopTake = iter.Pull(func(yield func(struct{}) bool) {
		defer t.to.catch()
		defer t.to.waitIn(yield)()
		whole := func() bool { return !t.cut }
		meta, err := t.to.manual.Install(t.offer, t.since, &chunkReader{t: t, yield: yield}, whole)
		if err != nil {
			t.failed(err)
			return
		}
		t.meta = meta
	})
	t.take()
}

// chunkReader is the receiver's input.
type chunkReader struct {
	t     *fullCopy
	yield func(struct{}) bool
}

func (r *chunkReader) Read(p []byte) (int, error) {
	for len(r.t.buffer) == 0 {
		switch {
		case r.t.cut:
			return 0, errTransferCut
		case r.t.whole:
			return 0, io.EOF
		}
		if !r.yield(struct{}{}) {
			r.t.cut = true
		}
		r.t.to.waitIn(r.yield)
	}
	n := copy(p, r.t.buffer)
	r.t.buffer = r.t.buffer[n:]
	return n, nil
}

// take lets the receiver install the data that has arrived, and requests more.
func (t *fullCopy) take() {
	t.to.onDisk(0, func() {
		if t.ended {
			return
		}
		if t.to.mustWaitFor(installer) {
			t.hop(t.take)
			return
		}
		t.to.manual.Core.InstallProgressed(t.to.n.clock())
		_, more := t.resume()
		t.to.clearWorker()
		if more {
			t.hop(t.sendChunk)
			return
		}
		t.done(t.meta != nil)
	})
}

// sendChunk performs the sender's next step.
func (t *fullCopy) sendChunk() {
	t.from.onDisk(0, func() {
		if t.ended {
			return
		}
		chunk, more := t.next()
		if t.unread {
			t.abort()
			return
		}
		t.hop(func() {
			if t.w.chaos && t.to.late.chance(t.w.faults.BreakSnapshots) {
				t.interrupt()
				return
			}
			t.buffer = append(t.buffer, chunk...)
			t.whole = !more
			t.take()
		})
	})
}

// interrupt breaks the connection, and sometimes cuts the receiver's power too.
func (t *fullCopy) interrupt() {
	if n := t.to.n; n.rng.chance(0.3) {
		n.crash()
		t.w.after(n.rng.between(5*msec, 100*msec), n.start)
	}
	t.abort()
}

// failed logs why a transfer cannot continue.
func (t *fullCopy) failed(err error) {
	t.w.logf("snapshot from %d to %d: %v", t.from.n.id, t.work.To, err)
	if errors.Is(err, errMetaRot) {
		t.w.checks.unsent = t.from
		t.rotten = true
	}
}

// abort ends a transfer that cannot continue.
func (t *fullCopy) abort() { t.done(false) }

// done ends the transfer and notifies both cores.
func (t *fullCopy) done(ok bool) {
	if t.ended {
		return
	}
	t.ended = true
	t.breakOff()
	t.w.note("snapshot done", t.from.n.id, t.work.To, uint64(len(t.buffer)), boolean(ok))
	if ok {
		t.w.stats.Snapshots++
	}
	t.tellReceiver()
	if !t.from.ended {
		from := t.from
		from.after(t.w.net.delay(station(t.work.To), station(from.n.id)), func() {
			from.turn(func(member *core.Core, now int64) {
				if t.rotten {
					member.SnapshotUnreadable(now, t.work.To)
				}
				member.SnapshotDone(now, t.work.To, ok)
			})
		})
	}
}

func (t *fullCopy) tellReceiver() {
	if t.begun && !t.to.ended {
		to, meta := t.to, t.meta
		to.after(0, func() {
			to.turn(func(_ *core.Core, now int64) { to.manual.EndInstall(now, t.from.n.id, meta) })
		})
	}
}

// breakOff stops the coroutines.
func (t *fullCopy) breakOff() {
	if t.stopTake != nil {
		t.cut = true
		t.stopTake()
	}
	if t.stopSend != nil {
		t.stopSend()
	}
	if t.snap != nil {
		_ = t.snap.Close()
	}
}

// fromEnded handles the exit of the sender's process.
func (t *fullCopy) fromEnded() { t.done(false) }

// toEnded handles the exit of the receiver's process and aborts its pending write.
func (t *fullCopy) toEnded() { t.done(false) }

func boolean(b bool) uint64 {
	if b {
		return 1
	}
	return 0
}
