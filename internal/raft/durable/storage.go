package durable

import (
	"context"
	"fmt"
	"io"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// LogReader is the part of the log that a Core reads. Its methods may be called while another
// goroutine appends. They return raft.ErrCompacted or raft.ErrUnavailable for missing indexes; any
// other error is fatal to the replica.
type LogReader interface {
	// FirstIndex returns the index of the first available entry, or LastIndex+1 if the log is
	// empty.
	FirstIndex() uint64
	// LastIndex returns the index of the last entry.
	LastIndex() uint64
	// Term returns the term of the entry at index, which lies between FirstIndex()-1 and
	// LastIndex().
	Term(index uint64) (uint64, error)
	// Entries returns the entries in [lo, hi), as many as fit into maxBytes, at least one.
	Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error)
}

// Log is a durable log. It is implemented by *wal.Log.
type Log interface {
	LogReader
	// Outline is like Entries but does not wait for the disk. Complete reads the data that Outline
	// omitted.
	Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error)
	Complete(entries []raftpb.Entry) ([]raftpb.Entry, error)
	// Release calls reuse with the buffer of each large entry in (after, upTo] that is in memory.
	// It does not wait for the disk.
	Release(after, upTo uint64, reuse func(data []byte))
	// HardState returns the hard state that was last appended.
	HardState() raftpb.HardState
	// Append writes a batch and makes it durable unless NoSync or Buffered is set. An error means
	// that the log is unusable.
	Append(b wal.Batch) error
	// Sync makes all earlier appends durable. It may be called while another goroutine appends.
	Sync() error
	// Reset durably drops all entries and makes the log continue after index, whose entry has the
	// given term.
	Reset(index, term uint64) error
	// TruncatePrefix allows the log to drop entries up to index, inclusive. It may be called while
	// another goroutine appends.
	TruncatePrefix(index uint64) error
}

var _ Log = (*wal.Log)(nil)

// SnapshotMeta describes the log position that a snapshot represents.
type SnapshotMeta struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	// Conf is the membership, which contains every change up to ConfIndex. ConfIndex may lie beyond
	// Index.
	Conf      ConfState `json:"conf"`
	ConfIndex uint64    `json:"confIndex"`
	// Past holds the terms of the entries up to Index.
	Past TermHistory `json:"past,omitempty"`
}

// StateMachine is the state that entries are applied to; see package volume. Apply, AdvanceTo and
// Redo are called one at a time. Checkpoint, Snapshot and Snapshot.WriteTo may run concurrently
// with them. Only Applied may run concurrently with Install.
type StateMachine interface {
	// Applied returns the index of the last applied entry. It returns 0 if there is none, or if the
	// state is invalid after an unfinished Install.
	Applied() uint64
	// ReplayFrom returns the first index whose effects may be missing after a crash. The log
	// retains that entry until a Checkpoint allows it to be dropped.
	ReplayFrom() uint64
	// Redo repeats any possibly missing effects of an entry at or before Applied.
	Redo(index uint64, entry []byte) error
	// Apply executes the entry at Applied()+1. An error means that this replica cannot continue.
	Apply(index uint64, entry []byte) (reply []byte, err error)
	// AdvanceTo skips the entries up to index, which do not concern the state machine.
	AdvanceTo(index uint64) error
	// Checkpoint makes the applied entries durable, and returns the index up to which (inclusive)
	// the log may be dropped.
	Checkpoint(ctx context.Context) (index uint64, err error)
	// Snapshot captures the state to send to another replica. since is that replica's
	// applied index.
	Snapshot(since uint64) (Snapshot, error)
	// Install durably replaces the state with the snapshot read from r.
	Install(r io.Reader) error
}

// Resumer is implemented by a StateMachine that can continue an interrupted Install.
type Resumer interface {
	// ResumePoint returns a small, opaque description of how far an interrupted Install got, or
	// nothing if there is none to continue. It is not called concurrently with Install.
	ResumePoint() []byte
	// ResumeSnapshot is like Snapshot, for a replica whose ResumePoint returned point.
	ResumeSnapshot(point []byte) (Snapshot, error)
}

// Snapshot is a captured state.
type Snapshot interface {
	// Index returns the applied index that the snapshot represents.
	Index() uint64
	// WriteTo writes the stream for Install. If w has a method Flush() error, calling it during a
	// long scan shows the receiver that the sender is making progress.
	WriteTo(w io.Writer) (int64, error)
	Close() error
}

// MeasuredSnapshot is a Snapshot that can tell how far WriteTo has come.
type MeasuredSnapshot interface {
	// Progress returns the estimated share of the work that is done, from 0 to 1. It never blocks,
	// and may be called at any time, also after Close.
	Progress() float64
}

// ApplyEntry applies an entry to a state machine. Raft's own entries only advance the applied
// index.
func ApplyEntry(machine StateMachine, entry *raftpb.Entry) (reply []byte, err error) {
	if entry.Type == raftpb.EntryNormal {
		reply, err = machine.Apply(entry.Index, entry.Data)
	} else {
		err = machine.AdvanceTo(entry.Index)
	}
	if err != nil {
		return nil, fmt.Errorf("entry %d: %w", entry.Index, err)
	}
	return reply, nil
}

// pageBytes bounds the size of one read from the log.
const pageBytes = 4 << 20

// Scan calls fn with the entries in [lo, hi].
func Scan(log LogReader, lo, hi uint64, fn func(entry *raftpb.Entry) error) error {
	for lo <= hi {
		entries, err := log.Entries(lo, hi+1, pageBytes)
		if err != nil {
			return fmt.Errorf("read entries from %d: %w", lo, err)
		}

		for i := range entries {
			if err := fn(&entries[i]); err != nil {
				return err
			}
		}
		lo += uint64(len(entries))
	}
	return nil
}

// ScanChanges calls fn with the membership changes in [lo, hi]. If the log allows, it does not read
// the other entries, which may be large or damaged.
func ScanChanges(log LogReader, lo, hi uint64, fn func(entry *raftpb.Entry) error) error {
	if whole, ok := log.(Log); ok {
		log = outlines{Log: whole}
	}

	return Scan(log, lo, hi, func(entry *raftpb.Entry) error {
		if entry.Type == raftpb.EntryNormal {
			return nil
		}
		return fn(entry)
	})
}

// outlines is a Log whose Entries may leave out the data of normal entries (see Log.Outline).
type outlines struct{ Log }

func (l outlines) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	return l.Outline(lo, hi, maxBytes)
}
