package replica

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

// TestContinueAlone continues one of three members with its whole log. The member never learned
// that the last entries were committed, and one of them is a membership change.
func TestContinueAlone(t *testing.T) {
	log, meta, sm := &memLog{}, &memMeta{}, newToySM()
	cc := raftpb.ConfChangeV2{Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode, NodeID: 4}}}
	change, err := cc.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	entries := []raftpb.Entry{
		{Index: 1, Term: 1}, {Index: 2, Term: 1, Data: make([]byte, 100)},
		{Index: 3, Term: 2, Type: raftpb.EntryConfChangeV2, Data: change}, {Index: 4, Term: 2, Data: make([]byte, 100)},
	}
	err = errors.Join(
		meta.Save(&Meta{Conf: ConfState{Voters: []uint64{1, 2, 3}}, Files: Files{Group: "old", Member: 2}}),
		log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 3, Vote: 1, Commit: 2}}),
	)
	if err != nil {
		t.Fatal(err)
	}
	if err := ContinueAlone(log, sm, meta, Files{Group: "new", Member: 7}); err != nil {
		t.Fatal(err)
	}
	led := make(chan struct{})
	cfg := Config{
		ID: 7, Peers: []MemberID{7}, Group: "new", Log: log, Meta: meta, StateMachine: sm, Transport: noTransport{}, Clock: bootClock{}, Logger: quiet,
		Fatal: func(err error) { t.Error(err) },
		Event: func(e Event) {
			if e.Kind == LeaderReady {
				close(led)
			}
		},
	}
	r, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	r.Start()
	defer r.Close()
	select {
	case <-led:
	case <-time.After(10 * time.Second):
		t.Fatalf("it does not lead: %+v", r.Status())
	}
	if st := currentStatus(t, r); st.Applied < 5 || !slices.Equal(st.Voters, []MemberID{7}) || len(st.Learners) != 0 {
		t.Errorf("it leads with %+v", st)
	}
	if err := r.Propose(context.Background(), []byte("x")); err != nil {
		t.Error(err)
	}

	cfg.ID, cfg.Group = 2, "old"
	if _, err := New(cfg); !errors.Is(err, ErrForeignFiles) {
		t.Errorf("in the former group it starts, with %v", err)
	}
}

// TestContinueAloneWithoutState checks that a replica that was being rebuilt is refused.
func TestContinueAloneWithoutState(t *testing.T) {
	meta := &memMeta{}
	m := Meta{Conf: ConfState{Voters: []uint64{1, 2, 3}}, Installing: &SnapshotMeta{Index: 9, Term: 1}}
	if err := meta.Save(&m); err != nil {
		t.Fatal(err)
	}
	if err := ContinueAlone(&memLog{}, newToySM(), meta, Files{Group: "new", Member: 1}); !errors.Is(err, ErrNoState) {
		t.Errorf("got %v", err)
	}
}

// TestHasAll checks that a member counts as complete only if nothing could have been acknowledged
// without it.
func TestHasAll(t *testing.T) {
	two := []MemberID{1, 2}
	for _, test := range []struct {
		name   string
		st     Status
		opened uint64
		change bool // the last entry is a membership change
		want   bool
	}{
		{name: "two", st: Status{Voters: two, Term: 3, Applied: 4}, opened: 2, want: true},
		{name: "two, not all applied", st: Status{Voters: two, Term: 3, Applied: 2}, opened: 2, want: true},
		{name: "three", st: Status{Voters: []MemberID{1, 2, 3}, Term: 3, Applied: 4}, opened: 2},
		{name: "two, which were others", st: Status{Voters: two, Term: 3, Applied: 4, ConfIndex: 2}, opened: 2},
		{name: "two, and soon others", st: Status{Voters: two, Term: 3, Applied: 3}, opened: 2, change: true},
		{name: "started again since", st: Status{Voters: two, Term: 3, Applied: 4}, opened: 3},
		{name: "behind a new leader", st: Status{Voters: two, Term: 4, Applied: 4}, opened: 2},
	} {
		log := &memLog{}
		entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 2}, {Index: 3, Term: 3}, {Index: 4, Term: 3}}
		if test.change {
			entries[3].Type = raftpb.EntryConfChangeV2
		}
		if err := log.Append(wal.Batch{Entries: entries}); err != nil {
			t.Fatal(err)
		}
		if got, err := HasAll(&test.st, log, test.opened); err != nil || got != test.want {
			t.Errorf("%s: %v, %v", test.name, got, err)
		}
	}
}

// TestApplyLog applies the log of a stopped member, twice.
func TestApplyLog(t *testing.T) {
	log, meta, sm := &memLog{}, &memMeta{}, newToySM()
	entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 1, Data: make([]byte, 100)}, {Index: 3, Term: 2, Type: raftpb.EntryConfChangeV2}}
	m := Meta{Conf: ConfState{Voters: []uint64{1, 2, 3}}}
	if err := errors.Join(meta.Save(&m), log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 2, Commit: 1}})); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := ApplyLog(log, sm, meta); err != nil || sm.Applied() != 3 {
			t.Errorf("applied up to %d, %v", sm.Applied(), err)
		}
	}
	if err := sm.AdvanceTo(9); err != nil {
		t.Fatal(err)
	}
	if err := ApplyLog(log, sm, meta); err != nil || sm.Applied() != 9 {
		t.Errorf("what has more than the log is at %d, %v", sm.Applied(), err)
	}
}

// TestDropLog drops, twice, the log of a member that continues alone. The log contains a membership
// change that later members must not see.
func TestDropLog(t *testing.T) {
	log, meta, sm := &memLog{}, &memMeta{}, newToySM()
	entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 1, Type: raftpb.EntryConfChangeV2}, {Index: 3, Term: 2, Data: make([]byte, 100)}}
	m := Meta{Conf: ConfState{Voters: []uint64{1, 2, 3}}}
	if err := errors.Join(meta.Save(&m), log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 3, Vote: 1, Commit: 1}})); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := errors.Join(ContinueAlone(log, sm, meta, Files{Member: 1}), DropLog(t.Context(), log, sm, meta)); err != nil {
			t.Fatal(err)
		}
		if log.FirstIndex() != 4 || log.LastIndex() != 3 || sm.Applied() != 3 || log.HardState().Vote != 1 {
			t.Errorf("the log begins with %d and ends with %d, applied is %d, the vote is %d", log.FirstIndex(), log.LastIndex(), sm.Applied(), log.HardState().Vote)
		}
	}
	if got, err := meta.Load(); err != nil || !slices.Equal(got.Past, termHistory{{1, 1}, {2, 3}}) || !slices.Equal(got.Conf.Voters, []uint64{1}) {
		t.Errorf("the metadata are %+v, %v", got, err)
	}
}
