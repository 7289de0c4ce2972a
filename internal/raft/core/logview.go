package core

import (
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
)

// logView is Raft's view of the stable log. It implements raft.Storage.
type logView struct {
	log       durable.LogReader
	hardState raftpb.HardState // as last handed out for writing
	conf      raftpb.ConfState // as of startup
	snapshot  func() (raftpb.Snapshot, error)
}

// InitialState returns the hard state and membership that the replica starts with.
func (v *logView) InitialState() (raftpb.HardState, raftpb.ConfState, error) {
	return v.hardState, v.conf, nil
}

// Entries returns entries in [lo, hi), at least one, as many as fit into maxSize.
func (v *logView) Entries(lo, hi, maxSize uint64) ([]raftpb.Entry, error) {
	return v.log.Entries(lo, hi, maxSize)
}

// Term returns the term of an entry.
func (v *logView) Term(i uint64) (uint64, error) { return v.log.Term(i) }

// LastIndex returns the index of the last stable entry.
func (v *logView) LastIndex() (uint64, error) { return v.log.LastIndex(), nil }

// FirstIndex returns the index of the first available entry.
func (v *logView) FirstIndex() (uint64, error) { return v.log.FirstIndex(), nil }

// Snapshot returns the metadata of a snapshot that could be taken now.
func (v *logView) Snapshot() (raftpb.Snapshot, error) { return v.snapshot() }

// recordTermAndVote records hardState if it has a new term or vote, and reports whether it does.
func (v *logView) recordTermAndVote(hardState raftpb.HardState) bool {
	unchanged := hardState.Term == v.hardState.Term && hardState.Vote == v.hardState.Vote
	if unchanged || raft.IsEmptyHardState(hardState) {
		return false
	}
	v.hardState = hardState
	return true
}
