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

func (f *fakeConn) Call(_ context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error) {
	if f.fail != nil {
		return nil, f.fail
	}
	if proc == cbProcNull {
		return nil, <-f.nulls
	}
	var a nfsv4.CbCompound4args
	r := bytes.NewReader(args)
	if _, err := a.ReadFrom(r); err != nil || r.Len() != 0 {
		f.t.Errorf("callback %x: %v", args, err)
	}
	if prog != 0x40000000 || vers != 1 || proc != 1 || auth.Flavor != rpc.AuthSys || a.Minorversion != f.minor {
		f.t.Errorf("callback to program %d version %d procedure %d with flavor %d, minor version %d", prog, vers, proc, auth.Flavor, a.Minorversion)
	}
	f.compounds++
	seq := a.Argarray[0].(*nfsv4.NfsCbArgop4_OP_CB_SEQUENCE).Opcbsequence
	st := nfsv4.Nfsstat4(nfsstatus.ErrSeqMisordered)
	switch slot := &f.slots[seq.CsaSlotid]; seq.CsaSequenceid {
	case *slot + 1:
		*slot++
		st = nfsv4.NFS4_OK
		if len(a.Argarray) > 1 {
			f.calls <- &a
		}
	case *slot:
		st = nfsv4.Nfsstat4(nfsstatus.ErrRetryUncachedRep)
		if f.caches {
			st = nfsv4.NFS4_OK
		}
	}
	var seqRes nfsv4.CbSequence4res = &nfsv4.CbSequence4res_default{CsrStatus: st}
	if st == nfsv4.NFS4_OK {
		seqRes = &nfsv4.CbSequence4res_NFS4_OK{}
	}
	results := []nfsv4.NfsCbResop4{&nfsv4.NfsCbResop4_OP_CB_SEQUENCE{Opcbsequence: seqRes}}
	var b bytes.Buffer
	_, err := (&nfsv4.CbCompound4res{Status: st, Resarray: results}).WriteTo(&b)
	return b.Bytes(), err
}

// leaderServer is a server with a Leader.
type leaderServer struct {
	*server
	f    *Leader
	mono int64
}

func newLeaderServer(t *testing.T) *leaderServer {
	s := newServer(t)
	return &leaderServer{server: s, f: NewLeader(s.p, s.v, 0)}
}

// through admits and executes ops as a node does.
func (s *leaderServer) through(conn BackChannel, ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	s.t.Helper()
	req := s.request(ops...)
	if reply, done := s.f.Admit(conn, req, summarize(req), s.p.Mutates(req), s.mono); done {
		_, results, err := rpc.ParseReply(reply)
		if err != nil {
			s.t.Fatal(err)
		}
		return s.decode(results)
	}
	s.flags = s.f.SeqFlags(summarize(req))
	return s.decode(s.raw(req.Call.Args))
}

// request returns a call with ops as the Leader receives it.
func (s *leaderServer) request(ops ...nfsv4.NfsArgop4) *volume.Request {
	s.t.Helper()
	req := &volume.Request{Client: cmp.Or(s.from, testClient), Time: s.now, Rules: s.rules}
	if err := rpc.ParseCall(s.record(1, encodeCompound(s.t, 2, ops)), &req.Call); err != nil {
		s.t.Fatal(err)
	}
	return req
}

// session creates a client and its session through the Leader. change modifies the CREATE_SESSION
// arguments.
func (s *leaderServer) session(conn BackChannel, owner string, change ...func(*nfsv4.CreateSession4args)) *client {
	s.t.Helper()
	ok := s.through(conn, exchangeID(owner, [8]byte{1}, 0)).Resarray[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
	c := &client{server: s.server, minor: 2, id: ok.EirClientid}
	create := createSession(c.id, ok.EirSequenceid)
	for _, fn := range change {
		fn(&create.(*nfsv4.NfsArgop4_OP_CREATE_SESSION).OpcreateSession)
	}
	res := s.through(conn, create)
	c.session = res.Resarray[0].(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession.(*nfsv4.CreateSession4res_NFS4_OK).CsrResok4.CsrSessionid
	s.want(nfsstatus.OK, 0, s.through(conn, c.sequence(), &nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{}))
	return c
}

// want checks a reply's status and SEQUENCE's flags.
func (s *leaderServer) want(st nfsstatus.Status, flags uint32, res *nfsv4.Compound4res) {
	s.t.Helper()
	if nfsstatus.Status(res.Status) != st {
		s.t.Fatalf("status %d, want %d", res.Status, st)
	}
	if ok, is := res.Resarray[0].(*nfsv4.NfsResop4_OP_SEQUENCE).Opsequence.(*nfsv4.Sequence4res_NFS4_OK); is && ok.SrResok4.SrStatusFlags != flags {
		s.t.Errorf("flags %#x, want %#x", ok.SrResok4.SrStatusFlags, flags)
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
	s.f = NewLeader(s.p, s.v, 0)
	s.want(nfsstatus.OK, state.StatusCBPathDown|state.StatusCBPathDownSession, s.through(conn, c.sequence(), putrootfh()))
}

func TestLeaderBindsConnections(t *testing.T) {
	const down = state.StatusCBPathDown | state.StatusCBPathDownSession
	s := newLeaderServer(t)
	first := newFakeConn(t)
	second := newFakeConn(t)
	c := s.session(first, "a") // CREATE_SESSION's connection is bound
	s.f.ConnClosed(first)
	s.want(nfsstatus.OK, down, s.through(second, c.sequence()))
	bind := func(dir nfsv4.ChannelDirFromClient4) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: c.session, BctsaDir: dir}}
	}
	res := s.through(second, bind(bindFore))
	if got := res.Resarray[0].(*nfsv4.NfsResop4_OP_BIND_CONN_TO_SESSION).OpbindConnToSession.(*nfsv4.BindConnToSession4res_NFS4_OK).BctsrResok4.BctsrDir; got != bindFore {
		t.Errorf("granted direction %d", got)
	}
	s.want(nfsstatus.OK, down, s.through(second, c.sequence()))
	s.through(second, bind(bindBackOrBoth))
	s.want(nfsstatus.OK, 0, s.through(second, c.sequence()))
}

func TestLeaderExpiresClients(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	idle := s.session(conn, "idle")
	busy := s.session(conn, "busy")
	step := int64(10 * time.Second)
	var commands [][]byte
	for s.mono = 0; s.mono < int64(DefaultLease)*2; s.mono += step {
		s.want(nfsstatus.OK, 0, s.through(conn, busy.sequence(), putrootfh()))
		for _, payload := range s.f.Expired(s.mono) {
			commands = append(commands, payload)
			if len(commands) == 1 {
				continue // the command is lost
			}
			s.want(nfsstatus.ErrDelay, 0, s.through(conn, idle.sequence(), putrootfh())) // the expiry may be applied at any moment
			if st := nfsstatus.Status(s.through(conn, createSession(idle.id, 2)).Status); st != nfsstatus.ErrDelay {
				t.Errorf("CREATE_SESSION: status %d", st)
			}
			s.apply(commandEntry(payload))
		}
	}
	if len(commands) != 2 || !bytes.Equal(commands[0], commands[1]) || !bytes.Equal(commands[0], clientCommand(commandLapse, locks.ClientID(idle.id))) {
		t.Fatalf("commands %x, want the one for client %x twice", commands, idle.id)
	}
	s.want(nfsstatus.OK, 0, s.through(conn, busy.sequence(), putrootfh()))
}

// A waiter is notified of a released lock, even by a leader that does not know the callback slots'
// sequence numbers.
func TestNotifyLock(t *testing.T) {
	s := newLeaderServer(t)
	holder := s.session(newFakeConn(t), "holder")
	waiter := s.session(newFakeConn(t), "waiter")
	fh := holder.create("f", "content")
	open := func(c *client) nfsv4.Stateid4 {
		return openOf(c.ok(putfh(c.data()), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	}
	sh, sw := open(holder), open(waiter)
	conn := newFakeConn(t)
	for i := range conn.slots {
		conn.slots[i] = 3 // an earlier leader used them all
	}
	for range 2 {
		// Every round is under a new leader.
		s.f = NewLeader(s.p, s.v, 0)
		s.through(conn, waiter.sequence())
		s.through(conn, &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: waiter.session, BctsaDir: 3}})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { defer close(done); s.f.Run(ctx) }()
		held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, sh, "h"))[1])
		waiter.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 0, 10, sw, "w"))
		holder.ok(putfh(fh), locku(0, 100, held))
		held.Seqid = 0 // the latest
		holder.ok(&nfsv4.NfsArgop4_OP_FREE_STATEID{OpfreeStateid: nfsv4.FreeStateid4args{FsaStateid: held}})
		call := <-conn.calls
		notify := call.Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_NOTIFY_LOCK).OpcbnotifyLock
		if !bytes.Equal(notify.CnlaFh, fh) || string(notify.CnlaLockOwner.Owner) != "w" || notify.CnlaLockOwner.Clientid != waiter.id {
			t.Errorf("notified of %+v", notify)
		}
		cancel()
		<-done
	}
	if s.p.leader.Load() != nil {
		t.Error("Run left its callback behind")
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
	open := func(c *client) nfsv4.Stateid4 {
		return openOf(c.ok(putfh(c.data()), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	}
	held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, open(holder), "h"))[1])
	opened := open(waiter)
	const readers = 30
	for i := range readers {
		waiter.want(nfsstatus.ErrDenied, putfh(fh), lock(3, 0, 10, opened, fmt.Sprint(i)))
	}
	defer s.run()()
	holder.ok(putfh(fh), locku(0, 100, held))
	for i := range readers {
		select {
		case call := <-conn.calls:
			if got := call.Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_NOTIFY_LOCK).OpcbnotifyLock.CnlaLockOwner.Owner; string(got) != fmt.Sprint(i) {
				t.Errorf("told is %q after %d others", got, i)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%d of %d are told", i, readers)
		}
	}
}

// The next leader also notifies a waiter, and skips a waiter that does not claim the lock.
func TestOffersAfterLeaderChange(t *testing.T) {
	s := newLeaderServer(t)
	holder := s.session(newFakeConn(t), "holder")
	fh := holder.create("f", "content")
	open := func(c *client) nfsv4.Stateid4 {
		return openOf(c.ok(putfh(c.data()), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	}
	held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, open(holder), "h"))[1])
	var waiters []*client
	var conns []*fakeConn
	for _, name := range []string{"first", "second"} {
		c := s.session(newFakeConn(t), name)
		c.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 0, 10, open(c), name))
		waiters = append(waiters, c)
	}
	s.f = NewLeader(s.p, s.v, 0) // is replaced before it sends any notification
	holder.ok(putfh(fh), locku(0, 100, held))

	s.f = NewLeader(s.p, s.v, 0)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); s.f.Run(ctx) }()
	defer func() { cancel(); <-done }()
	for _, c := range waiters {
		conn := newFakeConn(t)
		conns = append(conns, conn)
		s.through(conn, &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: c.session, BctsaDir: 3}})
	}
	told := func(conn *fakeConn, name string) {
		t.Helper()
		call := <-conn.calls
		if got := call.Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_NOTIFY_LOCK).OpcbnotifyLock.CnlaLockOwner.Owner; string(got) != name {
			t.Errorf("told is %q, want %q", got, name)
		}
	}
	told(conns[0], "first")
	var passed [][]byte
	for now := int64(0); len(passed) == 0; now += int64(time.Second) {
		if now > 3*claimTimeout {
			t.Fatal("no waiter was skipped")
		}
		passed = s.f.Expired(now)
	}
	s.apply(commandEntry(passed[0]))
	told(conns[1], "second")
}

func TestCallbackErrors(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	c := s.session(conn, "a")
	w := &locks.Waiter{Client: locks.ClientID(c.id), Handle: "fh", Owner: "o"}
	if err := s.f.notifyLock(t.Context(), w); err != nil {
		t.Errorf("on an idle slot: %v", err)
	}
	conn.fail = errors.New("connection reset")
	if err := s.f.notifyLock(t.Context(), w); !errors.Is(err, conn.fail) {
		t.Errorf("on a broken connection: %v", err)
	}
	conn.fail = nil
	conn.slots[0]++ // the call did arrive
	if err := s.f.notifyLock(t.Context(), w); err != nil {
		t.Errorf("after a lost reply: %v", err)
	}
	if err := s.f.notifyLock(t.Context(), &locks.Waiter{Client: 1}); !errors.Is(err, errNoBackChannel) {
		t.Errorf("to an unknown client: %v", err)
	}
}

// TestRefusedSequenceKeepsSlot sends requests that exceed the session's limits, followed by others
// with the same sequence number, which must still be unused.
func TestRefusedSequenceKeepsSlot(t *testing.T) {
	h := newLeaderServer(t)
	conn := newFakeConn(t)
	c := h.session(conn, "a", func(a *nfsv4.CreateSession4args) { a.CsaForeChanAttrs.CaMaxresponsesizeCached = 10 })
	dir := c.data()
	h.f = NewLeader(h.p, h.v, 0) // has not seen the latest sequence numbers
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
		h.want(nfsstatus.OK, state.StatusCBPathDown|state.StatusCBPathDownSession, h.through(conn, append([]nfsv4.NfsArgop4{c.sequence()}, next...)...))
	}
}
