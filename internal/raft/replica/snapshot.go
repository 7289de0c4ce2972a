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
// data frames hold JSON.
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

func sendFrame(s transport.Stream, kind byte, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode a full copy frame: %w", err)
	}
	return s.Send(append([]byte{kind}, b...))
}

func receiveFrame(s transport.Stream, kind byte, v any) error {
	b, err := s.Receive()
	if err != nil {
		return err
	}
	if len(b) == 0 || b[0] != kind {
		return errSnapshotProtocol
	}
	if err := json.Unmarshal(b[1:], v); err != nil {
		return fmt.Errorf("decode a full copy frame: %w", err)
	}
	return nil
}

// snapshotWriter turns a stream into data frames.
type snapshotWriter struct {
	s      transport.Stream
	buf    []byte
	sent   *atomic.Int64
	broken bool // the connection has failed
}

func (w *snapshotWriter) Write(p []byte) (int, error) {
	n := len(p)
	for len(p) > 0 {
		if len(w.buf) == 0 {
			w.buf = append(w.buf, frameData)
		}
		k := min(len(p), snapshotChunk+1-len(w.buf))
		w.buf = append(w.buf, p[:k]...)
		p = p[k:]
		if len(w.buf) == snapshotChunk+1 {
			if err := w.flush(); err != nil {
				return n - len(p), err
			}
		}
	}
	return n, nil
}

// Flush sends the buffered data. Without any it sends an empty frame, which also counts as progress
// and fails if the receiver is gone.
func (w *snapshotWriter) Flush() error {
	if len(w.buf) == 0 {
		w.buf = append(w.buf, frameData)
	}
	return w.flush()
}

func (w *snapshotWriter) flush() error {
	if len(w.buf) == 0 {
		return nil
	}
	if err := w.s.Send(w.buf); err != nil {
		w.broken = true
		return err
	}
	w.sent.Add(int64(len(w.buf) - 1))
	w.buf = w.buf[:0]
	return nil
}

// snapshotReader turns data frames into a stream, which ends with the end frame.
type snapshotReader struct {
	s        transport.Stream
	rest     []byte
	received *atomic.Int64 // bytes
	frames   *atomic.Uint64
	err      error // why the stream ended; io.EOF at its proper end
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 && r.err == nil {
		b, err := r.s.Receive()
		switch {
		case err != nil:
			r.err = fmt.Errorf("receive a full copy: %w", err)
		case len(b) > 0 && b[0] == frameData:
			r.rest = b[1:]
			r.received.Add(int64(len(r.rest)))
			r.frames.Add(1)
		case len(b) == 1 && b[0] == frameEnd:
			r.err = io.EOF
		default:
			r.err = errSnapshotProtocol
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	if n == 0 && len(p) > 0 {
		return 0, r.err
	}
	return n, nil
}

// snapshotSend is an outgoing snapshot.
type snapshotSend struct {
	term  uint64
	bytes atomic.Int64 // sent so far
	stop  context.CancelFunc
}

// sendSnapshot performs a SnapshotWork.
func (r *Replica) sendSnapshot(ctx context.Context, w core.SnapshotWork, sent *atomic.Int64) {
	began := r.cfg.Clock.MonotonicNS()
	log := r.cfg.Logger.With("peer", r.cfg.Name(transport.MemberID(w.To)))
	log.Info("sending a full copy", "index", w.Index)
	index, err := r.trySnapshot(ctx, w, sent)
	if err != nil {
		log.Warn("sending a full copy failed", "bytes", sent.Load(), "err", err)
	} else {
		log.Info("sent a full copy", "index", index, "bytes", sent.Load(), "took", time.Duration(r.cfg.Clock.MonotonicNS()-began))
	}
	r.call(func(now int64) {
		delete(r.sends, w.To)
		if errors.Is(err, errTakeSnapshot) {
			r.core.SnapshotUnreadable(now, w.To)
		}
		r.core.SnapshotDone(now, w.To, err == nil)
	})
}

func (r *Replica) trySnapshot(ctx context.Context, w core.SnapshotWork, sent *atomic.Int64) (index uint64, err error) {
	s, err := r.cfg.Transport.OpenSnapshot(ctx, transport.MemberID(w.To))
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	var answer snapshotAnswer
	if err := errors.Join(sendFrame(s, frameOffer, snapshotOffer{Term: w.Term, Index: w.Index, Past: r.pastUpTo(w.Index)}), receiveFrame(s, frameAnswer, &answer)); err != nil {
		return 0, err
	}
	if !answer.OK {
		return 0, fmt.Errorf("%w: %s", core.ErrSnapshotRefused, answer.Reason)
	}
	snap, err := r.takeSnapshot(w, answer)
	if err != nil {
		return 0, fmt.Errorf("%w: %w", errTakeSnapshot, err)
	}
	defer func() { err = errors.Join(err, snap.Close()) }()
	meta, err := r.snapshotMeta(ctx, snap.Index())
	if err != nil {
		return 0, err
	}
	meta.Past = r.pastUpTo(meta.Index)
	if err := sendFrame(s, frameMeta, meta); err != nil {
		return 0, err
	}
	out := &snapshotWriter{s: s, sent: sent}
	if _, err := snap.WriteTo(out); err != nil {
		if !out.broken {
			return 0, fmt.Errorf("%w: %w", errTakeSnapshot, err)
		}
		return 0, fmt.Errorf("send a full copy: %w", err)
	}
	if err := errors.Join(out.flush(), s.Send([]byte{frameEnd}), receiveFrame(s, frameAnswer, &answer)); err != nil {
		return 0, err
	}
	if !answer.OK {
		return 0, fmt.Errorf("%w: %s", core.ErrSnapshotRefused, answer.Reason)
	}
	return meta.Index, nil
}

// takeSnapshot captures the state needed by the receiver that gave the answer.
func (r *Replica) takeSnapshot(w core.SnapshotWork, answer snapshotAnswer) (durable.Snapshot, error) {
	if durable.IsWitness(w.To) && !r.cfg.WitnessState {
		return durable.SnapshotForWitness(w.Index), nil
	}
	if sm, ok := r.cfg.StateMachine.(durable.Resumer); ok && len(answer.Resume) > 0 {
		return sm.ResumeSnapshot(answer.Resume)
	}
	return r.cfg.StateMachine.Snapshot(answer.Since)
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
			got <- result{meta, err}
			return true
		})
	})
	select {
	case g := <-got:
		return g.meta, g.err
	case <-ctx.Done():
		return durable.SnapshotMeta{}, ctx.Err()
	}
}

// ReceiveSnapshot receives a snapshot from another member, and returns when it has finished with
// the stream. It implements transport.Handler.
func (r *Replica) ReceiveSnapshot(ctx context.Context, from transport.MemberID, s transport.Stream) error {
	if !r.enter() {
		return ErrStopped
	}
	defer r.wg.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(r.ctx, cancel)()
	defer context.AfterFunc(ctx, func() { _ = s.Close() })() // unblocks any pending stream I/O
	var offer snapshotOffer
	if err := receiveFrame(s, frameOffer, &offer); err != nil {
		return err
	}
	refused := r.beginInstall(ctx, cancel, from, offer)
	if refused != nil {
		return errors.Join(refused, sendFrame(s, frameAnswer, snapshotAnswer{Reason: refused.Error()}))
	}
	meta, err := r.receive(from, s)
	r.endInstall(from, meta)
	if err != nil {
		r.cfg.Logger.Warn("receiving a full copy failed", "peer", r.cfg.Name(from), "bytes", r.installedBytes.Load(), "err", err)
		return errors.Join(err, sendFrame(s, frameAnswer, snapshotAnswer{Reason: err.Error()}))
	}
	r.cfg.Logger.Info("installed a full copy", "peer", r.cfg.Name(from), "index", meta.Index, "bytes", r.installedBytes.Load())
	return sendFrame(s, frameAnswer, snapshotAnswer{OK: true})
}

// beginInstall asks the Core for permission to install, and waits until no entries are being
// applied.
func (r *Replica) beginInstall(ctx context.Context, stop context.CancelFunc, from transport.MemberID, offer snapshotOffer) error {
	result := make(chan error, 1)
	err := r.do(func(now int64) {
		if r.core.ContradictsOffer(uint64(from), offer.Term, offer.Index, offer.Past) {
			result <- fmt.Errorf("%w: this copy has data that the others are missing", core.ErrSnapshotRefused)
			return
		}
		for _, send := range r.sends {
			// A replica cannot install while it sends, and its receiver may pause for minutes.
			if send.term < offer.Term && !durable.IsWitness(from.Node()) {
				send.stop()
			}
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

// receive installs the snapshot from the stream. On failure it returns nil and an error.
func (r *Replica) receive(from transport.MemberID, s transport.Stream) (*durable.SnapshotMeta, error) {
	since := r.cfg.StateMachine.Applied()
	r.installedBytes.Store(0)
	r.cfg.Logger.Info("receiving a full copy", "peer", r.cfg.Name(from), "since", since)
	answer := snapshotAnswer{OK: true, Since: since}
	if sm, ok := r.cfg.StateMachine.(durable.Resumer); ok {
		answer.Resume = sm.ResumePoint()
	}
	if err := sendFrame(s, frameAnswer, answer); err != nil {
		return nil, err
	}
	var in durable.SnapshotMeta
	if err := receiveFrame(s, frameMeta, &in); err != nil {
		return nil, err
	}
	reader := &snapshotReader{s: s, received: &r.installedBytes, frames: &r.installedFrames}
	// Compare with ==, because a broken connection may end in a wrapped io.EOF.
	return r.installStream(in, since, reader, func() bool { return reader.err == nil || reader.err == io.EOF })
}

// installStream replaces the state machine's state, which is at index since, with the contents of
// stream. If the installation fails, whole is called to learn whether the stream arrived intact. If
// it did, the failure is fatal to the replica, because either local storage is faulty or no member
// could install the snapshot.
func (r *Replica) installStream(in durable.SnapshotMeta, since uint64, stream io.Reader, whole func() bool) (*durable.SnapshotMeta, error) {
	if in.Index <= since || in.Term == 0 || len(in.Conf.Voters) == 0 {
		return nil, fmt.Errorf("%w: index %d, term %d, %d voters", errSnapshotProtocol, in.Index, in.Term, len(in.Conf.Voters))
	}
	if !in.Conf.Has(uint64(r.cfg.ID)) {
		// Raft ignores a snapshot whose membership excludes this replica, so the log would never be
		// reset to match it.
		return nil, fmt.Errorf("%w: this replica is no longer a member", core.ErrSnapshotRefused)
	}
	if err := r.meta.update(func(m *durable.Meta) { m.Installing = &in }); err != nil {
		r.fail(err)
		return nil, err
	}
	r.exclusive.Lock()
	defer r.exclusive.Unlock()
	if err := r.cfg.StateMachine.Install(stream); err != nil {
		err = fmt.Errorf("install a full copy: %w", err)
		if whole() {
			r.fail(err)
		}
		return nil, err
	}
	if got := r.cfg.StateMachine.Applied(); got != in.Index {
		err := fmt.Errorf("replica: a full copy at index %d was installed at index %d", in.Index, got)
		r.fail(err)
		return nil, err
	}
	return &in, nil
}

func (r *Replica) endInstall(from transport.MemberID, meta *durable.SnapshotMeta) {
	_ = r.do(func(now int64) { r.endInstallNow(now, uint64(from), meta) })
}

func (r *Replica) endInstallNow(now int64, from uint64, meta *durable.SnapshotMeta) {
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
