package replica

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// Message is a message between the replicas of a group: one of Raft's own types, or one of the
// additional types below.
type Message = raftpb.Message

// Message types in addition to Raft's own. Their values are part of the wire format.
const (
	// MsgProbe is sent by a blank replica to all other members before it participates. Context is a
	// nonce, and LogTerm is a hash of the configured members.
	MsgProbe raftpb.MessageType = 64
	// MsgProbeReply answers with the sender's Term and last Index; Context repeats the nonce,
	// LogTerm is the hash of the sender's members.
	MsgProbeReply raftpb.MessageType = 65
	// MsgRolledBack notifies a member that it has acknowledged entries up to Index and is missing
	// some of them.
	MsgRolledBack raftpb.MessageType = 66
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
	// Release passes the buffers of large entries in (after, upTo] to reuse, if they are in memory.
	// It does not wait for the disk.
	Release(after, upTo uint64, reuse func(data []byte))
	// HardState returns the hard state that was last appended.
	HardState() raftpb.HardState
	// Append writes a batch and makes it durable unless NoSync is set. An error means that the log
	// is unusable.
	Append(b wal.Batch) error
	// Reset durably drops all entries and makes the log continue after index, whose entry has the
	// given term.
	Reset(index, term uint64) error
	// TruncatePrefix allows the log to drop entries up to index, inclusive. It may be called while
	// another goroutine appends.
	TruncatePrefix(index uint64) error
}

var _ Log = (*wal.Log)(nil)

// AppendWork is a write to the log. Work items must be performed in order, and several may share
// one write and one sync. The steps of one item are:
//
//   - Durably save Meta, if it is set.
//   - If Snapshot is set, reset the log to its index and term.
//   - Append HardState (unless it is empty) and Entries, durably if Sync is set.
//
// AppendDone must then be called for each item in order.
type AppendWork struct {
	Meta *Meta
	// Recover, if not 0, means that this replica was rolled back. It is durably recorded in the
	// existing Meta before the other steps.
	Recover   uint64
	Snapshot  *SnapshotMeta
	HardState raftpb.HardState
	Entries   []raftpb.Entry
	Sums      wal.Sums // checksums of some of the Entries
	// Sync reports whether the write must be durable before AppendDone. It is not needed when only
	// the commit index changed.
	Sync bool
	// Cached is wal.Batch.Cached.
	Cached bool

	responses []Message
	conf      uint64 // index of a membership change that HardState marks as committed
}

// commitOnly reports whether w changes at most the commit index, and so needs no write.
func (w *AppendWork) commitOnly() bool {
	return !w.Sync && w.Meta == nil && w.Recover == 0 && w.Snapshot == nil && len(w.Entries) == 0
}

// ApplyWork is a run of committed entries for the state machine. Work items must be performed in
// order. Entries up to the state machine's applied index are skipped. Each later entry goes to
// Apply if it is a normal entry, and to AdvanceTo otherwise. ApplyDone must then be called.
type ApplyWork struct {
	Entries []raftpb.Entry

	responses []Message
}

// SnapshotWork asks for a snapshot to be sent. It ends with a call of SnapshotDone.
type SnapshotWork struct {
	To uint64
	// Term is the leader's term.
	Term uint64
	// Index is the lowest index that the snapshot may have.
	Index uint64
}

// SnapshotMeta describes the log position that a snapshot represents.
type SnapshotMeta struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	// Conf is the membership, which contains every change up to ConfIndex. ConfIndex may lie beyond
	// Index.
	Conf      ConfState `json:"conf"`
	ConfIndex uint64    `json:"confIndex"`
	// Past holds the terms of the entries up to Index.
	Past termHistory `json:"past,omitempty"`
}

// EventKind identifies a change in a replica's status within its group.
type EventKind uint8

// The kinds of event.
const (
	// LeaderReady means that this replica is the leader, holds the lease and has applied an entry
	// of its term. It may serve, and Serving is true.
	LeaderReady EventKind = iota + 1
	// LeaderLost permanently revokes LeaderReady for that term. Unanswered proposals may or may not
	// have been committed.
	LeaderLost
	// LeaseLapsed means that the lease expired although the replica is still the leader.
	// LeaseRegained or LeaderLost follows.
	LeaseLapsed
	// LeaseRegained means that the lease was renewed in the same term.
	LeaseRegained
	// LeaderChanged means that Leader is now the known leader in Term, or 0 if there is none.
	LeaderChanged
	// OutOfSync means that, in a group with a witness, the log marks the data member Peer as
	// possibly missing committed entries from now on. With two data members, the newest data is
	// then on only one replica. InSync means that Peer has caught up again.
	OutOfSync
	InSync
	// WasRolledBack means that this replica has fewer entries than it acknowledged. Diverged means
	// that it has committed entries that conflict with what the other members have agreed on.
	WasRolledBack
	Diverged
	// NoNewerReplica means that this replica may be elected with the votes of rolled-back members,
	// because no other member has a longer log.
	NoNewerReplica
)

func (k EventKind) String() string {
	names := [...]string{"?", "leader ready", "leader lost", "lease lapsed", "lease regained", "leader changed", "out of sync", "in sync", "was rolled back", "diverged", "no newer replica"}
	if int(k) < len(names) {
		return names[k]
	}
	return names[0]
}

// Event is a change in a replica's status within its group.
type Event struct {
	Kind   EventKind
	Term   uint64
	Leader MemberID // LeaderChanged only
	Peer   MemberID // OutOfSync and InSync only
}

// Output is the work that a Core requests. Messages may be sent immediately and may be lost. Work
// items must be performed as documented on their types.
type Output struct {
	Messages  []Message
	Appends   []AppendWork
	Applies   []ApplyWork
	Snapshots []SnapshotWork
	Events    []Event
	// Reusable is the range for Log.Release, which must be called before the next call to the Core
	// or not at all.
	Reusable Reusable
	// StopInstall requests that the installation in progress be aborted because it has stalled.
	StopInstall bool
}
