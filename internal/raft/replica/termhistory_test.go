package replica

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/wal"
)

func TestPast(t *testing.T) {
	log := &memLog{}
	for i, term := range []uint64{1, 1, 1, 2, 5, 5, 7} {
		if err := log.Append(wal.Batch{Entries: []raftpb.Entry{{Index: uint64(i + 1), Term: term}}}); err != nil {
			t.Fatal(err)
		}
	}
	all := termHistory(nil).with(log, 7)
	if want := (termHistory{{1, 1}, {2, 4}, {5, 5}, {7, 7}}); !slices.Equal(all, want) {
		t.Errorf("%v, want %v", all, want)
	}
	dropped := termHistory(nil).with(log, 4)
	if err := log.TruncatePrefix(4); err != nil {
		t.Fatal(err)
	}
	if again := dropped.with(log, 7); !slices.Equal(again, all) {
		t.Errorf("with the entries that are gone %v, want %v", again, all)
	}
	for index, want := range map[uint64]uint64{0: 0, 1: 1, 3: 1, 4: 2, 6: 5, 7: 7} {
		if term, ok := all.at(index); term != want || ok != (want > 0) {
			t.Errorf("entry %d is of term %d, %t", index, term, ok)
		}
	}
	if got := termHistory(nil).with(log, 5); !slices.Equal(got, termHistory{{5, 5}}) {
		t.Errorf("what is not known is there: %v", got)
	}
}

// TestAheadOfSnapshot offers a snapshot to a member whose last entries the other members have
// replaced. The member must not lose those entries.
func TestAheadOfSnapshot(t *testing.T) {
	for _, tt := range []struct {
		name        string
		termHistory termHistory
		ahead       bool
	}{
		{"of an earlier release", nil, false},
		{"that continues", termHistory{{1, 1}, {2, 3}, {4, 9}}, false},
		{"of another past", termHistory{{1, 1}, {3, 3}}, true},
		{"whose past is forgotten", termHistory{{9, 50}}, false},
	} {
		log, meta, sm := &memLog{}, &memMeta{}, newToySM()
		entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 2}}
		err := errors.Join(meta.Save(&Meta{Conf: ConfState{Voters: []uint64{1, 2, 3}}}), log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 2, Commit: 3}}))
		if err != nil {
			t.Fatal(err)
		}
		for i := range entries {
			sm.advance(uint64(i+1), nil)
		}
		m, err := NewManual(0, Config{ID: 1, Peers: []MemberID{1, 2, 3}, Log: log, Meta: meta, StateMachine: sm, Transport: noTransport{}, Clock: bootClock{}, Fatal: func(error) {}, Logger: quiet}, 1)
		if err != nil {
			t.Fatal(err)
		}
		got := m.Core.contradictsOffer(2, &snapshotOffer{Term: 9, Index: 60, Past: tt.termHistory})
		if got != tt.ahead || m.Core.Status(0).Ahead != tt.ahead {
			t.Errorf("a snapshot %s: ahead %t", tt.name, got)
		}
	}
}
