package durable

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// ErrNoState is returned when a member cannot continue alone because it has no valid state.
var ErrNoState = errors.New("replica: this copy is incomplete: it was being rebuilt when the others were lost")

// ContinueAlone rewrites the files of a stopped member so that it becomes the only member of its
// group and continues with everything it holds. It is used when an administrator has decided that
// most of the other members are permanently lost; data that only they had is lost. files is the new
// identity of the files. With a different group name or member ID, no member of the former group
// can join the new group.
//
// The whole log is kept, including entries not known to be committed, because some of them may have
// been acknowledged, as with any new leader. ContinueAlone is idempotent.
func ContinueAlone(log Log, machine StateMachine, store MetaStore, files Files) error {
	meta, err := loadUsableMeta(log, machine, store)
	if err != nil {
		return err
	}

	// Setting ConfIndex to the last index overrides all membership changes that are still in the
	// log.
	next := Meta{
		Conf:      ConfState{Voters: []uint64{uint64(files.Member)}},
		ConfIndex: log.LastIndex(),
		Files:     files,
		Past:      meta.Past,
	}
	if err := store.Save(&next); err != nil {
		return fmt.Errorf("make this the only member: %w", err)
	}
	return nil
}

// DropLog applies and then discards the log of a stopped member that continues alone, so that
// members that join later receive a snapshot. If they replayed the log instead, they would count
// the abandoned members forever, because no entry records their removal.
func DropLog(ctx context.Context, log Log, machine StateMachine, store MetaStore) error {
	if err := ApplyLog(log, machine, store); err != nil {
		return err
	}

	last := log.LastIndex()
	if index, err := machine.Checkpoint(ctx); err != nil || index < last {
		return errors.Join(err,
			fmt.Errorf("checkpoint at entry %d to continue alone: the state is saved only up to %d", last, index))
	}

	term, err := log.Term(last)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}

	// The terms of the dropped entries are kept, so that members can still compare their histories.
	meta, err := store.Load()
	if err != nil {
		return err
	}
	meta.Past = meta.Past.With(log, last)
	if err := store.Save(meta); err != nil {
		return err
	}

	if err := log.Reset(last, term); err != nil {
		return fmt.Errorf("reset the log: %w", err)
	}
	return nil
}

// ApplyLog applies the entire log of a stopped member to its state machine, as if the member were
// the leader of a group of one. A state machine that is already ahead of the log is left unchanged.
func ApplyLog(log Log, machine StateMachine, store MetaStore) error {
	if _, err := loadUsableMeta(log, machine, store); err != nil {
		return err
	}
	if err := redo(log, machine); err != nil {
		return err
	}

	return Scan(log, machine.Applied()+1, log.LastIndex(), func(entry *raftpb.Entry) error {
		_, err := ApplyEntry(machine, entry)
		return err
	})
}

// loadUsableMeta returns the metadata of a stopped member, or an error if the member cannot
// continue from its own state.
func loadUsableMeta(log Log, machine StateMachine, store MetaStore) (*Meta, error) {
	meta, err := store.Load()
	switch {
	case err != nil:
		return nil, err
	case meta == nil:
		return nil, ErrNoMeta
	}

	if err := finishInstall(Config{Log: log, StateMachine: machine, Meta: store}, meta); err != nil {
		return nil, err
	}

	// The state is unusable if it is half installed, or if the log does not reach back to it.
	if installUnfinished(machine, meta) || machine.Applied()+1 < log.FirstIndex() {
		return nil, ErrNoState
	}
	return meta, nil
}
