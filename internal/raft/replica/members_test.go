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
		ID: 9, Peers: []transport.MemberID{1, 2, 3}, Fresh: true, Log: log, Meta: meta, StateMachine: durabletest.NewToySM(), Transport: noTransport{}, Clock: wallClock{},
		Fatal: func(error) {}, Logger: quiet,
	}
	if err := meta.Save(&durable.Meta{Files: durable.Files{Member: cfg.ID}, Conf: durable.ConfState{Voters: durable.RaftIDs(cfg.Peers)}}); err != nil {
		t.Fatal(err)
	}
	cfg.Fresh = false
	if _, err := New(cfg); err == nil {
		t.Error("a replica that is no member and has no state starts")
	}
	cfg.Fresh = true
	for range 2 {
		r, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		if st := r.core.Status(0); st.Role != core.RoleFollower || st.Term != 1 || !slices.Equal(st.Voters, cfg.Peers) {
			t.Errorf("it starts as %+v", st)
		}
		if !slices.Equal(r.Voters(), cfg.Peers) {
			t.Errorf("voters are %v", r.Voters())
		}
		cfg.Fresh = false // New has returned, so from now on it has state
	}
}

// TestSetMembers replaces the leader of a group of three over real connections, under load.
func TestSetMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
		defer cancel()
		l := c.leader()
		for range 100 {
			l = c.mustDo(l, 1000)
		}
		want, old := []transport.MemberID{4}, l
		for _, n := range c.all() {
			if n != old {
				want = append(want, transport.MemberID(n.id))
			}
		}
		if err := l.replica.SetMembers(ctx, nil); !errors.Is(err, core.ErrBadMembers) {
			t.Errorf("SetMembers(nil): %v", err)
		}
		// Cancel the change a while after all members have the new member as a learner.
		short, stop := context.WithCancel(ctx)
		defer stop()
		go func() {
			defer stop()
			for _, n := range c.all() {
				for len(n.replica.Status().Learners) == 0 && short.Err() == nil {
					time.Sleep(time.Millisecond)
				}
			}
			wait.Pause(short, 300*time.Millisecond)
		}()
		if err := l.replica.SetMembers(short, want); !errors.Is(err, context.Canceled) {
			t.Fatalf("a member that is not there comes in: %v", err)
		}
		if st := currentStatus(t, l.replica); !slices.Equal(st.Learners, []transport.MemberID{4}) {
			t.Errorf("the newcomer is no learner: %+v", st)
		}
		c.start(4, nil, durabletest.NewToySM())
		for handed := false; ; handed = true {
			err := l.replica.SetMembers(ctx, want)
			if err == nil {
				if !handed {
					t.Error("a leader that is to go did not hand over")
				}
				break
			}
			if !errors.Is(err, core.ErrNotLeader) {
				t.Fatal(err)
			}
			l = c.leader()
		}
		slices.Sort(want)
		if st := currentStatus(t, l.replica); !slices.Equal(st.Voters, want) || st.Joint || len(st.Learners) > 0 || !slices.Equal(l.replica.Voters(), want) {
			t.Errorf("in the end there is %+v", st)
		}
		if err := l.replica.SetMembers(ctx, want); err != nil {
			t.Errorf("the same again: %v", err)
		}
		c.stop(old.id)
		c.mustDo(c.leader(), 1000)
		c.agree()
		if err := c.stop(c.leader().id).replica.SetMembers(ctx, want); !errors.Is(err, ErrStopped) {
			t.Errorf("after Close: %v", err)
		}
		c.mustDo(c.leader(), 1000)
		c.agree()
	})
}
