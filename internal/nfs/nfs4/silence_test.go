package nfs4

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

func TestWaitForSilentHolder(t *testing.T) {
	const linux = "Linux NFSv4.2 holder"
	for _, test := range []struct {
		name, owner string
		each        func(s *leaderServer, holder *client, second int)
		newLeader   bool
		want        int // seconds
	}{
		{name: "dead", owner: linux, want: 14},
		{name: "has yet to find a new leader", owner: linux, newLeader: true, want: 24},
		{name: "not Linux", owner: "other system", want: 91},
		{name: "read-only export", owner: linux, want: 91, each: func(s *leaderServer, _ *client, _ int) {
			s.program.cfg.Unwritable = func(uint32) bool { return true }
		}},
		{name: "export made writable", owner: linux, want: 91, each: func(s *leaderServer, _ *client, _ int) {
			s.program.cfg.Delegates = func(uint32) bool { return false }
		}},
		{name: "sends requests", owner: linux, want: 92, each: func(s *leaderServer, holder *client, _ int) {
			_ = s.leader.leases.Renew(locks.ClientID(holder.id), s.mono, false /* logged */)
		}},
		{name: "answers the recall", owner: linux, want: 91, each: func(s *leaderServer, _ *client, _ int) {
			s.leader.RecallAnswered(&s.leader.Recalls()[0])
		}},
		{name: "backlogged leader", owner: linux, want: 44, each: func(s *leaderServer, _ *client, second int) {
			s.program.cfg.Backlogged = func() bool { return second < 30 }
		}},
		{name: "paused leader", owner: linux, want: 25, each: func(s *leaderServer, _ *client, second int) {
			if second == 10 {
				s.mono += int64(5 * time.Second)
			}
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newLeaderServer(t)
			s.program.cfg.HoldsRenewals = true
			holder := s.session(newFakeConn(t), test.owner)
			writer := s.session(newFakeConn(t), "writer")
			for _, name := range []string{"first", "second"} {
				holder.create(name, "content")
				holder.reader(t, name)
			}
			locked := holder.create("locked", "content")
			holder.ok(putfh(locked), lock(2, 0, 10, holder.openForWriting("locked"), "l"))

			if !test.newLeader {
				s.leader.silence.leadsSince -= int64(time.Hour)
			}

			dir := writer.data()
			waited := 0
			for ; waited < 100 && writer.do(putfh(dir), remove("first")).Status != nfsv4.NFS4_OK; waited++ {
				if test.each != nil {
					test.each(s, holder, waited)
				}
				s.elapse(time.Second, writer)
			}
			if waited != test.want {
				t.Fatalf("the writer waits for %d s, want %d", waited, test.want)
			}

			if waited < 90 {
				writer.ok(putfh(dir), remove("second"))
				writer.want(nfsstatus.ErrDenied, putfh(locked), lock(2, 0, 10, writer.openForWriting("locked"), "l"))
			}
		})
	}
}

func TestPromptRevocationNeedsItsVersion(t *testing.T) {
	h := newLinuxHolder(t)
	writer := h.newClient("writer")
	writer.want(nfsstatus.ErrDelay, putfh(writer.data()), remove("f"))
	h.elapse(13 * time.Second)
	h.leader.DropLostGrant(&h.leader.Recalls()[0])

	for version, want := range map[uint32]int{clusterversion.Oldest: 0, clusterversion.PromptRevocation: 2} {
		if got := h.leader.silenceCommands(version, h.mono+int64(time.Second)); len(got) != want {
			t.Errorf("version %d: got the commands %x, want %d", version, got, want)
		}
	}
}

// denyingConn is the back channel of a client that has no delegations.
type denyingConn struct {
	*fakeConn
	awaited atomic.Uint32 // the number of the request on slot 0 whose reply it awaits
}

func (d *denyingConn) Call(ctx context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error) {
	var call nfsv4.CbCompound4args
	if _, err := call.ReadFrom(bytes.NewReader(args)); err != nil {
		return nil, err
	}

	for _, list := range call.Argarray[0].(*nfsv4.NfsCbArgop4_OP_CB_SEQUENCE).Opcbsequence.CsaReferringCallLists {
		if slices.Contains(list.RclReferringCalls, nfsv4.ReferringCall4{RcSequenceid: d.awaited.Load()}) {
			time.Sleep(500 * time.Millisecond) // Linux gives up after that, and goes on.
		}
	}

	reply, err := d.fakeConn.Call(ctx, prog, vers, proc, auth, args)
	if len(d.calls) > 0 {
		<-d.calls
		binary.BigEndian.PutUint32(reply, uint32(nfsstatus.ErrBadHandle))
	}
	return reply, err
}

func TestLostGrantIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newLeaderServer(t)
		conn := &denyingConn{fakeConn: newFakeConn(t)}
		holder := s.session(conn, "holder")
		writer := s.newClient("writer")
		holder.create("f", "content")
		holder.reader(t, "f")
		conn.awaited.Store(holder.seq)

		s.leader = NewLeader(s.program, s.volume, s.mono)
		s.bind(conn, holder)
		defer s.run()()
		removeAfter := func(d time.Duration, want nfsstatus.Status) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			s.elapse(d)
			writer.want(want, putfh(writer.data()), remove("f"))
		}

		// The reply that the client awaits could still grant the delegation.
		removeAfter(0, nfsstatus.ErrDelay)
		removeAfter(10*time.Second, nfsstatus.ErrDelay)

		conn.awaited.Store(0)
		removeAfter(5*time.Second, nfsstatus.OK)
		s.want(nfsstatus.OK, 0 /* flags */, s.through(conn, holder.sequence(), putrootfh()))
	})
}

func TestLongWaitsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newLinuxHolder(t)
		writer := h.session(h.conn, "writer")
		req := h.request(writer.peekSequence(), putfh(writer.data()), remove("f"))

		var ended atomic.Int32
		for range maxLongWaits + 2 {
			conflict := h.leader.Conflict(req, summarize(req), h.program)
			go func() {
				conflict.Wait(t.Context())
				ended.Add(1)
			}()
		}

		for _, want := range []int32{2, maxLongWaits + 2} {
			time.Sleep(MaxConflictWait - time.Second)
			if got := ended.Load(); got != want {
				t.Errorf("%d waits have ended, want %d", got, want)
			}
		}

		h.leader.ConnClosed(h.conn)
		began := time.Now()
		h.leader.Conflict(req, summarize(req), h.program).Wait(t.Context())
		if got := time.Since(began); got != shortConflictWait {
			t.Errorf("a client without a back channel waits for %v, want %v", got, shortConflictWait)
		}
	})
}

func TestHolderThatIsBackKeepsItsDelegations(t *testing.T) {
	h := newLinuxHolder(t)
	writer := h.newClient("writer")
	writer.want(nfsstatus.ErrDelay, putfh(writer.data()), remove("f"))
	h.elapse(20 * time.Second)

	h.leader.RecallAnswered(&h.leader.Recalls()[0])
	h.elapse(time.Second)
	writer.want(nfsstatus.ErrDelay, putfh(writer.data()), remove("f"))
}

func TestDeniedDelegationOfOpenFileIsRevoked(t *testing.T) {
	h := newLinuxHolder(t)
	h.call(putrootfh(), lookup(testDir[1:]), open("o", "f", 1, 0, noCreate()))
	writer := h.newClient("writer")
	writer.want(nfsstatus.ErrDelay, putfh(writer.data()), remove("f"))
	h.leader.RecallAnswered(&h.leader.Recalls()[0])
	h.leader.DropLostGrant(&h.leader.Recalls()[0])

	for _, want := range []uint32{0, locks.StatusRevoked} {
		h.elapse(7 * time.Second)
		if got := h.program.table.Delegations.StatusFlags(locks.ClientID(h.client.id)); got != want {
			t.Errorf("after %v: got the flags %#x, want %#x", time.Duration(h.mono), got, want)
		}
	}
}

// distantConn is a back channel with a round trip of 100 ms.
type distantConn struct{ *fakeConn }

func (d distantConn) Call(ctx context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error) {
	time.Sleep(100 * time.Millisecond)
	return d.fakeConn.Call(ctx, prog, vers, proc, auth, args)
}

func TestAwaitedRecallGoesFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const files = 30
		s := newLeaderServer(t)
		conn := distantConn{newFakeConn(t)}
		holder := s.session(conn, "holder")
		writer := s.session(newFakeConn(t), "writer")
		var last nfsv4.Stateid4
		for i := range files {
			holder.create(fmt.Sprint(i), "content")
			last = holder.reader(t, fmt.Sprint(i))
		}
		if err := s.propose(recallCommands(s.program.table.Delegations.Held(0 /* all clients */))[0]); err != nil {
			t.Fatal(err)
		}

		dir := writer.data()
		req := s.request(writer.peekSequence(), putfh(dir), remove(fmt.Sprint(files-1)))
		defer s.run()()
		<-conn.calls
		go s.leader.Conflict(req, summarize(req), s.program).Wait(t.Context())

		for sent := 1; sent < files; sent++ {
			recall := (<-conn.calls).Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_RECALL).Opcbrecall
			if recall.Stateid == last && sent > 3 {
				t.Errorf("the awaited recall follows %d others, want at most 3", sent)
			}
		}
	})
}
