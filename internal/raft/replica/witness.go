package replica

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// WitnessBit is set in the IDs of witnesses. A witness is a voter that stores the terms and indexes
// of log entries, but not their payloads. It never leads and has no state. It lets a group with two
// replicas of the data continue when one is lost (DESIGN.md, "The witness").
const WitnessBit = 1 << 32

// maxWitnessTermStep bounds how far one message from a witness can raise the term. A term at the
// end of the range would be persisted, and would make Raft panic at every later election.
const maxWitnessTermStep = 1 << 20

// IsWitness reports whether id is the ID of a witness.
func IsWitness(id uint64) bool { return id&WitnessBit != 0 }

// stateless reports whether id is a witness that gets neither payloads nor state in this group.
func (c *Core) stateless(id uint64) bool { return IsWitness(id) && !c.cfg.WitnessState }

// stateless reports whether this member is a witness that gets neither payloads nor state.
func (c Config) stateless() bool { return IsWitness(c.ID.Node()) && !c.WitnessState }

// admitWitness reports whether a message from a witness may be processed, and strips the fields
// that a witness may not set. A witness is the least trusted machine of a cluster: it may vote,
// promise, and acknowledge the entries that it was sent, and nothing else.
func (c *Core) admitWitness(m *Message) bool {
	if m.Term > c.state.term+maxWitnessTermStep {
		return false
	}
	switch m.Type {
	case raftpb.MsgAppResp:
		// Acknowledging an entry that the gate is holding back would commit it with only the
		// leader's disk.
		if c.state.role != raft.StateLeader || m.Reject || m.Term > c.state.term {
			return true
		}
		return m.Index <= c.peer(m.From).passed || m.Index <= c.rn.BasicStatus().Commit
	case raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		m.Commit, m.RejectHint = 0, 0 // see learnCommit
		return true
	case raftpb.MsgHeartbeatResp:
		// A witness has no replica and no clients, and its peer report could make the leader refuse
		// writes.
		m.Context = m.Context[:min(len(m.Context), echoBytes)]
		return true
	case MsgProbe, MsgProbeReply:
		return true
	}
	return false
}

// Defaults for a witness, whose entries count as entryOverhead bytes each.
const (
	witnessCheckpointBytes = 4 << 20
	witnessRetainBytes     = 1 << 20
	witnessRetainMaxBytes  = 2 << 20
)

// entryOverhead is the size that an entry counts for in the log in addition to its payload.
const entryOverhead = 32

// strip returns entries without the payloads, which a witness does not need. Membership changes are
// kept, because the witness must know the voters.
func strip(entries []raftpb.Entry) []raftpb.Entry {
	out := slices.Clone(entries)
	for i := range out {
		if out[i].Type == raftpb.EntryNormal {
			out[i].Data = nil
		}
	}
	return out
}

// WitnessStateMachine is the state machine of a witness. It tracks only its applied index. Only the
// log is persistent, so after a restart the applied index is at the start of the log.
type WitnessStateMachine struct{ applied atomic.Uint64 }

// NewWitnessStateMachine returns the state machine for a witness with the given log.
func NewWitnessStateMachine(log LogReader) *WitnessStateMachine {
	s := &WitnessStateMachine{}
	s.applied.Store(log.FirstIndex() - 1)
	return s
}

// Applied implements StateMachine.
func (s *WitnessStateMachine) Applied() uint64 { return s.applied.Load() }

// ReplayFrom implements StateMachine: there is nothing to repeat.
func (s *WitnessStateMachine) ReplayFrom() uint64 { return s.applied.Load() + 1 }

// Redo implements StateMachine.
func (s *WitnessStateMachine) Redo(uint64, []byte) error { return nil }

// Apply implements StateMachine.
func (s *WitnessStateMachine) Apply(index uint64, _ []byte) ([]byte, error) {
	return nil, s.AdvanceTo(index)
}

// AdvanceTo implements StateMachine.
func (s *WitnessStateMachine) AdvanceTo(index uint64) error {
	s.applied.Store(index)
	return nil
}

// Checkpoint implements StateMachine.
func (s *WitnessStateMachine) Checkpoint(context.Context) (uint64, error) {
	return s.applied.Load(), nil
}

var errNoSnapshotHere = errors.New("replica: a witness has no state to take a snapshot of")

// Snapshot implements StateMachine. It is never called, because a witness never leads.
func (s *WitnessStateMachine) Image(uint64) (Snapshot, error) { return nil, errNoSnapshotHere }

// Install implements StateMachine. It reads the output of a witnessSnapshot.
func (s *WitnessStateMachine) Install(r io.Reader) error {
	b, err := io.ReadAll(io.LimitReader(r, 9))
	if err != nil {
		return err
	}
	if len(b) != 8 {
		return fmt.Errorf("replica: the snapshot for a witness has %d bytes instead of 8", len(b))
	}
	s.applied.Store(binary.BigEndian.Uint64(b))
	return nil
}

// witnessSnapshot is a snapshot for a witness: an index.
type witnessSnapshot uint64

// SnapshotForWitness returns the snapshot that a leader sends to a witness in place of its state
// machine's, for a SnapshotWork's index.
func SnapshotForWitness(index uint64) Snapshot { return witnessSnapshot(index) }

func (s witnessSnapshot) Index() uint64 { return uint64(s) }
func (s witnessSnapshot) Close() error  { return nil }
func (s witnessSnapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(binary.BigEndian.AppendUint64(nil, uint64(s)))
	return int64(n), err
}
