package replica

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/raft/core"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/durable/durabletest"
	"holdfast/internal/raft/transport"
)

// A joining member that saved only its Meta is fresh again. If it is not marked fresh it is
// refused, because it may have lost any amount of state.
func TestJoinerThatDiedImmediately(t *testing.T) {
	meta := &durabletest.MemMeta{}
	log := &durabletest.MemLog{}
	cfg := Config{
		ID:           9,
		Peers:        []transport.MemberID{1, 2, 3},
		Fresh:        true,
		Log:          log,
		Meta:         meta,
		StateMachine: durabletest.NewToySM(),
		Transport:    noTransport{},
		Clock:        wallClock{},
		Fatal:        func(error) {},
		Logger:       quiet,
	}
	conf := durable.ConfState{Voters: durable.RaftIDs(cfg.Peers)}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: cfg.ID}, Conf: conf}); err != nil {
		t.Fatal(err)
	}

	cfg.Fresh = false
	if _, err := New(cfg); err == nil {
		t.Error("a replica that is no member and has no state starts")
	}

	cfg.Fresh = true
	for range 2 {
		replica, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if status := replica.core.Status(0); status.Role != core.RoleFollower || status.Term != 1 ||
			!slices.Equal(status.Voters, cfg.Peers) {
			t.Errorf("the replica starts as %+v, want a follower in term 1 with the voters %v", status, cfg.Peers)
		}
		if !slices.Equal(replica.Voters(), cfg.Peers) {
			t.Errorf("voters are %v, want %v", replica.Voters(), cfg.Peers)
		}
		cfg.Fresh = false // New has returned, so from now on it has state
	}
}

// TestSetMembers replaces the leader of a group of three over real connections, under load.
func TestSetMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		group := newCluster(t, 3, nil)
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		leader := group.leader()
		for range 100 {
			leader = group.mustDo(leader, 1000)
		}

		want := []transport.MemberID{4}
		old := leader
		for _, node := range group.all() {
			if node != old {
				want = append(want, transport.MemberID(node.id))
			}
		}
		if err := leader.replica.SetMembers(ctx, nil); !errors.Is(err, core.ErrBadMembers) {
			t.Errorf("SetMembers(nil): got %v, want ErrBadMembers", err)
		}

		// Cancel the change a while after all members have the new member as a learner.
		short, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			defer stop()
			for _, node := range group.all() {
				for len(node.replica.Status().Learners) == 0 && short.Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}
			wait.Pause(short, 300*time.Millisecond)
		}()
		if err := leader.replica.SetMembers(short, want); !errors.Is(err, context.Canceled) {
			t.Fatalf("SetMembers with a member that is down: got %v, want context.Canceled", err)
		}
		if status := currentStatus(t, leader.replica); !slices.Equal(status.Learners, []transport.MemberID{4}) {
			t.Errorf("the status is %+v, want 4 as the only learner", status)
		}

		group.start(4, nil, durabletest.NewToySM())
		for handed := false; ; handed = true {
			err := leader.replica.SetMembers(ctx, want)
			if err == nil {
				if !handed {
					t.Error("a leader that is to go did not hand over")
				}
				break
			}
			if !errors.Is(err, core.ErrNotLeader) {
				t.Fatal(err)
			}
			leader = group.leader()
		}

		slices.Sort(want)
		status := currentStatus(t, leader.replica)
		if !slices.Equal(status.Voters, want) || status.Joint || len(status.Learners) > 0 ||
			!slices.Equal(leader.replica.Voters(), want) {
			t.Errorf("the final status is %+v, want exactly the voters %v and no learners", status, want)
		}
		if err := leader.replica.SetMembers(ctx, want); err != nil {
			t.Errorf("repeating SetMembers: got %v, want nil", err)
		}

		group.stop(old.id)
		group.mustDo(group.leader(), 1000)
		group.agree()

		stopped := group.stop(group.leader().id)
		if err := stopped.replica.SetMembers(ctx, want); !errors.Is(err, ErrStopped) {
			t.Errorf("SetMembers after Close: got %v, want ErrStopped", err)
		}
		group.mustDo(group.leader(), 1000)
		group.agree()
	})
}
