package nfs4

import (
	"strings"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// noBackChannel is the SEQUENCE status flags under a leader that has no back channel to the client.
const noBackChannel = state.StatusCBPathDown | state.StatusCBPathDownSession

// courtesyHolder is a server with a courtesy client that holds a lock on file f, and another client
// that has the file open.
type courtesyHolder struct {
	*leaderServer
	silent, other *client
	conn          *fakeConn
	fh            []byte
	lock          nfsv4.Stateid4 // held by the courtesy client
	open          nfsv4.Stateid4 // held by the other client
}

func newSilentHolder(t *testing.T) *courtesyHolder {
	s := newLeaderServer(t)
	holder := &courtesyHolder{leaderServer: s, conn: newFakeConn(t)}
	holder.silent = s.session(holder.conn, "silent")
	holder.other = s.session(holder.conn, "other")

	holder.fh = holder.silent.create("f", "content")
	silentOpen := holder.silent.openForWriting("f")
	holder.open = holder.other.openForWriting("f")
	holder.lock = lockOf(holder.silent.ok(putfh(holder.fh), lock(2, 0, 100, silentOpen, "l"))[1])

	// The requests above have bypassed the Leader. A new one accepts the slots' sequence numbers.
	holder.leader = NewLeader(holder.program, holder.volume, holder.mono)
	holder.pass(2 * DefaultLease)
	return holder
}

// pass advances time while only the other client is active.
func (h *courtesyHolder) pass(d time.Duration) {
	h.t.Helper()
	for end := h.mono + int64(d); h.mono < end; {
		h.mono += int64(10 * time.Second)
		h.want(nfsstatus.OK, noBackChannel, h.through(h.conn, h.other.sequence(), putrootfh()))
		for _, payload := range h.leader.DueCommands(h.mono) {
			h.apply(commandEntry(payload))
		}
	}
}

// isCourtesy reports whether the leader sends a client's reads through the log.
func (h *courtesyHolder) isCourtesy(c *client) bool {
	h.t.Helper()
	return h.leader.FromCourtesyClient(summarize(h.nextRequest(c)))
}

// nextRequest returns a read that the client could send next, without sending it.
func (h *courtesyHolder) nextRequest(c *client) *volume.Request {
	h.t.Helper()
	args := encodeCompound(h.t, 2, []nfsv4.NfsArgop4{c.peekSequence(), putrootfh()})
	req := volume.Request{Client: testClient, Time: h.now, Rules: h.rules}
	if err := rpc.ParseCall(h.record(procCompound, args), &req.Call); err != nil {
		h.t.Fatal(err)
	}
	return &req
}

// TestCourtesyWithRequestInFlight covers a request that is earlier in the log and whose reply
// promises a lease. (Seed 155474957902045.)
func TestCourtesyWithRequestInFlight(t *testing.T) {
	h := newSilentHolder(t)
	h.pass(time.Duration(state.DefaultCourtesy) - DefaultLease)

	req := h.nextRequest(h.silent)
	if _, done := h.leader.Admit(h.conn, req, summarize(req), true /* logged */, h.mono); done {
		t.Fatal("the request is not admitted")
	}

	h.pass(DefaultLease)
	if !h.isCourtesy(h.silent) {
		t.Fatal("the client is dropped within the lease")
	}

	h.pass(DefaultLease)
	if h.isCourtesy(h.silent) {
		t.Error("a request that was never applied keeps the client for ever")
	}
}

// TestCourtesyReadTwice has a read and its retry both go through the log. (Seed 155474957901683.)
func TestCourtesyReadTwice(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", strings.Repeat("a", 2*schema.InlineBytes))
	ops := []nfsv4.NfsArgop4{putfh(fh), read(nfsv4.Stateid4{}, 0, 20)}
	c.cache = false
	s.logged = true
	c.ok(ops...)

	c.seq--
	if st := nfsstatus.Status(c.do(ops...).Status); st != nfsstatus.ErrDelay {
		t.Errorf("the retry answers %d, want NFS4ERR_DELAY", st)
	}
}

// TestCourtesy has a client return after an hour without conflicting requests.
func TestCourtesy(t *testing.T) {
	h := newSilentHolder(t)
	h.pass(time.Hour)
	if !h.isCourtesy(h.silent) || h.isCourtesy(h.other) {
		t.Fatalf("courtesy status: got %v for the silent client and %v for the other, want true and false",
			h.isCourtesy(h.silent), h.isCourtesy(h.other))
	}

	// The courtesy status survives a leader change and a reload of the state.
	h.leader = NewLeader(h.program, h.volume, h.mono)
	if !h.isCourtesy(h.silent) {
		t.Fatal("another leader takes the silent client for one with a lease")
	}

	// The client's read goes through the log and makes it an ordinary client again.
	h.logged = true
	h.silent.ok(putrootfh())
	h.logged = false
	if h.isCourtesy(h.silent) {
		t.Error("a client that came back still counts as silent")
	}

	h.other.want(nfsstatus.ErrDenied, putfh(h.fh), lock(2, 50, 10, h.open, "l"))
	h.silent.ok(putfh(h.fh), locku(0, 100, h.lock))
}

// TestCourtesyEnds sends requests that conflict with a courtesy client's state.
func TestCourtesyEnds(t *testing.T) {
	t.Run("a lock in the way", func(t *testing.T) {
		h := newSilentHolder(t)
		h.other.ok(putfh(h.fh), lock(2, 500, 10, h.open, "l")) // no overlap
		beside := lockOf(h.other.ok(putfh(h.fh), lock(2, 500, 10, h.open, "l"))[1])
		h.other.ok(putfh(h.fh), locku(500, 10, beside))
		if !h.isCourtesy(h.silent) {
			t.Fatal("the silent client was removed although no other client requested its lock")
		}

		h.other.ok(putfh(h.fh), lock(2, 50, 10, h.open, "l"))
		h.silent.want(nfsstatus.ErrExpired, putfh(h.fh), write(h.lock, 0, "x"))
	})

	t.Run("a share reservation in the way", func(t *testing.T) {
		h := newSilentHolder(t)
		h.other.ok(putfh(h.fh), closeOp(h.open))
		// denies writers, including the courtesy client
		h.other.ok(putfh(h.other.data()), open("o", "f", 1, 2, noCreate()))
		h.silent.want(nfsstatus.ErrExpired, putfh(h.fh), write(h.lock, 0, "x"))
	})

	t.Run("a test for the lock", func(t *testing.T) {
		h := newSilentHolder(t)
		args := nfsv4.Lockt4args{
			Locktype: 2,
			Length:   1,
			Owner:    nfsv4.LockOwner4{Clientid: h.other.id, Owner: []byte("x")},
		}
		lockt := &nfsv4.NfsArgop4_OP_LOCKT{Oplockt: args}
		h.logged = true
		h.other.ok(putfh(h.fh), lockt)
		h.silent.want(nfsstatus.ErrExpired, putfh(h.fh), write(h.lock, 0, "x"))
	})

	t.Run("after a day", func(t *testing.T) {
		h := newSilentHolder(t)
		h.pass(25 * time.Hour)
		if st := nfsstatus.Status(h.silent.do(putrootfh()).Status); st != nfsstatus.ErrBadSession {
			t.Errorf("status %d, want NFS4ERR_BADSESSION", st)
		}
	})
}

// A client of another user replaces a courtesy client with the same owner. Files that only the
// courtesy client kept open are released.
func TestSilentClientOfAnotherUser(t *testing.T) {
	s := newServer(t)
	a := s.newClient("a")
	fh := a.create("f", "content")
	dir := a.data()
	a.ok(putfh(dir), open("o", "f", 1, 0, noCreate()))
	a.ok(putfh(dir), remove("f"))
	s.apply(commandEntry(clientCommand(commandLapse, locks.ClientID(a.id))))

	s.auth.UID = 1000
	s.newClient("a")

	s.auth = rootAuth
	s.newClient("b").want(nfsstatus.ErrStale, putfh(fh))
}
