package nfs4

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

func (s *leaderServer) propose(command []byte) error {
	s.apply(commandEntry(command))
	return nil
}

func TestRecallBeforeAMove(t *testing.T) {
	for name, want := range map[string]error{"returned": nil, "unanswered": context.DeadlineExceeded} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				server := newLeaderServer(t)
				conn := newFakeConn(t)
				holder := server.session(conn, "a")
				fh := holder.create("f", "content")
				dir := holder.data()
				sid := holder.reader(t, "f")
				worthwhile := func(now int64) bool {
					req := server.request(holder.peekSequence(), putfh(dir), open("o", "f", 1|wantRead, 0, noCreate()))
					server.program.Mutates(req)
					return server.leader.ShouldDelegate(summarize(req), now)
				}

				defer server.run()()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				done := make(chan error, 1)
				go func() { done <- server.leader.RecallAll(ctx, 0, server.propose) }()

				call := <-conn.calls
				if op := call.Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_RECALL); op.Opcbrecall.Stateid != sid {
					t.Errorf("recall of %v, want %v", op.Opcbrecall.Stateid, sid)
				}

				synctest.Wait()
				if len(done) > 0 || worthwhile(1) {
					t.Error("the move does not wait, or delegations are granted meanwhile")
				}

				if want == nil {
					holder.ok(putfh(fh), delegReturn(sid))
				}
				if err := <-done; !errors.Is(err, want) {
					t.Errorf("RecallAll: %v, want %v", err, want)
				}

				if want != nil {
					server.elapse(10 * time.Minute)
					holder.ok(putfh(fh), read(sid, 0, 1))
				}
				if !worthwhile(moveHoldNS) {
					t.Error("no delegations are granted after a move that failed")
				}
			})
		})
	}
}

func TestMoveKeepsDelegationsOfUnwritableExports(t *testing.T) {
	s := newLeaderServer(t)
	c := s.session(newFakeConn(t), "a")
	c.create("f", "content")
	c.reader(t, "f")

	s.program.cfg.Unwritable = func(export uint32) bool { return export == s.rules[0].Export }
	if err := s.leader.RecallAll(t.Context(), 0, func([]byte) error { return errors.New("recalled") }); err != nil {
		t.Error(err)
	}
}

func TestRevocationsAreReported(t *testing.T) {
	server := newLeaderServer(t)
	a := server.session(newFakeConn(t), "a")
	b := server.session(newFakeConn(t), "b")

	for _, name := range []string{"d1", "d2", "kept"} {
		a.create(name, "content")
		a.reader(t, name)
	}
	locked := a.create("locked", "content")
	a.ok(putfh(locked), lock(2, 0, 10, a.openForWriting("locked"), "l"))
	a.create("opened", "content")
	a.openForWriting("opened")

	server.elapse(2*time.Minute, b)
	if got := server.program.TakeLosses(); got != nil {
		t.Errorf("losses without a conflict: got %v, want none", got)
	}

	b.ok(putfh(b.data()), remove("d1"), remove("d2"))
	b.ok(putfh(locked), lock(2, 0, 10, b.openForWriting("locked"), "l"))
	b.ok(putfh(b.data()), open("o", "opened", 1, 2, noCreate()))
	server.apply(commandEntry(ExpireCommand(locks.ClientID(a.id))))

	want := []Loss{
		{locks.Revocation{Kind: locks.RevokedDelegation}, 2}, {locks.Revocation{Kind: locks.RevokedLock}, 1},
		{locks.Revocation{Kind: locks.RevokedOpen}, 1}, {locks.Revocation{Kind: locks.RevokedAll}, 1},
	}
	same := func(got, want Loss) bool { return got.Owner == "a" && got.Kind == want.Kind && got.Count == want.Count }
	if got := server.program.TakeLosses(); !slices.EqualFunc(got, want, same) {
		t.Errorf("losses %v, want %v", got, want)
	}
}

func TestDeadWaiterDoesNotDelayTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLeaderServer(t)
		conn := newFakeConn(t)
		holder := s.session(newFakeConn(t), "holder")
		live := s.session(conn, "live")
		fh := holder.create("f", "content")
		sid := lockOf(holder.ok(putfh(fh), lock(2, 0, 10, holder.openForWriting("f"), "l"))[1])
		for _, c := range []*client{s.session(new(deadConn), "dead 1"), s.session(new(deadConn), "dead 2"), live} {
			c.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 0, 10, c.openForWriting("f"), "l"))
		}

		defer s.run()()
		holder.ok(putfh(fh), locku(0, 10, sid))
		go s.leader.WatchLockOffers(t.Context(), s.propose)
		select {
		case <-conn.calls:
		case <-time.After(600 * time.Millisecond):
			t.Error("the live waiter is not told that the lock is free")
		}
	})
}
