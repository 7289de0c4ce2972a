package nfs4

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// The tests in this file check that an idle or dead client neither delays other clients nor loses
// locks that no other client wants.

// deadConn is a back channel that stays open and answers nothing.
type deadConn struct{ _ byte }

func (*deadConn) Call(ctx context.Context, _, _, _ uint32, _ *rpc.Auth, _ []byte) ([]byte, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// elapse runs the leader's timers for a time in which only the given clients renew their leases.
func (s *leaderServer) elapse(d time.Duration, alive ...*client) {
	for range d / time.Second {
		s.mono += int64(time.Second)
		for _, c := range alive {
			_ = s.leader.leases.Renew(locks.ClientID(c.id), s.mono, true /* logged */)
		}
		for _, command := range s.leader.DueCommands(s.mono) {
			s.apply(commandEntry(command))
		}
	}
}

func (c *client) openForWriting(name string) nfsv4.Stateid4 {
	c.t.Helper()
	return openOf(c.ok(putfh(c.data()), open("o", name, 3, 0, noCreate()))[1]).Stateid
}

// flagsOf returns the status flags of a reply's SEQUENCE.
func flagsOf(res *nfsv4.Compound4res) uint32 {
	return sequenceOf(res.Resarray[0]).SrStatusFlags
}

func TestDelegationSurvivesWithoutConflict(t *testing.T) {
	for name, during := range map[string]func(s *leaderServer, holder, other *client, fh []byte){
		"cut off": func(s *leaderServer, _, other *client, _ []byte) { s.elapse(10*time.Minute, other) },
		"alive, and ignores the recall": func(s *leaderServer, holder, other *client, _ []byte) {
			s.elapse(10*time.Minute, holder, other)
		},
		"cut off while another client polls the size": func(s *leaderServer, _, other *client, fh []byte) {
			for range 10 {
				other.ok(putfh(fh), getattr(attrSize))
				s.elapse(time.Minute, other)
			}
		},
		"cut off with another client, which then asks for the size": func(
			s *leaderServer, _, other *client, fh []byte,
		) {
			s.elapse(10 * time.Minute)
			s.logged = true
			other.do(putfh(fh), getattr(attrSize))
			s.logged = false
			other.ok(putfh(fh), getattr(attrSize))
		},
		"cut off for less than a lease while another client wants the file": func(
			s *leaderServer, _, other *client, fh []byte,
		) {
			for range 17 {
				other.want(nfsstatus.ErrDelay, putfh(fh), write(nfsv4.Stateid4{}, 0, "x"))
				s.elapse(5*time.Second, other)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newLeaderServer(t)
				holder := s.session(new(deadConn), "Linux NFSv4.2 a")
				other := s.session(newFakeConn(t), "b")
				fh := holder.create("f", "content")
				sid := holder.reader(t, "f")

				during(s, holder, other, fh)
				holder.ok(putfh(fh), read(sid, 0, 1))
			})
		})
	}
}

// A holder that ignores recalls delays other clients for one lease, not for one per file.
func TestUnresponsiveHolderDelaysOnce(t *testing.T) {
	s := newLeaderServer(t)
	holder := s.session(new(deadConn), "a")
	other := s.session(newFakeConn(t), "b")
	for _, name := range []string{"f", "g"} {
		holder.create(name, "content")
		holder.reader(t, name)
	}

	other.want(nfsstatus.ErrDelay, putfh(other.data()), remove("f"))
	s.elapse(100*time.Second, holder, other)
	other.ok(putfh(other.data()), remove("f"))
	other.ok(putfh(other.data()), remove("g"))
}

func TestOnlyTheConflictingLockIsRevoked(t *testing.T) {
	s := newLeaderServer(t)
	holder := s.session(newFakeConn(t), "a")
	other := s.session(newFakeConn(t), "b")
	f := holder.create("f", "content")
	g := holder.create("g", "content")

	openF := holder.openForWriting("f")
	wanted := lockOf(holder.ok(putfh(f), lock(2, 0, 10, openF, "one"))[1])
	beside := lockOf(holder.ok(putfh(f), lock(2, 100, 10, openF, "two"))[1])
	last := []nfsv4.NfsArgop4{putfh(g), lock(2, 0, 10, holder.openForWriting("g"), "one")}
	elsewhere := lockOf(holder.ok(last...)[1])

	s.elapse(2*time.Minute, other)
	other.ok(putfh(f), lock(2, 0, 10, other.openForWriting("f"), "l"))
	s.open() // as a restarted replica sees it

	holder.seq-- // even a replayed reply reports the loss
	if res := holder.do(last...); nfsstatus.Status(res.Status) != nfsstatus.OK || flagsOf(res) != 0x10 {
		t.Fatalf("reply %+v, want SEQ4_STATUS_EXPIRED_SOME_STATE_REVOKED", res.Resarray[0])
	}

	holder.want(nfsstatus.ErrExpired, putfh(f), write(wanted, 0, "x"))
	holder.want(nfsstatus.ErrExpired, putfh(f), locku(0, 10, wanted))
	holder.ok(putfh(f), write(beside, 100, "x"))
	holder.ok(putfh(g), write(elsewhere, 0, "x"))
	other.want(nfsstatus.ErrDenied, putfh(g), lock(2, 0, 10, other.openForWriting("g"), "l"))

	holder.ok(&nfsv4.NfsArgop4_OP_FREE_STATEID{OpfreeStateid: nfsv4.FreeStateid4args{FsaStateid: wanted}})
	if flags := flagsOf(holder.do(putrootfh())); flags != 0 {
		t.Errorf("SEQUENCE flags after FREE_STATEID: got %#x, want 0", flags)
	}
}

// Linux abandons all its locks when SEQUENCE reports that some were revoked.
func TestLinuxLearnsOfLossAtNextUse(t *testing.T) {
	s := newLeaderServer(t)
	a := s.session(newFakeConn(t), "Linux NFSv4.2 a")
	b := s.session(newFakeConn(t), "b")
	f := a.create("f", "content")
	wanted := lockOf(a.ok(putfh(f), lock(2, 0, 10, a.openForWriting("f"), "one"))[1])

	s.elapse(2*time.Minute, b)
	b.ok(putfh(f), lock(2, 0, 10, b.openForWriting("f"), "l"))

	if flags := flagsOf(a.do(putrootfh())); flags != 0 {
		t.Errorf("SEQUENCE flags for Linux after the loss of a lock: got %#x, want 0", flags)
	}
	a.want(nfsstatus.ErrExpired, putfh(f), write(wanted, 0, "x"))
}

// A courtesy client keeps its lock if the other client's request fails in any case.
func TestFailingRequestRevokesNothing(t *testing.T) {
	for name, request := range map[string]func(c *client, fh []byte){
		"a lock that a live client denies": func(c *client, fh []byte) {
			c.want(nfsstatus.ErrDenied, putfh(fh), lock(2, 0, 200, c.openForWriting("f"), "l"))
		},
		"an open that a live client denies": func(c *client, _ []byte) {
			c.want(nfsstatus.ErrShareDenied, putfh(c.data()), open("o", "f", 1, 2, noCreate()))
		},
		"more sessions than one client may have": func(c *client, _ []byte) {
			seq := uint32(2)
			for c.compoundStatus(2, createSession(c.id, seq)) == nfsstatus.OK {
				seq++
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newLeaderServer(t)
			silent := s.session(newFakeConn(t), "a")
			live := s.session(newFakeConn(t), "b")
			c := s.session(newFakeConn(t), "c")

			fh := silent.create("f", "content")
			sid := lockOf(silent.ok(putfh(fh), lock(2, 0, 10, silent.openForWriting("f"), "l"))[1])
			live.ok(putfh(fh), lock(2, 100, 10, live.openForWriting("f"), "l"))

			s.elapse(2*time.Minute, live, c)
			request(c, fh)
			silent.ok(putfh(fh), write(sid, 0, "x"))
		})
	}
}
