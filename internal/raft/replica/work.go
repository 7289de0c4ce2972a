package replica

import (
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// Message is what replicas of a group send each other: raft's own messages, and two types of ours.
type Message = raftpb.Message

// Message types beside raft's own. Their numbers are part of the wire format.
const (
	// MsgProbe is what a replica without any state asks all others before it takes part: Context is
	// a nonce, LogTerm a hash of the configured members.
	MsgProbe raftpb.MessageType = 64
	// MsgProbeReply answers with the sender's Term and last Index; Context repeats the nonce,
	// LogTerm is the hash of the sender's members.
	MsgProbeReply raftpb.MessageType = 65
	// MsgSetBack tells a member that it has acknowledged entries up to Index, of which it lacks
	// some.
	MsgSetBack raftpb.MessageType = 66
)

// LogReader is what a Core reads of the log. Methods may be called while another goroutine appends.
// Errors for indexes that are not there are raft.ErrCompacted and raft.ErrUnavailable; any other is
// the end of the replica.
type LogReader interface {
	// FirstIndex returns the index of the first entry that is there; LastIndex+1 if there is none.
	FirstIndex() uint64
	// LastIndex returns the index of the last entry.
	LastIndex() uint64
	// Term returns the term of the entry at index, which lies between FirstIndex()-1 and
	// LastIndex().
	Term(index uint64) (uint64, error)
	// Entries returns the entries in [lo, hi), as many as fit into maxBytes, at least one.
	Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error)
}

// Log is a durable log: *wal.Log.
type Log interface {
	LogReader
	// Outline is Entries without waiting for the disk, and Complete reads what it has left out.
	Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error)
	Complete(entries []raftpb.Entry) ([]raftpb.Entry, error)
	// Release hands over the memory of large entries in (after, upTo], if it has it. It does not
	// wait for the disk.
	Release(after, upTo uint64, reuse func(data []byte))
	// HardState returns the hard state that was last appended.
	HardState() raftpb.HardState
	// Append writes a batch and makes it durable unless it says NoSync. An error means that the log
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

// AppendWork is something to write to the log. Works must be done in order; several may share one
// write and one sync. Steps of one work, in order: save Meta durably, if there is one; if there is
// a Snapshot, reset the log to its index and term; append HardState (unless it is empty) and
// Entries, durably if Sync. Then AppendDone is called for each work in order.
type AppendWork struct {
	Meta *Meta
	// Recover, if not 0, is noted in the Meta that there is, durably, before the rest: this replica
	// was set back.
	Recover   uint64
	Snapshot  *SnapshotMeta
	HardState raftpb.HardState
	Entries   []raftpb.Entry
	Sums      wal.Sums // of some of Entries
	// Sync reports whether the write must be durable before AppendDone. It is not needed when only
	// the commit index changed.
	Sync bool
	// Cached is wal.Batch.Cached.
	Cached bool

	responses []Message
	conf      uint64 // the index of a change of membership that HardState says is committed
}

// commitOnly reports whether there is nothing to do for w.
func (w *AppendWork) commitOnly() bool {
	return !w.Sync && w.Meta == nil && w.Recover == 0 && w.Snapshot == nil && len(w.Entries) == 0
}

// ApplyWork is a run of committed entries for the state machine. Works must be done in order. For
// each entry beyond the state machine's applied index: Apply if it is a normal one, AdvanceTo
// otherwise; entries up to that index are skipped. Then ApplyDone is called.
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

// SnapshotMeta says what of the log a snapshot stands for.
type SnapshotMeta struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
	// Conf is the membership, which contains every change up to ConfIndex. ConfIndex may lie beyond
	// Index.
	Conf      ConfState `json:"conf"`
	ConfIndex uint64    `json:"confIndex"`
	// Past are the terms of the entries up to Index.
	Past past `json:"past,omitempty"`
}

// EventKind says what happened to a replica's part in its group.
type EventKind uint8

// The kinds of event.
const (
	// LeaderReady: this replica leads, holds the lease and has applied an entry of its term. It may
	// serve, and Serving is true.
	LeaderReady EventKind = iota + 1
	// LeaderLost: what LeaderReady said is over for that term, for good. Proposals without a reply
	// may or may not have been committed.
	LeaderLost
	// LeaseLapsed: the lease ran out although the replica still leads; LeaseRegained or LeaderLost
	// follows.
	LeaseLapsed
	// LeaseRegained: the lease is back in the same term.
	LeaseRegained
	// LeaderChanged: Leader is the leader that this replica knows in Term, 0 for none.
	LeaderChanged
	// OutOfSync: the log says that the data member Peer may lack something that is committed from
	// here on, in a group with a witness. If it is one of two, the newest data has one copy.
	// InSync: it has everything again.
	OutOfSync
	InSync
	// WasSetBack: this replica has less than it acknowledged. HasMore: it has what is committed,
	// and the others have agreed on something else.
	WasSetBack
	HasMore
	// NobodyHasMore: this replica may be elected with votes of members that were set back, as no
	// other has more.
	NobodyHasMore
)

func (k EventKind) String() string {
	names := [...]string{"?", "leader ready", "leader lost", "lease lapsed", "lease regained", "leader changed", "out of sync", "in sync", "was set back", "has more", "nobody has more"}
	if int(k) < len(names) {
		return names[k]
	}
	return names[0]
}

// Event is a change of a replica's part in its group.
type Event struct {
	Kind   EventKind
	Term   uint64
	Leader MemberID // LeaderChanged only
	Peer   MemberID // OutOfSync and InSync only
}

// Output is what a Core wants done. Messages may be sent at once and may be lost; the works must be
// done as their types say.
type Output struct {
	Messages  []Message
	Appends   []AppendWork
	Applies   []ApplyWork
	Snapshots []SnapshotWork
	Events    []Event
	// Spent is for Log.Release, which has to come before the next call of the Core, or never.
	Spent Spent
	// StopInstall asks for the end of the installation that is under way: nothing comes any more.
	StopInstall bool
	// Wake is a time at which Core.Wake should be called, or messages wait for the next tick; 0:
	// none.
	Wake int64
}
