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
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/wal"
)

// spaceCheckBytes is how many bytes of a copy are received between checks of the free space.
const spaceCheckBytes = 1 << 20

// receiver is the transport's view of a volume's replica. A snapshot that does not fit aborts its
// stream instead of stopping the node.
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
		why = fmt.Sprintf("only %s is free", capacity.Text(free))
		disk.Shortages.Note(r.s.number, why, total, false)
	}
	if why != "" {
		r.s.sendReport()
		wait.Pause(ctx, spacePoll) // gives the report time to reach the leader, which would otherwise retry immediately
		return fmt.Errorf("%w: %s", capacity.ErrNoSpace, why)
	}
	return r.Replica.ReceiveSnapshot(ctx, from, &limitedStream{Stream: st, s: r.s})
}

// limitedStream is a snapshot stream that fails before the disk is full.
type limitedStream struct {
	transport.Stream
	s      *Server
	unseen int // bytes since the last check
}

// Receive implements transport.Stream.
func (m *limitedStream) Receive() ([]byte, error) {
	if m.s.outgrown.Load() {
		return nil, capacity.ErrNoSpace
	}
	if m.unseen >= spaceCheckBytes {
		m.unseen = 0
		free, _, err := m.s.disk.Space()
		if err == nil && free < capacity.KeptFree {
			err = fmt.Errorf("%w: only %s is free", capacity.ErrNoSpace, capacity.Text(free))
		}
		if err != nil {
			return nil, err
		}
	}
	b, err := m.Stream.Receive()
	m.unseen += len(b)
	return b, err
}

// Install implements durable.StateMachine.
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
		// The replica must see this as a stream failure, because a storage failure stops the node.
		// The stream fails from now on.
		_, _ = io.Copy(io.Discard, r)
	}
	return err
}

// spaceWait holds the disk state of a replica that is catching up from the log. The replica waits
// while the disk is nearly full. Only a replica without a vote may wait, because no other member
// depends on it.
type spaceWait struct {
	now    atomic.Bool  // the replica is waiting
	unseen atomic.Int64 // bytes since the last check
}

// awaitOwnSpace is called before writing the given number of bytes. It waits while this replica has
// no vote and the disk is nearly full.
func (s *Server) awaitOwnSpace(bytes int64) {
	if s.spaceWait.unseen.Add(bytes) < spaceCheckBytes {
		return
	}
	s.spaceWait.unseen.Store(0)
	for s.ctx.Err() == nil && !s.votes() {
		free, _, err := s.disk.Space()
		if err != nil || free >= capacity.KeptFree {
			break
		}
		if s.spaceWait.now.CompareAndSwap(false, true) {
			s.log.Error("not enough disk space for this volume's copy, which is waiting for more. Free space, enlarge the disk, or move the copy to another node", "free", capacity.Text(free))
		}
		wait.Pause(s.ctx, spacePoll)
	}
	s.spaceWait.now.Store(false)
}

// votes reports whether this replica is a voter.
func (s *Server) votes() bool {
	r := s.replica.Replica
	return r != nil && slices.ContainsFunc(r.Voters(), func(id replica.MemberID) bool { return id.Node() == s.node.Number })
}

// learnerLog is a log whose writes block while a replica without a vote waits for space.
type learnerLog struct {
	capacity.Log
	s *Server
}

// Append implements durable.Log.
func (l learnerLog) Append(b wal.Batch) error {
	var n int64
	for i := range b.Entries {
		n += int64(len(b.Entries[i].Data))
	}
	l.s.awaitOwnSpace(n)
	began := time.Now()
	err := l.Log.Append(b)
	l.s.volumeMetrics.Syncs.Observe(time.Since(began))
	l.s.volumeMetrics.Logged.Add(float64(n))
	return err
}

// Apply implements durable.StateMachine.
func (m machine) Apply(index uint64, entry []byte) ([]byte, error) {
	m.s.awaitOwnSpace(int64(len(entry)))
	m.s.margin.Applied(len(entry))
	began := time.Now()
	reply, err := m.Volume.Apply(index, entry)
	m.s.volumeMetrics.Applies.Observe(time.Since(began))
	return reply, err
}

// hostRefused implements disk.Options.Refused. An incoming snapshot that does not fit is discarded
// rather than waited for.
func (s *Server) hostRefused(err error) error {
	if s.installing.Load() {
		return capacity.ErrNoSpace
	}
	return s.waiter.Refused(err)
}

// noteOutgrown records that an incoming snapshot did not fit, and arranges for the partial data to
// be discarded.
func (s *Server) noteOutgrown(err error) {
	s.outgrown.Store(true)
	free, total, spaceErr := s.disk.Space()
	if spaceErr != nil {
		s.log.Error("failed to get the free space", "err", spaceErr)
	}
	s.disk.Shortages.Note(s.number, fmt.Sprintf("a copy did not fit, with %s left", capacity.Text(free)), total, true)
	s.log.Error("not enough disk space for this volume's copy: the received data is discarded, and the copy will be retried later. Free space, enlarge the disk, or move the copy to another node",
		"free", capacity.Text(free), "disk", capacity.Text(total), "err", err)
	s.recordEvent(fmt.Sprintf("the copy did not fit on node %s and was discarded: free space there, enlarge its disk, or move the copy to another node", s.node.Name))
	s.sendReport()
	s.host.Changed() // the node's reconciliation reopens the replica
}

// partialFile marks a volume's directory while a copy is being received.
const partialFile = "receiving"

func (s *Server) markPartial() error {
	if err := vfs.WriteFile(vfs.OS(), filepath.Join(s.dir, partialFile), nil); err != nil {
		return fmt.Errorf("record that a copy is being received: %w", err)
	}
	return nil
}

func (s *Server) unmarkPartial() error { return unmarkPartial(s.dir) }

// unmarkPartial removes the mark durably, because it must not reappear once the replica is in use.
func unmarkPartial(dir string) error {
	err := os.Remove(filepath.Join(dir, partialFile))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err = errors.Join(err, vfs.OS().SyncDir(dir)); err != nil {
		return fmt.Errorf("record that a copy was received: %w", err)
	}
	return nil
}

// DiscardPartial moves a partially received copy aside for deletion. The replica detects this
// itself, and continues without a state until it receives a new state.
func DiscardPartial(dir string, trash func(dir, name string) error, log *slog.Logger) error {
	if _, err := os.Lstat(filepath.Join(dir, partialFile)); errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	meta, err := durable.MetaFile{FS: vfs.OS(), Name: filepath.Join(dir, MetaFile)}.Load()
	if err != nil {
		return err
	}
	if meta != nil && meta.Installing != nil {
		if err := trash(filepath.Join(dir, storeDir), filepath.Base(dir)+"."+storeDir); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("discard a partially received copy: %w", err)
		}
		log.Info("discarded a partially received copy", "directory", filepath.Base(dir))
	}
	return unmarkPartial(dir)
}
