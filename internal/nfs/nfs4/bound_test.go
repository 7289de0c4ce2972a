package nfs4

import (
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

func TestDestroySessionNeedsBoundConn(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	a := s.session(conn, "a")
	idle := s.session(conn, "idle")

	want := func(st nfsstatus.Status, ops ...nfsv4.NfsArgop4) {
		t.Helper()
		if got := nfsstatus.Status(s.through(conn, ops...).Status); got != st {
			t.Errorf("status %v, want %v", got, st)
		}
	}
	destroy := func(c *client) nfsv4.NfsArgop4 {
		return destroySessionOp(c.session)
	}

	// SEQUENCE binds the new connection.
	s.from = netip.MustParseAddrPort("192.0.2.1:701")
	want(nfsstatus.ErrConnNotBound, destroy(a))
	want(nfsstatus.OK, a.sequence())
	want(nfsstatus.OK, destroy(a))
	a.seq += 5
	want(nfsstatus.ErrBadSession, a.sequence())

	// A new leader cannot know which connections were bound.
	s.leader = NewLeader(s.program, s.volume, 0)
	want(nfsstatus.OK, destroy(idle))
}

func TestCallbackOnAnUnusedSession(t *testing.T) {
	s := newLeaderServer(t)
	first := newFakeConn(t)
	c := s.session(first, "a")

	s.leader.ConnClosed(first)
	s.through(newFakeConn(t), createSession(c.id, 2))
	s.leader.DueCommands(1)

	if err := s.leader.notifyLock(t.Context(), &locks.Waiter{Client: locks.ClientID(c.id)}); err != nil {
		t.Error(err)
	}
}
