package nfs4

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// fakeConn is a client's end of a back channel with the slot table of a Linux client.
type fakeConn struct {
	t     *testing.T
	slots [16]uint32
	minor uint32
	calls chan *nfsv4.CbCompound4args
	fail  error
	// caches makes the client answer a retry with its cached reply. compounds counts the compounds
	// received.
	caches    bool
	compounds int
	// nulls, if not nil, supplies the results of CB_NULL calls.
	nulls chan error
}

func newFakeConn(t *testing.T) *fakeConn {
	return &fakeConn{t: t, minor: 2, calls: make(chan *nfsv4.CbCompound4args, 16)}
}

// Call answers a callback as the client would.
func (f *fakeConn) Call(_ context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error) {
	if f.fail != nil {
		return nil, f.fail
	}
	if proc == cbProcNull {
		return nil, <-f.nulls
	}

	var call nfsv4.CbCompound4args
	r := bytes.NewReader(args)
	if _, err := call.ReadFrom(r); err != nil || r.Len() != 0 {
		f.t.Errorf("decoding the callback %x: got error %v and %d bytes left, want neither", args, err, r.Len())
	}
	if prog != 0x40000000 || vers != 1 || proc != 1 {
		f.t.Errorf("callback to program %#x, version %d, procedure %d; want 0x40000000, 1, 1", prog, vers, proc)
	}
	if auth.Flavor != rpc.AuthSys || call.Minorversion != f.minor {
		f.t.Errorf("callback with flavor %d and minor version %d, want AUTH_SYS and %d",
			auth.Flavor, call.Minorversion, f.minor)
	}

	f.compounds++
	status := nfsv4.Nfsstat4(f.execute(&call))

	var result nfsv4.CbSequence4res = &nfsv4.CbSequence4res_default{CsrStatus: status}
	if status == nfsv4.NFS4_OK {
		result = &nfsv4.CbSequence4res_NFS4_OK{}
	}
	reply := nfsv4.CbCompound4res{
		Status:   status,
		Resarray: []nfsv4.NfsCbResop4{&nfsv4.NfsCbResop4_OP_CB_SEQUENCE{Opcbsequence: result}},
	}
	var b bytes.Buffer
	_, err := reply.WriteTo(&b)
	return b.Bytes(), err
}

// execute returns the status of a callback's CB_SEQUENCE. A new callback with more operations than
// that is passed on to f.calls.
func (f *fakeConn) execute(call *nfsv4.CbCompound4args) nfsstatus.Status {
	seq := call.Argarray[0].(*nfsv4.NfsCbArgop4_OP_CB_SEQUENCE).Opcbsequence
	last := f.slots[seq.CsaSlotid]

	switch seq.CsaSequenceid {
	case last + 1:
		f.slots[seq.CsaSlotid]++
		if len(call.Argarray) > 1 {
			f.calls <- call
		}
		return nfsstatus.OK
	case last:
		if f.caches {
			return nfsstatus.OK
		}
		return nfsstatus.ErrRetryUncachedRep
	default:
		return nfsstatus.ErrSeqMisordered
	}
}

func notifyLockOf(call *nfsv4.CbCompound4args) nfsv4.CbNotifyLock4args {
	return call.Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_NOTIFY_LOCK).OpcbnotifyLock
}

// leaderServer is a server with a Leader.
type leaderServer struct {
	*server
	leader *Leader
	mono   int64 // the Leader's monotonic clock, in nanoseconds
}

func newLeaderServer(t *testing.T) *leaderServer {
	s := newServer(t)
	return &leaderServer{server: s, leader: NewLeader(s.program, s.volume, 0)}
}

// through admits and executes ops as a node does.
func (s *leaderServer) through(conn BackChannel, ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	s.t.Helper()
	req := s.request(ops...)
	if reply, done := s.leader.Admit(conn, req, summarize(req), s.program.Mutates(req), s.mono); done {
		_, results, err := rpc.ParseReply(reply)
		if err != nil {
			s.t.Fatal(err)
		}
		return s.decode(results)
	}

	s.flags = s.leader.SeqFlags(summarize(req))
	return s.decode(s.raw(req.Call.Args))
}

// request returns a call with ops as the Leader receives it.
func (s *leaderServer) request(ops ...nfsv4.NfsArgop4) *volume.Request {
	s.t.Helper()
	req := &volume.Request{Client: cmp.Or(s.from, testClient), Time: s.now, Rules: s.rules}
	if err := rpc.ParseCall(s.record(procCompound, encodeCompound(s.t, 2, ops)), &req.Call); err != nil {
		s.t.Fatal(err)
	}
	return req
}

// session creates a client and its session through the Leader. change modifies the CREATE_SESSION
// arguments.
func (s *leaderServer) session(conn BackChannel, owner string, change ...func(*nfsv4.CreateSession4args)) *client {
	s.t.Helper()
	exchanged := exchangeIDOf(s.through(conn, exchangeID(owner, [8]byte{1}, 0)).Resarray[0])
	c := &client{server: s.server, minor: 2, id: exchanged.EirClientid}

	create := createSession(c.id, exchanged.EirSequenceid)
	for _, fn := range change {
		fn(&create.(*nfsv4.NfsArgop4_OP_CREATE_SESSION).OpcreateSession)
	}
	res := s.through(conn, create)
	c.session = sessionOf(res.Resarray[0])

	s.want(nfsstatus.OK, 0, s.through(conn, c.sequence(), &nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{}))
	return c
}

// want checks a reply's status and SEQUENCE's flags.
func (s *leaderServer) want(status nfsstatus.Status, flags uint32, res *nfsv4.Compound4res) {
	s.t.Helper()
	if nfsstatus.Status(res.Status) != status {
		s.t.Fatalf("got %v, want %v", nfsstatus.Status(res.Status), status)
	}

	sequence, ok := res.Resarray[0].(*nfsv4.NfsResop4_OP_SEQUENCE).Opsequence.(*nfsv4.Sequence4res_NFS4_OK)
	if ok && sequence.SrResok4.SrStatusFlags != flags {
		s.t.Errorf("got the SEQUENCE flags %#x, want %#x", sequence.SrResok4.SrStatusFlags, flags)
	}
}

func TestLeaderAdmitsInOrder(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	c := s.session(conn, "a")

	seq := c.sequence()
	s.want(nfsstatus.OK, 0, s.through(conn, seq, putrootfh()))
	s.want(nfsstatus.OK, 0, s.through(conn, seq, putrootfh())) // a read that is retried

	c.seq += 5
	s.want(nfsstatus.ErrSeqMisordered, 0, s.through(conn, c.sequence(), putrootfh()))
	unknown := &nfsv4.NfsArgop4_OP_SEQUENCE{Opsequence: nfsv4.Sequence4args{SaSequenceid: 1}}
	s.want(nfsstatus.ErrBadSession, 0, s.through(conn, unknown))

	// A new leader accepts the first sequence number that it sees on each slot.
	s.leader = NewLeader(s.program, s.volume, 0)
	s.want(nfsstatus.OK, noBackChannel, s.through(conn, c.sequence(), putrootfh()))
}

func TestLeaderBindsConnections(t *testing.T) {
	const down = state.StatusCBPathDown | state.StatusCBPathDownSession
	s := newLeaderServer(t)
	first := newFakeConn(t)
	second := newFakeConn(t)
	c := s.session(first, "a") // CREATE_SESSION's connection is bound

	s.leader.ConnClosed(first)
	s.want(nfsstatus.OK, down, s.through(second, c.sequence()))

	res := s.through(second, bindConnOp(c.session, bindFore))
	bound := res.Resarray[0].(*nfsv4.NfsResop4_OP_BIND_CONN_TO_SESSION).OpbindConnToSession
	if got := bound.(*nfsv4.BindConnToSession4res_NFS4_OK).BctsrResok4.BctsrDir; got != bindFore {
		t.Errorf("granted direction %d, want %d", got, bindFore)
	}
	s.want(nfsstatus.OK, down, s.through(second, c.sequence()))

	s.through(second, bindConnOp(c.session, bindBackOrBoth))
	s.want(nfsstatus.OK, 0, s.through(second, c.sequence()))
}

func TestLeaderExpiresClients(t *testing.T) {
	server := newLeaderServer(t)
	conn := newFakeConn(t)
	idle := server.session(conn, "idle")
	busy := server.session(conn, "busy")

	step := int64(10 * time.Second)
	var commands [][]byte
	for server.mono = 0; server.mono < int64(DefaultLease)*2; server.mono += step {
		server.want(nfsstatus.OK, 0, server.through(conn, busy.sequence(), putrootfh()))
		for _, payload := range server.leader.DueCommands(server.mono) {
			commands = append(commands, payload)
			if len(commands) == 1 {
				continue // the command is lost
			}

			// the expiry may be applied at any moment
			server.want(nfsstatus.ErrDelay, 0, server.through(conn, idle.sequence(), putrootfh()))
			res := server.through(conn, createSession(idle.id, 2))
			if st := nfsstatus.Status(res.Status); st != nfsstatus.ErrDelay {
				t.Errorf("CREATE_SESSION while the expiry is pending: got %v, want NFS4ERR_DELAY", st)
			}
			server.apply(commandEntry(payload))
		}
	}

	lapse := clientCommand(commandLapse, locks.ClientID(idle.id))
	if len(commands) != 2 || !bytes.Equal(commands[0], commands[1]) || !bytes.Equal(commands[0], lapse) {
		t.Fatalf("commands %x, want the one for client %x twice", commands, idle.id)
	}
	server.want(nfsstatus.OK, 0, server.through(conn, busy.sequence(), putrootfh()))
}

// A waiter is notified of a released lock, even by a leader that does not know the callback slots'
// sequence numbers.
func TestNotifyLock(t *testing.T) {
	server := newLeaderServer(t)
	holder := server.session(newFakeConn(t), "holder")
	waiter := server.session(newFakeConn(t), "waiter")
	fh := holder.create("f", "content")
	holderOpen := holder.openForWriting("f")
	waiterOpen := waiter.openForWriting("f")

	conn := newFakeConn(t)
	for i := range conn.slots {
		conn.slots[i] = 3 // an earlier leader used them all
	}

	for range 2 {
		// Every round is under a new leader.
		server.leader = NewLeader(server.program, server.volume, 0)
		server.through(conn, waiter.sequence())
		server.bind(conn, waiter)
		stop := server.run()

		held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, holderOpen, "h"))[1])
		waiter.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 0, 10, waiterOpen, "w"))
		holder.ok(putfh(fh), locku(0, 100, held))
		held.Seqid = 0 // the latest
		holder.ok(&nfsv4.NfsArgop4_OP_FREE_STATEID{OpfreeStateid: nfsv4.FreeStateid4args{FsaStateid: held}})

		call := <-conn.calls
		notify := notifyLockOf(call)
		if !bytes.Equal(notify.CnlaFh, fh) || string(notify.CnlaLockOwner.Owner) != "w" ||
			notify.CnlaLockOwner.Clientid != waiter.id {
			t.Errorf("notified of %+v, want handle %v, owner w and client %d", notify, fh, waiter.id)
		}
		stop()
	}

	if server.program.leader.Load() != nil {
		t.Error("the Leader is still registered with the Program after Run has returned")
	}
}

// All waiters on one machine are notified immediately when a shared lock becomes available.
func TestNotifyMany(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	conn.calls = make(chan *nfsv4.CbCompound4args) // the client is slow to answer
	holder := s.session(newFakeConn(t), "holder")
	waiter := s.session(conn, "waiter")
	fh := holder.create("f", "content")
	held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, holder.openForWriting("f"), "h"))[1])

	opened := waiter.openForWriting("f")
	const readers = 30
	for i := range readers {
		waiter.want(nfsstatus.ErrDenied, putfh(fh), lock(3, 0, 10, opened, fmt.Sprint(i)))
	}

	defer s.run()()
	holder.ok(putfh(fh), locku(0, 100, held))
	for i := range readers {
		select {
		case call := <-conn.calls:
			if got := notifyLockOf(call).CnlaLockOwner.Owner; string(got) != fmt.Sprint(i) {
				t.Errorf("got a notification for owner %s, want %d", got, i)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%d waiters are notified, want %d", i, readers)
		}
	}
}

// The next leader also notifies a waiter, and skips a waiter that does not claim the lock.
func TestOffersAfterLeaderChange(t *testing.T) {
	server := newLeaderServer(t)
	holder := server.session(newFakeConn(t), "holder")
	fh := holder.create("f", "content")
	held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, holder.openForWriting("f"), "h"))[1])

	var waiters []*client
	var conns []*fakeConn
	for _, name := range []string{"first", "second"} {
		c := server.session(newFakeConn(t), name)
		c.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 0, 10, c.openForWriting("f"), name))
		waiters = append(waiters, c)
	}

	server.leader = NewLeader(server.program, server.volume, 0) // is replaced before it sends any notification
	holder.ok(putfh(fh), locku(0, 100, held))

	server.leader = NewLeader(server.program, server.volume, 0)
	defer server.run()()
	for _, c := range waiters {
		conn := newFakeConn(t)
		conns = append(conns, conn)
		server.bind(conn, c)
	}

	wantNotified := func(conn *fakeConn, name string) {
		t.Helper()
		call := <-conn.calls
		if got := notifyLockOf(call).CnlaLockOwner.Owner; string(got) != name {
			t.Errorf("got a notification for owner %q, want %q", got, name)
		}
	}
	wantNotified(conns[0], "first")

	var commands [][]byte
	for now := int64(0); len(commands) == 0; now += int64(time.Second) {
		if now > 3*claimTimeout {
			t.Fatal("the first waiter is still not skipped after three claim timeouts")
		}
		commands = server.leader.DueCommands(now)
	}
	server.apply(commandEntry(commands[0]))
	wantNotified(conns[1], "second")
}

func TestCallbackErrors(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	c := s.session(conn, "a")
	waiter := &locks.Waiter{Client: locks.ClientID(c.id), Handle: "fh", Owner: "o"}

	if err := s.leader.notifyLock(t.Context(), waiter); err != nil {
		t.Errorf("on an idle slot: %v", err)
	}

	conn.fail = errors.New("connection reset")
	if err := s.leader.notifyLock(t.Context(), waiter); !errors.Is(err, conn.fail) {
		t.Errorf("on a broken connection: got %v, want %v", err, conn.fail)
	}

	conn.fail = nil
	conn.slots[0]++ // the call did arrive
	if err := s.leader.notifyLock(t.Context(), waiter); err != nil {
		t.Errorf("after a lost reply: %v", err)
	}

	if err := s.leader.notifyLock(t.Context(), &locks.Waiter{Client: 1}); !errors.Is(err, errNoBackChannel) {
		t.Errorf("to an unknown client: got %v, want %v", err, errNoBackChannel)
	}
}

// TestRefusedSequenceKeepsSlot sends requests that exceed the session's limits, followed by others
// with the same sequence number, which must still be unused.
func TestRefusedSequenceKeepsSlot(t *testing.T) {
	h := newLeaderServer(t)
	conn := newFakeConn(t)
	c := h.session(conn, "a", func(a *nfsv4.CreateSession4args) { a.CsaForeChanAttrs.CaMaxresponsesizeCached = 10 })
	dir := c.data()
	h.leader = NewLeader(h.program, h.volume, 0) // has not seen the latest sequence numbers

	for _, next := range [][]nfsv4.NfsArgop4{{putrootfh()}, {putfh(dir), mkdir("d", 0o755)}} {
		ops := []nfsv4.NfsArgop4{c.sequence()}
		for range 70 {
			ops = append(ops, putrootfh())
		}
		h.want(nfsstatus.ErrTooManyOps, 0, h.through(conn, ops...))

		c.seq--
		ops[0] = c.sequence()
		ops[0].(*nfsv4.NfsArgop4_OP_SEQUENCE).Opsequence.SaCachethis = true
		h.want(nfsstatus.ErrRepTooBigToCache, 0, h.through(conn, ops[0]))

		c.seq--
		h.want(nfsstatus.OK, noBackChannel, h.through(conn, append([]nfsv4.NfsArgop4{c.sequence()}, next...)...))
	}
}
