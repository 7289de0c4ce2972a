package core

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// Message types in addition to Raft's own. Their values are part of the wire format. Package
// transport defines two more, which it must tell from the others.
const (
	// MsgProbe is sent by a blank replica to all other members before it participates. Context is a
	// nonce, and LogTerm is a hash of the configured members.
	MsgProbe raftpb.MessageType = 64
	// MsgProbeReply answers a MsgProbe. Term and Index are the sender's term and last index,
	// Context repeats the nonce, and LogTerm is a hash of the sender's configured members.
	MsgProbeReply raftpb.MessageType = 65
	// MsgRolledBack notifies a member that it has acknowledged entries up to Index and is missing
	// some of them.
	MsgRolledBack raftpb.MessageType = 66
)

// AppendWork is a write to the log. Work items must be performed in order, and several may share
// one write and one sync. The steps of one item are:
//
//   - Durably save Meta and PromiseBound, if they are set.
//   - If Snapshot is set, reset the log to its index and term.
//   - If Buffered is set, durably set Meta.Buffering.
//   - Append HardState (unless it is empty) and Entries, durably if Sync is set and Buffered is
//     not.
//   - If Settle is set, make the whole log durable, and then durably clear Meta.Buffering.
//
// AppendDone must then be called for each item in order.
type AppendWork struct {
	Meta *durable.Meta
	// Recover, if not 0, means that this replica was rolled back. It is durably recorded in the
	// existing Meta before the other steps, together with RolledBack.
	Recover    uint64
	RolledBack bool
	// PromiseBound, if not 0, is the new value of that field of the existing Meta.
	PromiseBound time.Duration
	Snapshot     *durable.SnapshotMeta
	HardState    raftpb.HardState
	Entries      []raftpb.Entry
	Sums         wal.Sums // checksums of some of the Entries
	// Sync reports whether the write must be made before AppendDone. It is not needed when only the
	// commit index changed.
	Sync bool
	// Buffered means that the write need only reach the page cache. Settle means that the replica
	// stops buffering.
	Buffered, Settle bool
	// Cached is wal.Batch.Cached.
	Cached bool
	// WriteBytes is the size of the write that completed the item. The driver may set it before
	// AppendDone.
	WriteBytes int

	responses []raftpb.Message
	confIndex uint64 // index of a membership change that HardState marks as committed
}

// ChangesMeta reports whether w saves the Meta before it appends anything.
func (w *AppendWork) ChangesMeta() bool {
	return w.Meta != nil || w.Recover != 0 || w.PromiseBound != 0
}

// CommitOnly reports whether w changes at most the commit index, and so needs no write.
func (w *AppendWork) CommitOnly() bool {
	changesLog := w.Snapshot != nil || len(w.Entries) > 0
	return !w.Sync && !w.ChangesMeta() && !changesLog
}

// ApplyWork is a run of committed entries for the state machine. Work items must be performed in
// order. Entries up to the state machine's applied index are skipped. Each later entry goes to
// Apply if it is a normal entry, and to AdvanceTo otherwise. ApplyDone must then be called.
type ApplyWork struct {
	Entries []raftpb.Entry

	responses []raftpb.Message
}

// SnapshotWork asks for a snapshot to be sent. It ends with a call of SnapshotDone.
type SnapshotWork struct {
	To uint64
	// Term is the leader's term.
	Term uint64
	// Index is the lowest index that the snapshot may have.
	Index uint64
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
	// then on only one replica.
	OutOfSync
	// InSync means that Peer has caught up again after OutOfSync.
	InSync
	// WasRolledBack means that this replica has fewer entries than it acknowledged.
	WasRolledBack
	// Diverged means that this replica has committed entries that conflict with the entries that
	// the other members have agreed on.
	Diverged
	// NoNewerReplica means that this replica may be elected with the votes of rolled-back members,
	// because no other member has a longer log.
	NoNewerReplica
	// LostPower means that this replica's machine went down while entries were buffered.
	LostPower
	// MayHaveLost means that this replica was elected after a majority had lost power, so that
	// acknowledged entries may be lost.
	MayHaveLost
)

// String returns the name of the kind, or "?" if it is unknown.
func (k EventKind) String() string {
	names := [...]string{
		"?", "leader ready", "leader lost", "lease lapsed", "lease regained", "leader changed", "out of sync",
		"in sync", "was rolled back", "diverged", "no newer replica", "lost power", "may have lost entries",
	}
	if int(k) < len(names) {
		return names[k]
	}
	return names[0]
}

// Event is a change in a replica's status within its group.
type Event struct {
	Kind       EventKind
	Term       uint64
	Leader     transport.MemberID // LeaderChanged only
	Peer       transport.MemberID // OutOfSync and InSync only
	Succession *Succession        // LeaderReady only
}

// Output is the work that a Core requests. Messages may be sent immediately and may be lost. Work
// items must be performed as documented on their types.
type Output struct {
	Messages  []raftpb.Message
	Appends   []AppendWork
	Applies   []ApplyWork
	Snapshots []SnapshotWork
	Events    []Event
	// Reusable is the range to pass to Log.Release. The call is optional, but is valid only until
	// the next call to the Core.
	Reusable Reusable
	// StopInstall requests that the installation in progress be aborted because it has stalled.
	StopInstall bool
	// Flush requests a call of Log.Sync, which may run concurrently with appends, and then of
	// FlushDone.
	Flush bool
}
