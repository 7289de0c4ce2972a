package replica

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// ErrNoState is why a member cannot continue alone that holds nothing valid.
var ErrNoState = errors.New("replica: this copy is not whole: it was being made anew when the others were lost")

// GoOnAlone makes a member's files, while it does not run, those of the only member of a group,
// which continues with all that they hold. It is for a person who has decided that most of the
// others are gone for good: what only those had is lost. files says whose they are from then on;
// with another group's name, or other numbers, nobody of the former group can come into this one.
//
// All of the log counts, also what is not known to be committed: some of it may have been
// acknowledged, as with every new leader. To repeat it changes nothing.
func GoOnAlone(log Log, sm StateMachine, store MetaStore, files Files) error {
	meta, err := usable(log, sm, store)
	if err != nil {
		return err
	}
	// Changes of the membership in the log are older than this one, and have no effect any more.
	next := Meta{Conf: ConfState{Voters: []uint64{uint64(files.Member)}}, ConfIndex: log.LastIndex(), Files: files, Past: meta.Past}
	if err := store.Save(&next); err != nil {
		return fmt.Errorf("make this the only member: %w", err)
	}
	return nil
}

// DropLog has the log of a member that goes on alone begin after what it holds, while the member
// does not run: those that join later get a snapshot. From the entries they would learn of members
// that were given up, without their going, which is in no entry, and count them for ever.
func DropLog(ctx context.Context, log Log, sm StateMachine, store MetaStore) error {
	if err := ApplyLog(log, sm, store); err != nil {
		return err
	}
	last := log.LastIndex()
	if index, err := sm.Checkpoint(ctx); err != nil || index < last {
		return errors.Join(err, fmt.Errorf("save the state as of entry %d, to go on alone: it is saved up to %d", last, index))
	}
	term, err := log.Term(last)
	if err != nil {
		return fmt.Errorf("read the last term of the log: %w", err)
	}
	keeper := metaKeeper{store: store}
	meta, err := store.Load()
	if err != nil {
		return err
	}
	keeper.current = *meta
	if err := keeper.noteDropped(log, last); err != nil {
		return err
	}
	if err := log.Reset(last, term); err != nil {
		return fmt.Errorf("begin the log anew: %w", err)
	}
	return nil
}

// HasAll reports whether a member that runs is known to have all that its group has ever
// acknowledged, although it does not reach the others any more. That is known in a group of two
// which has never had other members: no majority was without this one. It must also have come to an
// entry of the present term, which began after its log was opened, in the term opened: files that
// were set back to an earlier state before that lack nothing any more when they have got so far
// (DESIGN.md, "The last copy").
func HasAll(st *Status, log LogReader, opened uint64) (bool, error) {
	last := log.LastIndex()
	if len(st.Voters) > 2 || st.ConfIndex > 0 || st.Term <= opened {
		return false, nil
	}
	if term, err := log.Term(last); err != nil || term != st.Term {
		return false, err
	}
	changes := false
	err := scan(log, st.Applied+1, last, func(e *raftpb.Entry) error {
		changes = changes || e.Type != raftpb.EntryNormal
		return nil
	})
	return err == nil && !changes, err
}

// ApplyLog has a member's state machine, while the member does not run, apply all that is in its
// log, as it would if it led alone. What the state machine has beyond the log stays as it is.
func ApplyLog(log Log, sm StateMachine, store MetaStore) error {
	if _, err := usable(log, sm, store); err != nil {
		return err
	}
	if err := redo(log, sm); err != nil {
		return err
	}
	return scan(log, sm.Applied()+1, log.LastIndex(), func(e *raftpb.Entry) error {
		_, err := applyEntry(sm, e)
		return err
	})
}

// usable returns the metadata of a member that does not run, if it could continue with what it has.
func usable(log Log, sm StateMachine, store MetaStore) (*Meta, error) {
	meta, err := store.Load()
	switch {
	case err != nil:
		return nil, err
	case meta == nil:
		return nil, errNoMeta
	}
	if err := finishInstall(Config{Log: log, StateMachine: sm, Meta: store}, meta); err != nil {
		return nil, err
	}
	if unfinished(sm, meta) || sm.Applied()+1 < log.FirstIndex() {
		return nil, ErrNoState
	}
	return meta, nil
}
