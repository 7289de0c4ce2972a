package replica

import (
	"context"
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
	"holdfast/internal/storage/wal"
)

// A blank replica that crashes between saving its Meta and its hard state has not entered the term
// that keeps it from voting twice, so it must probe all other members again.
func TestReplicaThatDiedWhileEnteringIsBlank(t *testing.T) {
	meta := &durabletest.MemMeta{}
	cfg := Config{
		ID:           1,
		Peers:        []transport.MemberID{1, 2, 3},
		Log:          &durabletest.MemLog{},
		Meta:         meta,
		StateMachine: durabletest.NewToySM(),
		Transport:    noTransport{},
		Clock:        wallClock{},
		Fatal:        func(error) {},
		Logger:       quiet,
	}
	conf := durable.ConfState{Voters: durable.RaftIDs(cfg.Peers)}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: cfg.ID}, Recover: 8, Conf: conf}); err != nil {
		t.Fatal(err)
	}

	replica, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if status := replica.core.Status(0); status.Role != core.RoleBlank {
		t.Errorf("the replica starts as a %v in term %d, want RoleBlank", status.Role, status.Term)
	}

	cfg.Log.(*durabletest.MemLog).State.Term = 8
	cfg.Log.(*durabletest.MemLog).State.Vote = 1
	if replica, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	if status := replica.core.Status(0); status.Role != core.RoleFollower || status.Term != 8 || !status.Recovering {
		t.Errorf(
			"with its hard state it starts as a %v in term %d, recovering %v; want a recovering follower in term 8",
			status.Role, status.Term, status.Recovering)
	}
}

// A membership change that is found in the log at startup must survive a checkpoint that drops its
// entry. Found by package sim.
func TestMembershipOutlivesItsEntry(t *testing.T) {
	log := &durabletest.MemLog{}
	meta := &durabletest.MemMeta{}
	sm := durabletest.NewToySM()
	cfg := Config{
		ID:             2,
		Peers:          []transport.MemberID{1},
		Log:            log,
		Meta:           meta,
		StateMachine:   sm,
		Transport:      noTransport{},
		Clock:          wallClock{},
		Fatal:          func(error) {},
		Logger:         quiet,
		RetainBytes:    1,
		RetainMaxBytes: 1,
	}

	cc := raftpb.ConfChangeV2{Changes: []raftpb.ConfChangeSingle{{Type: raftpb.ConfChangeAddNode, NodeID: 2}}}
	data, err := cc.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	entries := []raftpb.Entry{
		{Index: 1, Term: 1},
		{Index: 2, Term: 1, Type: raftpb.EntryConfChangeV2, Data: data},
		{Index: 3, Term: 1, Data: make([]byte, 100)},
	}
	saveErr := meta.Save(&durable.Meta{
		Files: durable.Files{Member: cfg.ID},
		Conf:  durable.ConfState{Voters: durable.RaftIDs(cfg.Peers)},
	})
	appendErr := log.Append(wal.Batch{Entries: entries, HardState: raftpb.HardState{Term: 1, Commit: 3}})
	if err := errors.Join(saveErr, appendErr); err != nil {
		t.Fatal(err)
	}

	sm.Advance(1, nil)
	sm.Advance(2, nil)
	sm.Advance(3, entries[2].Data)
	sm.Durable = sm.State

	m, err := NewManual(0, cfg, 1)
	if err != nil {
		t.Fatal(err)
	}
	more := []core.AppendWork{
		{
			Entries: []raftpb.Entry{
				{Index: 4, Term: 1, Data: make([]byte, 100)},
				{Index: 5, Term: 1, Data: make([]byte, 100)},
			},
			Sync: true,
		},
	}
	appendErr = m.Append(more)
	checkpointErr := m.Checkpoint(context.Background(), 1)
	if err := errors.Join(appendErr, checkpointErr); err != nil {
		t.Fatal(err)
	}
	if log.FirstIndex() < 3 {
		t.Fatalf("the log still begins at %d, want at least 3", log.FirstIndex())
	}

	if m, err = NewManual(0, cfg, 1); err != nil {
		t.Fatal(err)
	}
	if conf, _ := m.Core.Conf(); !slices.Equal(conf.Voters, []uint64{1, 2}) {
		t.Errorf("the voters are %v, want [1 2]", conf.Voters)
	}
}
