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
		log := &durabletest.MemLog{}
		meta := &durabletest.MemMeta{}
		sm := durabletest.NewToySM()
		cc := raftpb.ConfChangeV2{
			Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddLearnerNode, NodeID: 4}},
		}
		change, err := cc.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		entries := []raftpb.Entry{
			{Index: 1, Term: 1},
			{Index: 2, Term: 1, Data: make([]byte, 100)},
			{Index: 3, Term: 2, Type: raftpb.EntryConfChangeV2, Data: change},
			{Index: 4, Term: 2, Data: make([]byte, 100)},
		}
		saveErr := meta.Save(&durable.Meta{
			Conf:  durable.ConfState{Voters: []uint64{1, 2, 3}},
			Files: durable.Files{Group: "old", Member: 2},
		})
		appendErr := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 3, Vote: 1, Commit: 2}})
		if err := errors.Join(saveErr, appendErr); err != nil {
			t.Fatal(err)
		}

		if err := durable.ContinueAlone(log, sm, meta, durable.Files{Group: "new", Member: 7}); err != nil {
			t.Fatal(err)
		}

		led := make(chan struct{})
		cfg := Config{
			ID:           7,
			Peers:        []transport.MemberID{7},
			Group:        "new",
			Log:          log,
			Meta:         meta,
			StateMachine: sm,
			Transport:    noTransport{},
			Clock:        wallClock{},
			Logger:       quiet,
			Fatal:        func(err error) { t.Error(err) },
			Event: func(e core.Event) {
				if e.Kind == core.LeaderReady {
					close(led)
				}
			},
		}
		replica, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		replica.Start()
		defer time.Sleep(time.Second) // for the last tick
		defer replica.Close()

		select {
		case <-led:
		case <-time.After(10 * time.Second):
			t.Fatalf("the only member does not lead within 10s: %+v", replica.Status())
		}
		status := currentStatus(t, replica)
		if status.Applied < 5 || !slices.Equal(status.Voters, []transport.MemberID{7}) || len(status.Learners) != 0 {
			t.Errorf("the status is %+v, want at least 5 entries applied, and 7 as the only member", status)
		}
		if err := replica.Propose(context.Background(), []byte("x")); err != nil {
			t.Error(err)
		}

		cfg.ID = 2
		cfg.Group = "old"
		if _, err := New(cfg); !errors.Is(err, durable.ErrForeignFiles) {
			t.Errorf("New in the former group: got %v, want ErrForeignFiles", err)
		}
	})
}
