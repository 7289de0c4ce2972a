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
	ErrNoLog  = errors.New(
		"replica: the log ends before the state machine's applied index: files are missing from the data directory")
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
	start := State{HardState: cfg.Log.HardState(), Applied: cfg.StateMachine.Applied()}
	meta, err := cfg.Meta.Load()
	if err != nil {
		return start, err
	}
	start.Files, err = checkOwner(cfg, meta)
	if err != nil {
		return start, err
	}

	empty := cfg.Log.LastIndex() == 0 && raft.IsEmptyHardState(start.HardState) && start.Applied == 0
	switch {
	case empty && cfg.Fresh:
		return begin(cfg, start)
	case meta == nil && !empty:
		return start, ErrNoMeta
	case meta == nil:
		// The member has lost all its files. A State without a Meta marks it as blank.
		return start, nil
	case empty:
		// The replica crashed while rejoining, before its new term was durable. Without that term
		// it could vote again in a term in which it voted before losing its disk, so it is still
		// blank.
		return start, nil
	}
	return restart(cfg, meta, start)
}

// restart finishes Load for a member that has its files. It repairs what a crash has left
// unfinished, and returns start with the remaining fields filled in.
func restart(cfg Config, meta *Meta, start State) (State, error) {
	machine := cfg.StateMachine
	log := cfg.Log

	start.Meta = meta
	if err := RecordIncarnation(cfg.Incarnations, meta); err != nil {
		return start, err
	}

	if err := finishInstall(cfg, meta); err != nil {
		return start, err
	}

	// A stateless witness has no state that an installation could have left invalid.
	start.Invalid = installUnfinished(machine, meta) && !cfg.Stateless
	if start.Applied > log.LastIndex() {
		return start, fmt.Errorf("%w: %d < %d", ErrNoLog, log.LastIndex(), start.Applied)
	}

	var err error
	start.PowerLost, err = endBuffering(cfg, meta)
	if err != nil {
		return start, err
	}

	// The hard state is read again, because the steps above may have changed it. Its commit index
	// is not always synced, but every applied or dropped entry is committed. After an unfinished
	// installation, Applied is 0 although the log may have dropped entries.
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

	return start, redo(log, machine)
}

// begin initializes a new replica (Config.Fresh) by durably writing a Meta and a term, after which
// the replica is no longer blank.
func begin(cfg Config, start State) (State, error) {
	voters := slices.Sorted(slices.Values(RaftIDs(cfg.Peers)))
	meta := Meta{Conf: ConfState{Voters: voters}, Files: Files{Group: cfg.Group, Member: cfg.ID}}
	if err := cfg.Meta.Save(&meta); err != nil {
		return start, err
	}

	// Members start in term 1, because term 0 in the reply to a probe means that the sender is
	// blank.
	start.HardState = raftpb.HardState{Term: 1}
	if err := cfg.Log.Append(wal.Batch{HardState: start.HardState}); err != nil {
		return start, fmt.Errorf("initialize the log: %w", err)
	}

	start.Meta = &meta
	return start, nil
}

// endBuffering clears Meta.Buffering, and reports whether buffered entries may have been lost. If
// the machine has not rebooted since they were buffered, they have survived in the page cache, and
// opening the log has made them durable. After a reboot or a failure of the log, the member counts
// as rolled back.
func endBuffering(cfg Config, meta *Meta) (lost bool, err error) {
	if meta.Buffering == "" {
		return false, nil
	}

	lost = meta.Buffering != cfg.Boot
	if lost {
		if err := markPowerLost(cfg.Log, meta); err != nil {
			return false, err
		}
	}

	meta.Buffering = ""
	return lost, cfg.Meta.Save(meta)
}

// markPowerLost durably starts a new term, and marks meta as recovering until the log has an entry
// of that term. The caller saves meta.
func markPowerLost(log Log, meta *Meta) error {
	last := log.LastIndex()
	lastTerm, err := log.Term(last)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}

	// The new term makes a leader that relies on the lost entries step down.
	hardState := raftpb.HardState{Term: max(log.HardState().Term+1, meta.Recover)}
	if err := log.Append(wal.Batch{HardState: hardState}); err != nil {
		return fmt.Errorf("start a new term after a power failure: %w", err)
	}

	// A member that is still recovering from an earlier loss keeps the stricter rules for that.
	if lastTerm >= meta.Recover {
		meta.RolledBack = true
		meta.PowerLost = true
	}
	meta.Recover = hardState.Term

	// The indexes beyond the end of the log may be given to other entries.
	meta.Acked = maps.Clone(meta.Acked)
	for id, index := range meta.Acked {
		meta.Acked[id] = min(index, last)
	}
	return nil
}

// finishInstall completes a snapshot installation if the process crashed after installing the state
// but before updating the log and the Meta.
func finishInstall(cfg Config, meta *Meta) error {
	snapshot := meta.Installing
	applied := cfg.StateMachine.Applied()
	stateInstalled := snapshot != nil && applied != 0 && applied == snapshot.Index
	if !stateInstalled {
		return nil
	}

	// A log that has the snapshot's last entry is kept, because its later entries are still valid.
	term, err := cfg.Log.Term(snapshot.Index)
	logMatches := err == nil && term == snapshot.Term
	if !logMatches {
		if err := cfg.Log.Reset(snapshot.Index, snapshot.Term); err != nil {
			return fmt.Errorf("reset the log to an installed full copy: %w", err)
		}
		meta.Past = snapshot.Past
	}

	if snapshot.ConfIndex > meta.ConfIndex {
		meta.Conf = snapshot.Conf
		meta.ConfIndex = snapshot.ConfIndex
	}
	meta.Installing = nil
	return cfg.Meta.Save(meta)
}

// installUnfinished reports whether the state machine was left invalid by an incomplete
// installation.
func installUnfinished(machine StateMachine, meta *Meta) bool {
	return meta.Installing != nil && machine.Applied() == 0
}

// catchUpConf brings meta's membership up to applied, with the changes that are in the log.
func catchUpConf(log LogReader, meta *Meta, applied uint64) error {
	if applied <= meta.ConfIndex {
		return nil
	}

	// Entries are dropped from the log only after their changes are in the Meta.
	lo := max(meta.ConfIndex+1, log.FirstIndex())
	return ScanChanges(log, lo, applied, func(entry *raftpb.Entry) error {
		change, err := DecodeConfChange(entry)
		if err != nil {
			return fmt.Errorf("entry %d: %w", entry.Index, err)
		}

		// A sync step only marks a member as in or out of sync, which Raft does not track.
		if id, out, ok := DecodeSyncStep(change); ok {
			meta.Conf = meta.Conf.WithSyncStep(id, out)
			meta.ConfIndex = entry.Index
			return nil
		}

		result, err := changeConf(meta.Conf.Raft(), change, entry.Index)
		if err != nil {
			return fmt.Errorf("entry %d: %w", entry.Index, err)
		}
		meta.Conf = meta.Conf.WithChange(change, result)
		meta.ConfIndex = entry.Index
		return nil
	})
}

// redo repeats the effects of applied entries that a crash may have undone.
func redo(log LogReader, machine StateMachine) error {
	lo := machine.ReplayFrom()
	hi := min(machine.Applied(), log.LastIndex())
	if hi == 0 || lo > hi {
		return nil
	}
	if lo < log.FirstIndex() {
		return fmt.Errorf("%w: it starts at %d, but entries are needed from %d", ErrReplay, log.FirstIndex(), lo)
	}

	return Scan(log, lo, hi, func(entry *raftpb.Entry) error {
		if entry.Type != raftpb.EntryNormal || len(entry.Data) == 0 {
			return nil // Raft's own entries have no effects to repeat
		}
		if err := machine.Redo(entry.Index, entry.Data); err != nil {
			return fmt.Errorf("redo entry %d: %w", entry.Index, err)
		}
		return nil
	})
}
