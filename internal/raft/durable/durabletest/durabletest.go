// Package durabletest provides in-memory implementations of the interfaces of package durable.
package durabletest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/fnv"
	"io"
	"slices"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/storage/wal"
)

// MemLog is an in-memory Log.
type MemLog struct {
	mu            sync.RWMutex
	State         raftpb.HardState
	Truncated     uint64
	TruncatedTerm uint64
	List          []raftpb.Entry
	Err           error // returned by Append

	// undo holds the log as it was before each buffered append that is not durable yet.
	undo []logVersion
}

// logVersion is the hard state and the last index to which LosePower can return a log.
type logVersion struct {
	state raftpb.HardState
	last  uint64
}

// Fail sets Err on a log that is in use.
func (l *MemLog) Fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.Err = err
}

// Sync implements durable.Log.
func (l *MemLog) Sync() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.undo = nil
	return l.Err
}

// SyncTo makes the buffered appends durable that begin at or before index.
func (l *MemLog) SyncTo(index uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.undo = slices.DeleteFunc(l.undo, func(v logVersion) bool { return v.last < index })
}

// LosePower undoes the appends that are not durable.
func (l *MemLog) LosePower() {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.undo) > 0 {
		oldest := l.undo[0]
		l.State = oldest.state
		l.List = slices.Clip(l.List[:oldest.last-l.Truncated])
	}
	l.undo = nil
}

// FirstIndex implements durable.Log.
func (l *MemLog) FirstIndex() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.Truncated + 1
}

// LastIndex implements durable.Log.
func (l *MemLog) LastIndex() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.lastIndex()
}

// lastIndex is LastIndex for a caller that holds mu.
func (l *MemLog) lastIndex() uint64 { return l.Truncated + uint64(len(l.List)) }

// Term implements durable.Log.
func (l *MemLog) Term(index uint64) (uint64, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	switch {
	case index == l.Truncated:
		return l.TruncatedTerm, nil
	case index < l.Truncated:
		return 0, raft.ErrCompacted
	case index > l.lastIndex():
		return 0, raft.ErrUnavailable
	}
	return l.List[index-l.Truncated-1].Term, nil
}

// Entries implements durable.Log.
func (l *MemLog) Entries(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()

	if lo <= l.Truncated {
		return nil, raft.ErrCompacted
	}
	if hi > l.lastIndex()+1 {
		return nil, raft.ErrUnavailable
	}

	var out []raftpb.Entry
	size := uint64(0)
	for _, entry := range l.List[lo-l.Truncated-1 : hi-l.Truncated-1] {
		size += uint64(entry.Size())
		if size > maxBytes && len(out) > 0 {
			break
		}
		out = append(out, entry)
	}
	return out, nil
}

// Outline implements durable.Log.
func (l *MemLog) Outline(lo, hi, maxBytes uint64) ([]raftpb.Entry, error) {
	return l.Entries(lo, hi, maxBytes)
}

// Complete implements durable.Log.
func (l *MemLog) Complete(entries []raftpb.Entry) ([]raftpb.Entry, error) { return entries, nil }

// Release implements durable.Log.
func (l *MemLog) Release(uint64, uint64, func([]byte)) {}

// HardState implements durable.Log.
func (l *MemLog) HardState() raftpb.HardState {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.State
}

// Append implements durable.Log.
func (l *MemLog) Append(batch wal.Batch) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.Err != nil {
		return l.Err
	}

	// Only a buffered append that overwrites nothing can be undone. Any other makes the log
	// durable.
	extends := len(batch.Entries) > 0 && batch.Entries[0].Index > l.lastIndex()
	if batch.Buffered && extends {
		l.undo = append(l.undo, logVersion{state: l.State, last: l.lastIndex()})
	} else {
		l.undo = nil
	}

	for _, entry := range batch.Entries {
		if entry.Index <= l.Truncated || entry.Index > l.lastIndex()+1 {
			return fmt.Errorf("entry %d does not follow (%d, %d]", entry.Index, l.Truncated, l.lastIndex())
		}
		if keep := entry.Index - l.Truncated - 1; keep < uint64(len(l.List)) {
			// The entry overwrites the end of the log.
			l.List = slices.Clip(l.List[:keep])
		}
		l.List = append(l.List, entry)
	}

	state := batch.HardState
	if state == (raftpb.HardState{}) {
		return nil
	}

	// Raft must never lower its term or vote twice in one, so a test in which it does fails here.
	changesVote := state.Term == l.State.Term && l.State.Vote != 0 && state.Vote != l.State.Vote
	if state.Term < l.State.Term || changesVote {
		return fmt.Errorf("hard state %v after %v", state, l.State)
	}
	state.Commit = max(state.Commit, l.State.Commit)
	l.State = state
	return nil
}

// Reset implements durable.Log.
func (l *MemLog) Reset(index, term uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if index < l.State.Commit {
		return fmt.Errorf("reset to %d below commit %d", index, l.State.Commit)
	}

	l.Truncated = index
	l.TruncatedTerm = term
	l.List = nil
	l.undo = nil

	l.State.Commit = index
	if l.State.Term < term {
		l.State.Term = term
		l.State.Vote = 0
	}
	return nil
}

// TruncatePrefix implements durable.Log.
func (l *MemLog) TruncatePrefix(index uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if index <= l.Truncated {
		return nil
	}

	l.undo = nil // LosePower could not return to a dropped entry
	l.TruncatedTerm = l.List[index-l.Truncated-1].Term
	l.List = slices.Clone(l.List[index-l.Truncated:])
	l.Truncated = index
	return nil
}

// MemMeta is a MetaStore in memory.
type MemMeta struct {
	mu    sync.Mutex
	Saved *durable.Meta
}

// Load implements durable.MetaStore.
func (s *MemMeta) Load() (*durable.Meta, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Saved == nil {
		return nil, nil
	}
	meta := *s.Saved
	return &meta, nil
}

// Save implements durable.MetaStore.
func (s *MemMeta) Save(meta *durable.Meta) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	saved := *meta
	s.Saved = &saved
	return nil
}

// ToySM is a state machine whose state is a hash of all entries. A crash reverts it to the last
// checkpoint or any later point.
type ToySM struct {
	mu      sync.Mutex
	State   ToyState
	Durable ToyState
	// Redone counts the calls of Redo.
	Redone  int
	Padding int // bytes of padding in a snapshot
}

// ToyState is the state of a ToySM.
type ToyState struct {
	Applied uint64
	Hash    uint64
}

// NewToySM returns an empty ToySM.
func NewToySM() *ToySM { return new(ToySM) }

// PadSnapshots sets Padding on a state machine that is in use.
func (s *ToySM) PadSnapshots(bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Padding = bytes
}

// Checkpointed returns the state at the last checkpoint.
func (s *ToySM) Checkpointed() ToyState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Durable
}

// Applied implements durable.StateMachine.
func (s *ToySM) Applied() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.State.Applied
}

// ReplayFrom implements durable.StateMachine.
func (s *ToySM) ReplayFrom() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Durable.Applied + 1
}

// Redo implements durable.StateMachine.
func (s *ToySM) Redo(uint64, []byte) error {
	s.Redone++
	return nil
}

// Apply implements durable.StateMachine.
func (s *ToySM) Apply(index uint64, entry []byte) ([]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index != s.State.Applied+1 {
		return nil, fmt.Errorf("apply %d after %d", index, s.State.Applied)
	}
	s.Advance(index, entry)
	return entry, nil
}

// Advance adds an entry to the hash. It is not safe for concurrent use.
func (s *ToySM) Advance(index uint64, entry []byte) {
	h := fnv.New64a()
	h.Write(binary.BigEndian.AppendUint64(nil, s.State.Hash))
	h.Write(binary.BigEndian.AppendUint64(nil, index))
	// FNV reads one byte at a time, which the race detector makes very slow for large entries.
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(entry))))
	h.Write(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(entry)))

	s.State.Hash = h.Sum64()
	s.State.Applied = index
}

// AdvanceTo implements durable.StateMachine.
func (s *ToySM) AdvanceTo(index uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Advance(index, nil)
	return nil
}

// Checkpoint implements durable.StateMachine.
func (s *ToySM) Checkpoint(context.Context) (uint64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.Durable = s.State
	return s.State.Applied, nil
}

type toySnapshot struct {
	ToyState
	Padding int
}

func (s toySnapshot) Index() uint64 { return s.Applied }
func (s toySnapshot) Close() error  { return nil }

func (s toySnapshot) WriteTo(w io.Writer) (int64, error) {
	b := binary.BigEndian.AppendUint64(nil, s.Applied)
	b = binary.BigEndian.AppendUint64(b, s.Hash)
	b = append(b, make([]byte, s.Padding)...)
	n, err := w.Write(b)
	return int64(n), err
}

// Snapshot implements durable.StateMachine.
func (s *ToySM) Snapshot(uint64) (durable.Snapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return toySnapshot{ToyState: s.State, Padding: s.Padding}, nil
}

// Install implements durable.StateMachine.
func (s *ToySM) Install(r io.Reader) error {
	// As with a real state machine, an installation that fails leaves no state.
	s.mu.Lock()
	s.State = ToyState{}
	s.Durable = s.State
	s.mu.Unlock()

	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}

	// A snapshot starts with the applied index and the hash, of eight bytes each.
	if len(data) < 16 {
		return errors.New("short snapshot")
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.State = ToyState{Applied: binary.BigEndian.Uint64(data), Hash: binary.BigEndian.Uint64(data[8:])}
	s.Durable = s.State
	return nil
}

// Hash returns the current state.
func (s *ToySM) Hash() (applied, hash uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.State.Applied, s.State.Hash
}
