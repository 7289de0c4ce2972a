package volumeserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/node/capacity"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// lookBytes is how many bytes of a copy come between two looks at what is free.
const lookBytes = 1 << 20

// receiver is a volume's replica, as the transport sees it. A copy that does not fit ends the
// stream that brings it, not the node.
type receiver struct {
	*replica.Replica
	s *Server
}

// ReceiveSnapshot implements transport.Handler.
func (r receiver) ReceiveSnapshot(ctx context.Context, from replica.MemberID, st transport.Stream) error {
	disk := r.s.disk
	free, total, err := disk.Space()
	if err != nil {
		return err
	}
	why := disk.Shortages.Waits(r.s.number, total)
	if why == "" && free < capacity.KeptFree {
		why = fmt.Sprintf("only %s are free", capacity.Text(free))
		disk.Shortages.Note(r.s.number, why, total, false)
	}
	if why != "" {
		r.s.sendReport()
		wait.Pause(ctx, spacePoll) // the leader knows by then, and would try on at once before
		return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
	}
	return r.Replica.ReceiveSnapshot(ctx, from, &limitedStream{Stream: st, s: r.s})
}

// limitedStream is the stream of a snapshot, which ends with an error before the disk is full.
type limitedStream struct {
	transport.Stream
	s      *Server
	unseen int // bytes since the last look
}

// Receive implements transport.Stream.
func (m *limitedStream) Receive() ([]byte, error) {
	if m.s.outgrown.Load() {
		return nil, capacity.ErrNoSpace
	}
	if m.unseen >= lookBytes {
		m.unseen = 0
		free, _, err := m.s.disk.Space()
		if err == nil && free < capacity.KeptFree {
			err = fmt.Errorf("%w: %s are left free", capacity.ErrNoSpace, capacity.Text(free))
		}
		if err != nil {
			return nil, err
		}
	}
	b, err := m.Stream.Receive()
	m.unseen += len(b)
	return b, err
}

// Install implements replica.StateMachine.
func (m machine) Install(r io.Reader) error {
	err := m.s.markPartial()
	if err == nil {
		m.s.installing.Store(true)
		err = m.Volume.Install(r)
		m.s.installing.Store(false)
	}
	if err == nil {
		m.s.disk.Shortages.Forget(m.s.number)
		return m.s.unmarkPartial()
	}
	if capacity.IsFull(err) {
		m.s.noteOutgrown(err)
		// To the replica it must be the stream that failed: a storage that fails is the end of a
		// node. From here on the stream does.
		_, _ = io.Copy(io.Discard, r)
	}
	return err
}

// spaceWait is what a copy knows of its disk that comes by the log, entry by entry: while the disk
// is nearly full it waits. A copy that has no vote yet may: nobody waits for it.
type spaceWait struct {
	now    atomic.Bool  // it waits
	unseen atomic.Int64 // bytes since the last look
}

// awaitOwnSpace waits while this copy has no vote and the disk is nearly full, before that many
// bytes are written.
func (s *Server) awaitOwnSpace(bytes int64) {
	if s.spaceWait.unseen.Add(bytes) < lookBytes {
		return
	}
	s.spaceWait.unseen.Store(0)
	for s.ctx.Err() == nil && !s.votes() {
		free, _, err := s.disk.Space()
		if err != nil || free >= capacity.KeptFree {
			break
		}
		if s.spaceWait.now.CompareAndSwap(false, true) {
			s.log.Error("THE DISK HAS TOO LITTLE ROOM for this volume's copy, which waits for more. Free space, enlarge the disk, or let another node keep the copy", "free", capacity.Text(free))
		}
		wait.Pause(s.ctx, spacePoll)
	}
	s.spaceWait.now.Store(false)
}

// votes reports whether this copy counts.
func (s *Server) votes() bool {
	r := s.replica.Replica
	return r != nil && slices.ContainsFunc(r.Voters(), func(id replica.MemberID) bool { return id.Node() == s.node.Number })
}

// learnerLog is a log that is not written to while a copy without a vote waits for room.
type learnerLog struct {
	capacity.Log
	s *Server
}

// Append implements replica.Log.
func (l learnerLog) Append(b wal.Batch) error {
	var n int64
	for i := range b.Entries {
		n += int64(len(b.Entries[i].Data))
	}
	l.s.awaitOwnSpace(n)
	began := time.Now()
	err := l.Log.Append(b)
	l.s.figures.Syncs.Observe(time.Since(began))
	l.s.figures.Logged.Add(float64(n))
	return err
}

// Apply implements replica.StateMachine.
func (m machine) Apply(index uint64, entry []byte) ([]byte, error) {
	m.s.awaitOwnSpace(int64(len(entry)))
	m.s.margin.Applied(len(entry))
	began := time.Now()
	reply, err := m.Volume.Apply(index, entry)
	m.s.figures.Applies.Observe(time.Since(began))
	return reply, err
}

// hostRefused is disk.Options.Refused. A copy that does not fit waits for nothing: it is thrown
// away.
func (s *Server) hostRefused(err error) error {
	if s.installing.Load() {
		return capacity.ErrNoSpace
	}
	return s.waiter.Refused(err)
}

// noteOutgrown notes that a copy had no room, and has what there is of it thrown away.
func (s *Server) noteOutgrown(err error) {
	s.outgrown.Store(true)
	free, total, spaceErr := s.disk.Space()
	if spaceErr != nil {
		s.log.Error("cannot ask for free space", "err", spaceErr)
	}
	s.disk.Shortages.Note(s.number, fmt.Sprintf("a copy did not fit, %s were left", capacity.Text(free)), total, true)
	s.log.Error("THE DISK HAS TOO LITTLE ROOM for this volume's copy: what was received is thrown away, and it is tried again later. Free space, enlarge the disk, or let another node keep the copy",
		"free", capacity.Text(free), "disk", capacity.Text(total), "err", err)
	s.noteEvent(fmt.Sprintf("the copy did not fit on node %s, which threw it away: free space there, enlarge its disk, or let another node keep it", s.node.Name))
	s.sendReport()
	s.host.Changed() // reconcile opens it again
}

// partialFile marks a volume's folder while a copy is being received.
const partialFile = "receiving"

func (s *Server) markPartial() error {
	if err := vfs.WriteFile(vfs.OS(), filepath.Join(s.dir, partialFile), nil); err != nil {
		return fmt.Errorf("note that a copy is being received: %w", err)
	}
	return nil
}

func (s *Server) unmarkPartial() error { return unmarkPartial(s.dir) }

// unmarkPartial is durable: the mark must not come back when the copy is in use.
func unmarkPartial(dir string) error {
	err := os.Remove(filepath.Join(dir, partialFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err = errors.Join(err, vfs.OS().SyncDir(dir)); err != nil {
		return fmt.Errorf("note that a copy was received: %w", err)
	}
	return nil
}

// DiscardPartial puts a copy aside, to be deleted, of which the receiving did not end. The replica
// knows that by itself, and continues without a state until it gets one.
func DiscardPartial(dir string, trash func(dir, name string) error, log *slog.Logger) error {
	if _, err := os.Lstat(filepath.Join(dir, partialFile)); errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	meta, err := replica.MetaFile{FS: vfs.OS(), Name: filepath.Join(dir, MetaFile)}.Load()
	if err != nil {
		return err
	}
	if meta != nil && meta.Installing != nil {
		if err := trash(filepath.Join(dir, storeDir), filepath.Base(dir)+"."+storeDir); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("throw away a copy that did not come whole: %w", err)
		}
		log.Info("a copy that did not come whole is thrown away", "folder", filepath.Base(dir))
	}
	return unmarkPartial(dir)
}
