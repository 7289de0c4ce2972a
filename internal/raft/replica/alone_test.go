package replica

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// TestContinueAlone continues one of three members with its whole log. The member never learned
// that the last entries were committed, and one of them is a membership change.
func TestContinueAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, meta, sm := &durabletest.MemLog{}, &durabletest.MemMeta{}, durabletest.NewToySM()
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
			meta.Save(&durable.Meta{Conf: durable.ConfState{Voters: []uint64{1, 2, 3}}, Files: durable.Files{Group: "old", Member: 2}}),
			log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 3, Vote: 1, Commit: 2}}),
		)
		if err != nil {
			t.Fatal(err)
		}
		if err := durable.ContinueAlone(log, sm, meta, durable.Files{Group: "new", Member: 7}); err != nil {
			t.Fatal(err)
		}
		led := make(chan struct{})
		cfg := Config{
			ID: 7, Peers: []transport.MemberID{7}, Group: "new", Log: log, Meta: meta, StateMachine: sm, Transport: noTransport{}, Clock: wallClock{}, Logger: quiet,
			Fatal: func(err error) { t.Error(err) },
			Event: func(e core.Event) {
				if e.Kind == core.LeaderReady {
					close(led)
				}
			},
		}
		r, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		r.Start()
		defer time.Sleep(time.Second) // for the last tick
		defer r.Close()
		select {
		case <-led:
		case <-time.After(10 * time.Second):
			t.Fatalf("it does not lead: %+v", r.Status())
		}
		if st := currentStatus(t, r); st.Applied < 5 || !slices.Equal(st.Voters, []transport.MemberID{7}) || len(st.Learners) != 0 {
			t.Errorf("it leads with %+v", st)
		}
		if err := r.Propose(context.Background(), []byte("x")); err != nil {
			t.Error(err)
		}

		cfg.ID = 2
		cfg.Group = "old"
		if _, err := New(cfg); !errors.Is(err, durable.ErrForeignFiles) {
			t.Errorf("in the former group it starts, with %v", err)
		}
	})
}
