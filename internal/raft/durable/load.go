package durable

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// Errors for missing files.
var (
	ErrNoMeta = errors.New("replica: found a log or state but no metadata: files are missing from the data directory")
	ErrNoLog  = errors.New("replica: the log ends before the state machine's applied index: files are missing from the data directory")
	ErrReplay = errors.New("replica: the log is missing entries that the state machine must replay")
)

// Config names a member and its storage.
type Config struct {
	// ID is the member's ID, and Peers lists the group's initial members.
	ID    transport.MemberID
	Peers []transport.MemberID
	// Group is the group's globally unique name. Name returns a member's name for errors.
	Group string
	Name  func(member transport.MemberID) string
	// Fresh marks the member as new, so that it is not blank although it has no files.
	Fresh bool
	// Stateless marks a witness that stores no payloads and no state.
	Stateless bool
	// Boot identifies the machine's current boot, and with it the content of the page cache.
	Boot string

	Log          Log
	Meta         MetaStore
	StateMachine StateMachine
	Incarnations IncarnationStore // may be nil
}

// State is the state that a member starts from.
type State struct {
	// HardState is the log's hard state, with Commit raised to Applied.
	HardState raftpb.HardState
	// Meta is the member's Meta, with Conf containing every change up to Applied. It is nil if the
	// member is blank.
	Meta *Meta
	// Files is the identity that a blank member gives to its new files.
	Files Files
	// Applied is the state machine's applied index, or 0 if it has no valid state.
	Applied uint64
	// Invalid means that a snapshot installation was started but not finished, so there is not even
	// an empty state to apply the log to.
	Invalid bool
	// PowerLost means that this start has found that the member may have lost buffered entries.
	PowerLost bool
}

// Load checks a member's files, recovers its state machine, and returns its state.
func Load(cfg Config) (State, error) {
	sm, log := cfg.StateMachine, cfg.Log
	start := State{HardState: log.HardState(), Applied: sm.Applied()}
	meta, err := cfg.Meta.Load()
	if err != nil {
		return start, err
	}
	if start.Files, err = known(cfg, meta); err != nil {
		return start, err
	}
	nothing := log.LastIndex() == 0 && raft.IsEmptyHardState(start.HardState) && start.Applied == 0
	switch {
	case nothing && cfg.Fresh:
		return begin(cfg, start)
	case meta == nil && !nothing:
		return start, ErrNoMeta
	case meta == nil:
		return start, nil
	case nothing:
		// The replica crashed while rejoining, before its new term was durable. Without that term
		// it could vote again in a term in which it voted before losing its disk, so it is still
		// blank.
		return start, nil
	}
	start.Meta = meta
	if err := RecordIncarnation(cfg.Incarnations, meta); err != nil {
		return start, err
	}
	if err := finishInstall(cfg, meta); err != nil {
		return start, err
	}
	start.Invalid = installUnfinished(sm, meta) && !cfg.Stateless
	if start.Applied > log.LastIndex() {
		return start, fmt.Errorf("%w: %d < %d", ErrNoLog, log.LastIndex(), start.Applied)
	}
	if start.PowerLost, err = endBuffering(cfg, meta); err != nil {
		return start, err
	}
	// The log's commit index is not always synced, but every applied or dropped entry is committed.
	// The two differ after an unfinished installation.
	start.HardState = log.HardState()
	start.HardState.Commit = max(start.HardState.Commit, start.Applied, log.FirstIndex()-1)
	saved := meta.ConfIndex
	if err := catchUpConf(log, meta, start.Applied); err != nil {
		return start, err
	}
	if meta.ConfIndex > saved {
		// Save the membership now. It was rebuilt from log entries that the next checkpoint may
		// drop, and the checkpoint would not know that it is unsaved.
		if err := cfg.Meta.Save(meta); err != nil {
			return start, err
		}
	}
	return start, redo(log, sm)
}

// begin initializes a new replica (Config.Fresh) by durably writing a Meta and a term, after which
// the replica is no longer blank.
func begin(cfg Config, start State) (State, error) {
	m := Meta{Conf: ConfState{Voters: slices.Sorted(slices.Values(RaftIDs(cfg.Peers)))}, Files: Files{Group: cfg.Group, Member: cfg.ID}}
	if err := cfg.Meta.Save(&m); err != nil {
		return start, err
	}
	start.HardState = raftpb.HardState{Term: 1}
	if err := cfg.Log.Append(wal.Batch{HardState: start.HardState}); err != nil {
		return start, fmt.Errorf("initialize the log: %w", err)
	}
	start.Meta = &m
	return start, nil
}

// endBuffering clears Meta.Buffering, and reports whether buffered entries may have been lost. If
// only the process was restarted they were not, and opening the log has made them durable.
// Otherwise the member counts as rolled back.
func endBuffering(cfg Config, meta *Meta) (lost bool, err error) {
	if meta.Buffering == "" {
		return false, nil
	}
	if lost = meta.Buffering != cfg.Boot; lost {
		last := cfg.Log.LastIndex()
		lastTerm, err := cfg.Log.Term(last)
		if err != nil {
			return false, fmt.Errorf("read the last term of the log: %w", err)
		}
		// The new term makes a leader that relies on the lost entries step down.
		hs := raftpb.HardState{Term: max(cfg.Log.HardState().Term+1, meta.Recover)}
		if err := cfg.Log.Append(wal.Batch{HardState: hs}); err != nil {
			return false, fmt.Errorf("start a new term after a power failure: %w", err)
		}
		if lastTerm >= meta.Recover { // otherwise the stricter rules of an earlier loss still apply
			meta.RolledBack = true
			meta.PowerLost = true
		}
		meta.Recover = hs.Term
		meta.Acked = maps.Clone(meta.Acked)
		for id, index := range meta.Acked {
			meta.Acked[id] = min(index, last) // later indexes may be given to other entries
		}
	}
	meta.Buffering = ""
	return lost, cfg.Meta.Save(meta)
}

// finishInstall completes a snapshot installation if the process crashed after installing the state
// but before updating the log and the Meta.
func finishInstall(cfg Config, meta *Meta) error {
	in := meta.Installing
	applied := cfg.StateMachine.Applied()
	if in == nil || applied == 0 || applied != in.Index {
		return nil
	}
	if term, err := cfg.Log.Term(in.Index); err != nil || term != in.Term {
		if err := cfg.Log.Reset(in.Index, in.Term); err != nil {
			return fmt.Errorf("reset the log to an installed full copy: %w", err)
		}
		meta.Past = in.Past
	}
	if in.ConfIndex > meta.ConfIndex {
		meta.Conf = in.Conf
		meta.ConfIndex = in.ConfIndex
	}
	meta.Installing = nil
	return cfg.Meta.Save(meta)
}

// installUnfinished reports whether the state machine was left invalid by an incomplete
// installation.
func installUnfinished(sm StateMachine, meta *Meta) bool {
	return meta.Installing != nil && sm.Applied() == 0
}

// catchUpConf brings meta's membership up to applied, with the changes that are in the log.
func catchUpConf(log LogReader, meta *Meta, applied uint64) error {
	if applied <= meta.ConfIndex {
		return nil
	}
	lo := max(meta.ConfIndex+1, log.FirstIndex()) // entries are dropped from the log only after their changes are in the Meta
	return ScanChanges(log, lo, applied, func(e *raftpb.Entry) error {
		cc, err := DecodeConfChange(e)
		if err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
		if id, out, ok := SyncStep(cc); ok {
			meta.Conf = meta.Conf.WithSyncStep(id, out)
			meta.ConfIndex = e.Index
			return nil
		}
		cs, err := changeConf(meta.Conf.Raft(), cc, e.Index)
		if err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
		meta.Conf = meta.Conf.WithChange(cc, cs)
		meta.ConfIndex = e.Index
		return nil
	})
}

// redo repeats the effects of applied entries that a crash may have undone.
func redo(log LogReader, sm StateMachine) error {
	lo := sm.ReplayFrom()
	hi := min(sm.Applied(), log.LastIndex())
	if hi == 0 || lo > hi {
		return nil
	}
	if lo < log.FirstIndex() {
		return fmt.Errorf("%w: it starts at %d, but entries are needed from %d", ErrReplay, log.FirstIndex(), lo)
	}
	return Scan(log, lo, hi, func(e *raftpb.Entry) error {
		if e.Type != raftpb.EntryNormal || len(e.Data) == 0 {
			return nil
		}
		if err := sm.Redo(e.Index, e.Data); err != nil {
			return fmt.Errorf("redo entry %d: %w", e.Index, err)
		}
		return nil
	})
}
