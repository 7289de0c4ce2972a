package replica

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// A snapshot uses a dedicated connection. Each frame starts with a type byte. All frames except
// data and end frames hold JSON.
//
//	sender:   offer    the snapshot that it would send
//	receiver: answer   whether it accepts, its applied index and where it can resume
//	sender:   meta     the log position that the snapshot represents
//	sender:   data...  the state machine's stream
//	sender:   end
//	receiver: answer   whether the snapshot was installed
const (
	frameOffer  = 'O'
	frameAnswer = 'A'
	frameMeta   = 'M'
	frameData   = 'D'
	frameEnd    = 'E'
)

// snapshotChunk is the maximum number of data bytes in one frame.
const snapshotChunk = 256 << 10

type snapshotOffer struct {
	Term  uint64 `json:"term"`
	Index uint64 `json:"index"`
	// Past holds the terms of the sender's entries up to Index.
	Past durable.TermHistory `json:"past,omitempty"`
}

type snapshotAnswer struct {
	OK     bool   `json:"ok"`
	Since  uint64 `json:"since,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Resume is the receiver's durable.Resumer.ResumePoint.
	Resume []byte `json:"resume,omitempty"`
}

var errSnapshotProtocol = errors.New("replica: full copy: unexpected frame")

// errTakeSnapshot marks the failures of the sender's state machine, as opposed to those of the
// connection or the receiver.
var errTakeSnapshot = errors.New("take a full copy")

// sendFrame sends v as JSON in a frame of the given kind.
func sendFrame(stream transport.Stream, kind byte, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode a full copy frame: %w", err)
	}
	return stream.Send(append([]byte{kind}, body...))
}

// receiveFrame decodes the next frame into v. The frame must be of the given kind.
func receiveFrame(stream transport.Stream, kind byte, v any) error {
	frame, err := stream.Receive()
	if err != nil {
		return err
	}

	if len(frame) == 0 || frame[0] != kind {
		return errSnapshotProtocol
	}
	if err := json.Unmarshal(frame[1:], v); err != nil {
		return fmt.Errorf("decode a full copy frame: %w", err)
	}
	return nil
}

// snapshotWriter turns a stream into data frames.
type snapshotWriter struct {
	stream    transport.Stream
	buf       []byte
	sentBytes *atomic.Int64
	broken    bool // the connection has failed
}

// Write buffers data, and sends each frame when it is full.
func (w *snapshotWriter) Write(data []byte) (int, error) {
	const fullFrame = 1 + snapshotChunk // the type byte and the data

	total := len(data)
	for len(data) > 0 {
		if len(w.buf) == 0 {
			w.buf = append(w.buf, frameData)
		}
		n := min(len(data), fullFrame-len(w.buf))
		w.buf = append(w.buf, data[:n]...)
		data = data[n:]

		if len(w.buf) == fullFrame {
			if err := w.flush(); err != nil {
				return total - len(data), err
			}
		}
	}
	return total, nil
}

// Flush sends the buffered data. Without any it sends an empty frame, which also counts as progress
// and fails if the receiver is gone.
func (w *snapshotWriter) Flush() error {
	if len(w.buf) == 0 {
		w.buf = append(w.buf, frameData)
	}
	return w.flush()
}

// flush sends the buffered frame, if there is one.
func (w *snapshotWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}

	if err := w.stream.Send(w.buf); err != nil {
		w.broken = true
		return err
	}

	w.sentBytes.Add(int64(len(w.buf) - 1)) // without the type byte
	w.buf = w.buf[:0]
	return nil
}

// snapshotReader turns data frames into a stream, which ends with the end frame.
type snapshotReader struct {
	stream        transport.Stream
	rest          []byte
	receivedBytes *atomic.Int64
	frames        *atomic.Uint64
	err           error // why the stream ended; io.EOF at its proper end
}

// Read returns the data of the current frame, or waits for the next frame that has any.
func (r *snapshotReader) Read(dst []byte) (int, error) {
	for len(r.rest) == 0 && r.err == nil {
		frame, err := r.stream.Receive()
		switch {
		case err != nil:
			r.err = fmt.Errorf("receive a full copy: %w", err)
		case len(frame) > 0 && frame[0] == frameData:
			r.rest = frame[1:]
			r.receivedBytes.Add(int64(len(r.rest)))
			r.frames.Add(1)
		case len(frame) == 1 && frame[0] == frameEnd:
			r.err = io.EOF
		default:
			r.err = errSnapshotProtocol
		}
	}

	n := copy(dst, r.rest)
	r.rest = r.rest[n:]
	if n == 0 && len(dst) > 0 {
		return 0, r.err
	}
	return n, nil
}

// snapshotSend is an outgoing snapshot.
type snapshotSend struct {
	term  uint64
	bytes atomic.Int64 // sent so far
	stop  context.CancelFunc

	beganNS  int64
	measured atomic.Pointer[durable.MeasuredSnapshot]
}

// timeLeft estimates how long the rest will take. It returns 0 if that is unknown.
func (s *snapshotSend) timeLeft(now int64) time.Duration {
	const minProgress = 0.001

	measured := s.measured.Load()
	if measured == nil {
		return 0
	}
	done := (*measured).Progress()
	if done < minProgress {
		return 0
	}
	return time.Duration(float64(now-s.beganNS) * (1 - done) / done)
}

// sendSnapshot sends a snapshot to the member work.To, and reports the outcome to the Core. It
// records its progress in send, for Status.
func (r *Replica) sendSnapshot(ctx context.Context, work core.SnapshotWork, send *snapshotSend) {
	log := r.cfg.Logger.With("peer", r.cfg.Name(transport.MemberID(work.To)))
	log.Info("sending a full copy", "index", work.Index)

	index, err := r.trySnapshot(ctx, work, send)
	if err != nil {
		log.Warn("sending a full copy failed", "bytes", send.bytes.Load(), "err", err)
	} else {
		took := time.Duration(r.cfg.Clock.MonotonicNS() - send.beganNS)
		log.Info("sent a full copy", "index", index, "bytes", send.bytes.Load(), "took", took)
	}

	r.call(func(now int64) {
		delete(r.snapshotSends, work.To)
		if errors.Is(err, errTakeSnapshot) {
			r.core.SnapshotUnreadable(now, work.To)
		}
		r.core.SnapshotDone(now, work.To, err == nil)
	})
}

// trySnapshot performs the sender's side of the protocol, and returns the index of the snapshot
// that the receiver has installed. It records its progress in send.
func (r *Replica) trySnapshot(
	ctx context.Context, work core.SnapshotWork, send *snapshotSend,
) (index uint64, err error) {
	stream, err := r.cfg.Transport.OpenSnapshot(ctx, transport.MemberID(work.To))
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, stream.Close()) }()

	var answer snapshotAnswer
	offer := snapshotOffer{Term: work.Term, Index: work.Index, Past: r.pastUpTo(work.Index)}
	sendErr := sendFrame(stream, frameOffer, offer)
	receiveErr := receiveFrame(stream, frameAnswer, &answer)
	if err := errors.Join(sendErr, receiveErr); err != nil {
		return 0, err
	}
	if !answer.OK {
		return 0, fmt.Errorf("%w: %s", core.ErrSnapshotRefused, answer.Reason)
	}

	snap, err := takeSnapshot(&r.cfg, work, answer)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", errTakeSnapshot, err)
	}
	defer func() { err = errors.Join(err, snap.Close()) }()

	meta, err := r.snapshotMeta(ctx, snap.Index())
	if err != nil {
		return 0, err
	}
	meta.Past = r.pastUpTo(meta.Index)
	if err := sendFrame(stream, frameMeta, meta); err != nil {
		return 0, err
	}

	if measured, ok := snap.(durable.MeasuredSnapshot); ok {
		send.measured.Store(&measured)
	}
	out := &snapshotWriter{stream: stream, sentBytes: &send.bytes}
	if _, err := snap.WriteTo(out); err != nil {
		// If the connection is intact, the failure is that of this replica's state machine.
		if !out.broken {
			return 0, fmt.Errorf("%w: %w", errTakeSnapshot, err)
		}
		return 0, fmt.Errorf("send a full copy: %w", err)
	}

	flushErr := out.flush()
	sendErr = stream.Send([]byte{frameEnd})
	receiveErr = receiveFrame(stream, frameAnswer, &answer)
	if err := errors.Join(flushErr, sendErr, receiveErr); err != nil {
		return 0, err
	}
	if !answer.OK {
		return 0, fmt.Errorf("%w: %s", core.ErrSnapshotRefused, answer.Reason)
	}
	return meta.Index, nil
}

// takeSnapshot captures the state that the member work.To needs, according to its answer to the
// offer. A witness without state needs only an index. Any other member continues an interrupted
// installation if it can, and otherwise gets a snapshot based on its applied index.
func takeSnapshot(cfg *Config, work core.SnapshotWork, answer snapshotAnswer) (durable.Snapshot, error) {
	statelessWitness := durable.IsWitness(work.To) && !cfg.WitnessState
	if statelessWitness {
		return durable.SnapshotForWitness(work.Index), nil
	}
	if resumer, ok := cfg.StateMachine.(durable.Resumer); ok && len(answer.Resume) > 0 {
		return resumer.ResumeSnapshot(answer.Resume)
	}
	return cfg.StateMachine.Snapshot(answer.Since)
}

// snapshotMeta waits until the run loop knows that index is applied, and returns the snapshot
// metadata for that index.
func (r *Replica) snapshotMeta(ctx context.Context, index uint64) (durable.SnapshotMeta, error) {
	type result struct {
		meta durable.SnapshotMeta
		err  error
	}
	got := make(chan result, 1)

	r.call(func(int64) {
		r.waiters = append(r.waiters, func() bool {
			if index > r.core.Applied() {
				return false
			}
			meta, err := r.core.SnapshotMeta(index)
			got <- result{meta: meta, err: err}
			return true
		})
	})

	select {
	case outcome := <-got:
		return outcome.meta, outcome.err
	case <-ctx.Done():
		return durable.SnapshotMeta{}, ctx.Err()
	}
}

// ReceiveSnapshot receives a snapshot from another member, and returns when it has finished with
// the stream. It implements transport.Handler.
func (r *Replica) ReceiveSnapshot(ctx context.Context, from transport.MemberID, stream transport.Stream) error {
	if !r.enter() {
		return ErrStopped
	}
	defer r.wg.Done()

	// The transfer also ends when the replica stops. Closing the stream unblocks any pending I/O.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopCancel := context.AfterFunc(r.ctx, cancel)
	defer stopCancel()
	stopClose := context.AfterFunc(ctx, func() { _ = stream.Close() })
	defer stopClose()

	var offer snapshotOffer
	if err := receiveFrame(stream, frameOffer, &offer); err != nil {
		return err
	}

	refused := r.beginInstall(cancel, from, offer)
	if refused != nil {
		return sendRefusal(stream, refused)
	}

	meta, err := r.receive(from, stream)
	r.endInstall(from, meta)
	if err != nil {
		r.cfg.Logger.Warn("receiving a full copy failed",
			"peer", r.cfg.Name(from), "bytes", r.installedBytes.Load(), "err", err)
		return sendRefusal(stream, err)
	}

	r.cfg.Logger.Info("installed a full copy", "peer", r.cfg.Name(from), "index", meta.Index,
		"bytes", r.installedBytes.Load())
	return sendFrame(stream, frameAnswer, snapshotAnswer{OK: true})
}

// sendRefusal tells the sender why its snapshot is not installed. It returns reason, joined with
// any error of the stream.
func sendRefusal(stream transport.Stream, reason error) error {
	err := sendFrame(stream, frameAnswer, snapshotAnswer{Reason: reason.Error()})
	return errors.Join(reason, err)
}

// beginInstall asks the Core for permission to install, and waits until no entries are being
// applied. stop is called if the installation stalls later.
func (r *Replica) beginInstall(
	stop context.CancelFunc, from transport.MemberID, offer snapshotOffer,
) error {
	result := make(chan error, 1)
	err := r.callAndWait(func(now int64) {
		if r.core.ContradictsOffer(uint64(from), offer.Term, offer.Index, offer.Past) {
			result <- fmt.Errorf("%w: this copy has data that the others are missing", core.ErrSnapshotRefused)
			return
		}

		// A replica cannot install a snapshot while it sends one, and a send can stall for minutes.
		// The sends that it began as an earlier leader are therefore aborted. A witness's offer is
		// refused anyway, so it aborts nothing.
		if !durable.IsWitness(from.Node()) {
			r.snapshotSends.abortBefore(offer.Term)
		}

		if err := r.core.BeginInstall(now, uint64(from), offer.Term, offer.Index); err != nil {
			result <- err
			return
		}
		r.stopInstall = stop

		r.waiters = append(r.waiters, func() bool {
			if !r.core.Installable() {
				return false
			}
			result <- nil
			return true
		})
	})
	if err != nil {
		return err
	}

	select {
	case err := <-result:
		return err
	case <-r.ctx.Done():
		return ErrStopped
	}
}

// snapshotSends holds the outgoing snapshots, by receiver.
type snapshotSends map[uint64]*snapshotSend

// abortBefore aborts the snapshots that this replica began as the leader of an earlier term.
func (s snapshotSends) abortBefore(term uint64) {
	for _, send := range s {
		if send.term < term {
			send.stop()
		}
	}
}

// receive accepts the sender's offer, and installs the snapshot that then arrives on stream. It
// returns the snapshot's metadata, or nil and an error. beginInstall must have succeeded.
func (r *Replica) receive(from transport.MemberID, stream transport.Stream) (*durable.SnapshotMeta, error) {
	since := r.cfg.StateMachine.Applied()
	r.installedBytes.Store(0)
	r.cfg.Logger.Info("receiving a full copy", "peer", r.cfg.Name(from), "since", since)

	answer := snapshotAnswer{OK: true, Since: since}
	if resumer, ok := r.cfg.StateMachine.(durable.Resumer); ok {
		answer.Resume = resumer.ResumePoint()
	}
	if err := sendFrame(stream, frameAnswer, answer); err != nil {
		return nil, err
	}

	var snapshot durable.SnapshotMeta
	if err := receiveFrame(stream, frameMeta, &snapshot); err != nil {
		return nil, err
	}

	reader := &snapshotReader{stream: stream, receivedBytes: &r.installedBytes, frames: &r.installedFrames}
	// Compare with ==, because a broken connection may end in a wrapped io.EOF.
	whole := func() bool { return reader.err == nil || reader.err == io.EOF }
	return r.installStream(snapshot, since, reader, whole)
}

// installStream replaces the state machine's state, which is at appliedIndex, with the contents of
// stream. If the installation fails, arrivedIntact is called to learn whether the stream arrived
// intact. If it did, the failure is fatal to the replica, because either local storage is faulty or
// no member could install the snapshot.
func (r *Replica) installStream(
	snapshot durable.SnapshotMeta, appliedIndex uint64, stream io.Reader, arrivedIntact func() bool,
) (*durable.SnapshotMeta, error) {
	valid := snapshot.Index > appliedIndex && snapshot.Term != 0 && len(snapshot.Conf.Voters) > 0
	if !valid {
		return nil, fmt.Errorf("%w: index %d, term %d, %d voters",
			errSnapshotProtocol, snapshot.Index, snapshot.Term, len(snapshot.Conf.Voters))
	}
	if !snapshot.Conf.Has(uint64(r.cfg.ID)) {
		// Raft ignores a snapshot whose membership excludes this replica, so the log would never be
		// reset to match it.
		return nil, fmt.Errorf("%w: this replica is no longer a member", core.ErrSnapshotRefused)
	}

	// The snapshot is recorded first, so that a restart can tell what the state machine holds.
	if err := r.meta.update(func(m *durable.Meta) { m.Installing = &snapshot }); err != nil {
		r.fail(err)
		return nil, err
	}

	r.checkpointInstallMu.Lock()
	defer r.checkpointInstallMu.Unlock()
	if err := r.cfg.StateMachine.Install(stream); err != nil {
		err = fmt.Errorf("install a full copy: %w", err)
		if arrivedIntact() {
			r.fail(err)
		}
		return nil, err
	}

	if got := r.cfg.StateMachine.Applied(); got != snapshot.Index {
		err := fmt.Errorf("replica: a full copy at index %d was installed at index %d", snapshot.Index, got)
		r.fail(err)
		return nil, err
	}
	return &snapshot, nil
}

// endInstall runs endInstallNow in a loop iteration, and waits for it.
func (r *Replica) endInstall(from transport.MemberID, meta *durable.SnapshotMeta) {
	// An error means that the replica has stopped, so its Core no longer needs the outcome.
	_ = r.callAndWait(func(now int64) { r.endInstallNow(now, uint64(from), meta) })
}

// endInstallNow reports the outcome of an installation to the Core. meta is nil if it failed.
func (r *Replica) endInstallNow(now int64, from uint64, meta *durable.SnapshotMeta) {
	// A failed installation may have overwritten a part of the state, unless this member has none.
	var begun *durable.SnapshotMeta
	if !r.cfg.stateless() {
		begun = r.meta.installing()
	}
	r.core.EndInstall(now, from, meta, r.cfg.StateMachine.Applied(), begun)
}

// pastUpTo returns this replica's term history up to index.
func (r *Replica) pastUpTo(index uint64) durable.TermHistory {
	r.meta.mu.Lock()
	dropped := r.meta.current.Past
	r.meta.mu.Unlock()
	return dropped.With(r.cfg.Log, index)
}
