package durable_test

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/storage/wal"
)

// TestContinueAloneWithoutState checks that a replica that was being rebuilt is refused.
func TestContinueAloneWithoutState(t *testing.T) {
	meta := &durabletest.MemMeta{}
	m := durable.Meta{
		Conf:       durable.ConfState{Voters: []uint64{1, 2, 3}},
		Installing: &durable.SnapshotMeta{Index: 9, Term: 1},
	}
	if err := meta.Save(&m); err != nil {
		t.Fatal(err)
	}

	err := durable.ContinueAlone(&durabletest.MemLog{}, durabletest.NewToySM(), meta,
		durable.Files{Group: "new", Member: 1})
	if !errors.Is(err, durable.ErrNoState) {
		t.Errorf("ContinueAlone: got %v, want ErrNoState", err)
	}
}

// TestApplyLog applies the log of a stopped member, twice.
func TestApplyLog(t *testing.T) {
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := durabletest.NewToySM()
	entries := []raftpb.Entry{
		{Index: 1, Term: 1},
		{Index: 2, Term: 1, Data: make([]byte, 100)},
		{Index: 3, Term: 2, Type: raftpb.EntryConfChangeV2},
	}
	m := durable.Meta{Conf: durable.ConfState{Voters: []uint64{1, 2, 3}}}
	saveErr := meta.Save(&m)
	appendErr := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 2, Commit: 1}})
	if err := errors.Join(saveErr, appendErr); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		if err := durable.ApplyLog(log, sm, meta); err != nil || sm.Applied() != 3 {
			t.Errorf("applied up to %d, %v; want 3", sm.Applied(), err)
		}
	}

	if err := sm.AdvanceTo(9); err != nil {
		t.Fatal(err)
	}
	if err := durable.ApplyLog(log, sm, meta); err != nil || sm.Applied() != 9 {
		t.Errorf("a state that is ahead of the log is at %d, %v; want it to stay at 9", sm.Applied(), err)
	}
}

// TestDropLog drops, twice, the log of a member that continues alone. The log contains a membership
// change that later members must not see.
func TestDropLog(t *testing.T) {
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := durabletest.NewToySM()
	entries := []raftpb.Entry{
		{Index: 1, Term: 1},
		{Index: 2, Term: 1, Type: raftpb.EntryConfChangeV2},
		{Index: 3, Term: 2, Data: make([]byte, 100)},
	}
	m := durable.Meta{Conf: durable.ConfState{Voters: []uint64{1, 2, 3}}}
	saveErr := meta.Save(&m)
	appendErr := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 3, Vote: 1, Commit: 1}})
	if err := errors.Join(saveErr, appendErr); err != nil {
		t.Fatal(err)
	}

	for range 2 {
		aloneErr := durable.ContinueAlone(log, sm, meta, durable.Files{Member: 1})
		dropErr := durable.DropLog(t.Context(), log, sm, meta)
		if err := errors.Join(aloneErr, dropErr); err != nil {
			t.Fatal(err)
		}
		if log.FirstIndex() != 4 || log.LastIndex() != 3 || sm.Applied() != 3 || log.HardState().Vote != 1 {
			t.Errorf("the log begins with %d and ends with %d, applied is %d, the vote is %d; want 4, 3, 3 and 1",
				log.FirstIndex(), log.LastIndex(), sm.Applied(), log.HardState().Vote)
		}
	}

	got, err := meta.Load()
	if err != nil || !slices.Equal(got.Past, durable.TermHistory{{Term: 1, Index: 1}, {Term: 2, Index: 3}}) ||
		!slices.Equal(got.Conf.Voters, []uint64{1}) {
		t.Errorf("the metadata are %+v, %v; want term 1 from entry 1, term 2 from entry 3, and 1 as the only voter",
			got, err)
	}
}

func TestPast(t *testing.T) {
	log := &durabletest.MemLog{}
	for i, term := range []uint64{1, 1, 1, 2, 5, 5, 7} {
		if err := log.Append(wal.Batch{Entries: []raftpb.Entry{{Index: uint64(i + 1), Term: term}}}); err != nil {
			t.Fatal(err)
		}
	}

	all := durable.TermHistory(nil).With(log, 7)
	want := durable.TermHistory{{Term: 1, Index: 1}, {Term: 2, Index: 4}, {Term: 5, Index: 5}, {Term: 7, Index: 7}}
	if !slices.Equal(all, want) {
		t.Errorf("the history is %v, want %v", all, want)
	}

	dropped := durable.TermHistory(nil).With(log, 4)
	if err := log.TruncatePrefix(4); err != nil {
		t.Fatal(err)
	}
	if again := dropped.With(log, 7); !slices.Equal(again, all) {
		t.Errorf("with the entries that are gone %v, want %v", again, all)
	}

	for index, want := range map[uint64]uint64{0: 0, 1: 1, 3: 1, 4: 2, 6: 5, 7: 7} {
		if term, ok := all.At(index); term != want || ok != (want > 0) {
			t.Errorf("entry %d is of term %d, %t; want %d, %t", index, term, ok, want, want > 0)
		}
	}

	if got := durable.TermHistory(nil).With(log, 5); !slices.Equal(got, durable.TermHistory{{Term: 5, Index: 5}}) {
		t.Errorf("the history of a truncated log is %v, want only term 5 from entry 5", got)
	}
}
