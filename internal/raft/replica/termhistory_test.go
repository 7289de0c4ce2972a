package replica

import (
	"errors"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// TestAheadOfSnapshot offers a snapshot to a member whose last entries the other members have
// replaced. The member must not lose those entries.
func TestAheadOfSnapshot(t *testing.T) {
	for _, tt := range []struct {
		name  string
		past  durable.TermHistory
		ahead bool
	}{
		{"without a history", nil, false},
		{"that continues", durable.TermHistory{{Term: 1, Index: 1}, {Term: 2, Index: 3}, {Term: 4, Index: 9}}, false},
		{"of another past", durable.TermHistory{{Term: 1, Index: 1}, {Term: 3, Index: 3}}, true},
		{"whose past is forgotten", durable.TermHistory{{Term: 9, Index: 50}}, false},
	} {
		log := &durabletest.MemLog{}
		meta := &durabletest.MemMeta{}
		sm := durabletest.NewToySM()
		entries := []raftpb.Entry{{Index: 1, Term: 1}, {Index: 2, Term: 1}, {Index: 3, Term: 2}}
		saveErr := meta.Save(&durable.Meta{
			Files: durable.Files{Member: 1},
			Conf:  durable.ConfState{Voters: []uint64{1, 2, 3}},
		})
		appendErr := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 2, Commit: 3}})
		if err := errors.Join(saveErr, appendErr); err != nil {
			t.Fatal(err)
		}
		for i := range entries {
			sm.Advance(uint64(i+1), nil)
		}

		m, err := NewManual(0, Config{
			ID:           1,
			Peers:        []transport.MemberID{1, 2, 3},
			Log:          log,
			Meta:         meta,
			StateMachine: sm,
			Transport:    noTransport{},
			Clock:        wallClock{},
			Fatal:        func(error) {},
			Logger:       quiet,
		}, 1)
		if err != nil {
			t.Fatal(err)
		}

		got := m.Core.ContradictsOffer(2, 9, 60, tt.past)
		if got != tt.ahead || m.Core.Status(0).Ahead != tt.ahead {
			t.Errorf("a snapshot %s: ahead %t, want %t, also in the status", tt.name, got, tt.ahead)
		}
	}
}
