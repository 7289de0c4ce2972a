package nfs4

import (
	"context"
	"encoding/hex"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

func delegReturn(sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_DELEGRETURN{Opdelegreturn: nfsv4.Delegreturn4args{DelegStateid: sid}}
}

func link(name string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LINK{Oplink: nfsv4.Link4args{Newname: name}}
}

// delegationOf returns the stateid of a delegation, or false if an OPEN gave none.
func delegationOf(t *testing.T, r nfsv4.NfsResop4) (nfsv4.Stateid4, bool) {
	t.Helper()
	switch d := openOf(r).Delegation.(type) {
	case *nfsv4.OpenDelegation4_OPEN_DELEGATE_READ:
		if d.Read.Recall {
			t.Error("the delegation is granted with the recall flag set, want it clear")
		}
		return d.Read.Stateid, true
	case *nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE, *nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE_EXT:
		return nfsv4.Stateid4{}, false
	default:
		t.Fatalf("got a delegation of type %T, want a read delegation or none", d)
		return nfsv4.Stateid4{}, false
	}
}

// reader opens a file for reading, closes it, and keeps the delegation.
func (c *client) reader(t *testing.T, name string) nfsv4.Stateid4 {
	t.Helper()
	c.delegate = true
	defer func() { c.delegate = false }()

	res := c.ok(putfh(c.data()), open("reader", name, 1, 0, noCreate()), getfh())
	sid, given := delegationOf(t, res[1])
	if !given {
		t.Fatalf("OPEN of %s: got no delegation, want one", name)
	}

	c.ok(putfh(fhOf(res[2])), closeOp(openOf(res[1]).Stateid))
	return sid
}

func TestDelegationsAreGivenWhereTheyHelp(t *testing.T) {
	for _, tc := range []struct {
		name   string
		worth  bool
		flags  uint32
		access uint32
		want   bool
	}{
		{"opened again", true, 0, 1, true},
		{"asked for", true, 0, 1 | wantRead, true},
		{"opened once", false, 0, 1, false},
		{"not wanted", true, 0, 1 | wantNoDeleg, false},
		{"for writing", true, 0, 3, false},
		{"for writing, asked for", true, 0, 2 | wantWrite, false},
		{"for writing, and asked for the other kind", true, 0, 3 | wantRead, false},
		{"no way to call back", true, state.StatusCBPathDown, 1, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newServer(t)
			c := s.newClient("a")
			c.create("f", "content")
			s.delegate = tc.worth
			s.flags = tc.flags

			res := c.ok(putfh(c.data()), open("o", "f", tc.access, 0, noCreate()))
			if _, given := delegationOf(t, res[1]); given != tc.want {
				t.Errorf("given: %v, want %v", given, tc.want)
			}
		})
	}
}

// Any request that changes a file or allows changes must wait for other clients' delegations. The
// holder's own requests and read-only requests do not wait.
func TestWhatRecallsADelegation(t *testing.T) {
	anyone := nfsv4.Stateid4{}
	for name, ops := range map[string]func(dir, fh []byte) []nfsv4.NfsArgop4{
		"open for writing": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 2, 0, noCreate())}
		},
		"open and truncate": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 1, 0, unchecked(sizeAttr(0)))}
		},
		"open and deny reading": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 1, 1, noCreate())}
		},
		"write": func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), write(anyone, 0, "x")} },
		"truncate": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(fh), setattr(anyone, sizeAttr(1))}
		},
		"chmod": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(fh), setattr(anyone, modeAttr(0o600))}
		},
		"remove": func(dir, _ []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(dir), remove("f")} },
		"rename": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), savefh(), rename("f", "g")}
		},
		"replace": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), savefh(), rename("other", "f")}
		},
		"link": func(dir, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(fh), savefh(), putfh(dir), link("g")}
		},
		"allocate": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{
				putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{Opallocate: nfsv4.Allocate4args{AaLength: 100}},
			}
		},
		"punch": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{
				putfh(fh), &nfsv4.NfsArgop4_OP_DEALLOCATE{Opdeallocate: nfsv4.Deallocate4args{DaLength: 1}},
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newServer(t)
			a, b := s.newClient("a"), s.newClient("b")
			fh := a.create("f", "content")
			dir := a.data()
			a.create("other", "")
			sid := a.reader(t, "f")
			b.ok(putfh(fh), read(anyone, 0, 10), getattr(attrSize))

			before := attrsOf(b.ok(putfh(fh), getattr(attrChange))[1])
			b.want(nfsstatus.ErrDelay, ops(dir, fh)...)
			if after := attrsOf(b.ok(putfh(fh), getattr(attrChange))[1]); uintAttr(t, after) != uintAttr(t, before) {
				t.Errorf("change attribute after the delayed request: got %x, want %x", after.AttrVals, before.AttrVals)
			}

			a.ok(putfh(fh), delegReturn(sid))
			b.ok(ops(dir, fh)...)
		})

		t.Run(name+" by the holder", func(t *testing.T) {
			s := newServer(t)
			a := s.newClient("a")
			fh := a.create("f", "content")
			dir := a.data()
			a.create("other", "")
			a.reader(t, "f")
			a.ok(ops(dir, fh)...)
		})
	}
}

// Changing extended attributes also recalls a delegation.
func TestXattrsRecallADelegation(t *testing.T) {
	s := newServer(t)
	a, b := s.newClient("a"), s.newClient("b")
	fh := a.create("f", "content")

	for _, call := range []xattrCall{{op: opnumSetXattr, name: "n", value: "v"}, {op: opnumRemoveXattr, name: "n"}} {
		sid := a.reader(t, "f")
		if st, _ := call.do(b, fh); st != nfsstatus.ErrDelay {
			t.Errorf("operation %d during the delegation: got %v, want NFS4ERR_DELAY", call.op, st)
		}

		a.ok(putfh(fh), delegReturn(sid))
		if st, _ := call.do(b, fh); st != nfsstatus.OK {
			t.Errorf("operation %d after the return: got %v, want NFS4_OK", call.op, st)
		}
		s.now += 2 * state.DefaultLimits.RecallBackoff
	}
}

// A client whose delegation is recalled reports its local opens and then returns the delegation.
func TestReturnOfADelegation(t *testing.T) {
	s := newServer(t)
	a, b := s.newClient("a"), s.newClient("b")
	fh := a.create("f", "content")
	dir := a.data()
	sid := a.reader(t, "f")

	a.ok(putfh(fh), read(sid, 0, 10))
	a.want(nfsstatus.ErrOpenMode, putfh(fh), write(sid, 0, "x"))
	b.want(nfsstatus.ErrDelay, putfh(dir), open("o", "f", 3, 0, noCreate()))

	claim := open("o", "", 1, 0, noCreate()).(*nfsv4.NfsArgop4_OP_OPEN)
	claim.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_DELEG_CUR_FH{OcDelegateStateid: sid}
	a.ok(putfh(fh), claim)
	claim.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_DELEGATE_CUR{
		DelegateCurInfo: nfsv4.OpenClaimDelegateCur4{DelegateStateid: sid, File: "f"},
	}
	a.ok(putfh(dir), claim)
	b.want(nfsstatus.ErrBadStateID, putfh(dir), claim)

	b.want(nfsstatus.ErrBadStateID, putfh(fh), delegReturn(sid))
	a.ok(putfh(fh), delegReturn(sid))
	a.want(nfsstatus.ErrBadStateID, putfh(fh), delegReturn(sid))
	a.want(nfsstatus.ErrBadStateID, putfh(dir), claim)
	b.ok(putfh(dir), open("o", "f", 3, 0, noCreate()))
}

// A holder that lacks the flavor which its export has come to demand cannot report its opens, and
// would go on using the delegation.
func TestUnprotectedClaimEndsARecalledDelegation(t *testing.T) {
	s := newServer(t)
	a, b := s.newClient("a"), s.newClient("b")
	fh := a.create("f", "content")
	sid := a.reader(t, "f")
	claim := open("o", "", 1, 0, noCreate()).(*nfsv4.NfsArgop4_OP_OPEN)
	claim.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_DELEG_CUR_FH{OcDelegateStateid: sid}

	s.demand(exportfs.FlavorKrb5)
	a.want(nfsstatus.ErrWrongSec, putfh(fh), claim)

	for _, command := range recallCommands(s.program.table.Delegations.Held(0 /* all clients */)) {
		s.apply(commandEntry(command))
	}
	b.want(nfsstatus.ErrWrongSec, putfh(fh), claim)
	a.want(nfsstatus.ErrDelegRevoked, putfh(fh), claim)

	res := a.ok(testStateidOp(sid))
	if got := nfsstatus.Status(statusCodesOf(res[0])[0]); got != nfsstatus.ErrDelegRevoked {
		t.Errorf("TEST_STATEID: got %v, want NFS4ERR_DELEG_REVOKED", got)
	}
}

// A file removed by the delegation's holder exists until the delegation is returned, because
// applications may have it open.
func TestRemovedFileLivesUntilReturn(t *testing.T) {
	s := newServer(t)
	a := s.newClient("a")
	fh := a.create("f", "content")
	dir := a.data()
	sid := a.reader(t, "f")

	a.ok(putfh(dir), remove("f"))
	a.ok(putfh(fh), read(sid, 0, 10))

	a.ok(putfh(fh), delegReturn(sid))
	a.want(nfsstatus.ErrStale, putfh(fh))
}

// If the holder is a courtesy client, the file is deleted when another client tries to change it.
func TestRemovedFileOfASilentClient(t *testing.T) {
	s := newServer(t)
	a, b := s.newClient("a"), s.newClient("b")
	fh := a.create("f", "content")
	dir := a.data()
	a.reader(t, "f")
	a.ok(putfh(dir), remove("f"))
	s.apply(commandEntry(clientCommand(commandLapse, locks.ClientID(a.id))))

	for range 2 {
		b.want(nfsstatus.ErrStale, putfh(fh), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))
	}
	b.want(nfsstatus.ErrStale, putfh(fh))
}

// run lets the Leader send callbacks until stop is called.
func (s *leaderServer) run() (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		s.leader.Run(ctx)
	}()

	return func() {
		cancel()
		<-done
	}
}

// bind binds a connection to the client's back channel.
func (s *leaderServer) bind(conn BackChannel, c *client) {
	s.t.Helper()
	s.through(conn, bindConnOp(c.session, bindForeOrBoth))
}

// The client receives the recall, and receives it again from the next leader on a newly bound
// connection.
func TestRecallOutlivesTheLeader(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	c := s.session(conn, "a")
	fh := c.create("f", "content")
	sid := c.reader(t, "f")

	recalled := func(conn *fakeConn) {
		t.Helper()
		op := (<-conn.calls).Argarray[1].(*nfsv4.NfsCbArgop4_OP_CB_RECALL).Opcbrecall
		if op.Stateid != sid || string(op.Fh) != string(fh) {
			t.Errorf("recall of %v %x, want %v %x", op.Stateid, op.Fh, sid, fh)
		}
	}

	stop := s.run()
	b := s.newClient("b")
	b.want(nfsstatus.ErrDelay, putfh(b.data()), remove("f"))
	recalled(conn)
	stop()

	s.leader = NewLeader(s.program, s.volume, 0)
	defer s.run()()
	next := newFakeConn(t)
	next.slots[0] = conn.slots[0]
	s.bind(next, c)
	recalled(next)

	c.ok(putfh(fh), delegReturn(sid))
	b.ok(putfh(b.data()), remove("f"))
}

// A client that does not return a delegation within a lease loses it and is notified.
func TestUnreturnedDelegationIsRevoked(t *testing.T) {
	server := newLeaderServer(t)
	conn := newFakeConn(t)
	holder := server.session(conn, "a")
	other := server.session(newFakeConn(t), "b")
	fh := holder.create("f", "content")
	sid := holder.reader(t, "f")

	server.leader = NewLeader(server.program, server.volume, 0) // has not seen the latest sequence numbers
	for _, c := range []*client{holder, other} {
		server.bind(conn, c)
	}

	// renew renews both leases. Only the holder is expected to get the flags.
	renew := func(flags uint32) {
		t.Helper()
		for _, c := range []*client{holder, other} {
			server.want(nfsstatus.OK, flags, server.through(conn, c.sequence(), putrootfh()))
			flags = 0
		}
	}
	pass := func(seconds int64) (commands int) {
		t.Helper()
		for range seconds / 5 {
			server.mono += 5e9
			for _, command := range server.leader.DueCommands(server.mono) {
				server.apply(commandEntry(command))
				commands++
			}
		}
		return commands
	}

	server.mono = 1
	renew(0)
	other.want(nfsstatus.ErrDelay, putfh(other.data()), remove("f"))
	if commands := pass(85); commands != 0 {
		t.Errorf("within a lease: got %d commands, want 0", commands)
	}

	renew(0)
	if commands := pass(15); commands != 1 {
		t.Errorf("after a lease: got %d commands, want 1 for the overdue delegation", commands)
	}

	renew(0)
	other.ok(putfh(other.data()), remove("f"))
	renew(locks.StatusRevoked)
	holder.want(nfsstatus.ErrStale, putfh(fh))

	res := holder.ok(testStateidOp(sid))
	if got := nfsstatus.Status(statusCodesOf(res[0])[0]); got != nfsstatus.ErrDelegRevoked {
		t.Errorf("TEST_STATEID: got %v, want NFS4ERR_DELEG_REVOKED", got)
	}

	for range 3 { // a client that does not acknowledge the revocation
		pass(50)
		renew(locks.StatusRevoked)
	}
	if commands := pass(60); commands != 1 {
		t.Errorf("got %d commands, want 1 that forgets the revoked delegation", commands)
	}
	renew(0)
}

// Conflicting delegations are recalled before the request is proposed, and the request waits until
// they are returned.
func TestConflict(t *testing.T) {
	server := newLeaderServer(t)
	conn := newFakeConn(t)
	holder := server.session(conn, "a")
	other := server.session(newFakeConn(t), "b")
	fh := holder.create("f", "content")
	dir := holder.data()

	conflict := func(c *client, ops ...nfsv4.NfsArgop4) *Conflict {
		t.Helper()
		req := server.request(append([]nfsv4.NfsArgop4{c.peekSequence()}, ops...)...)
		return server.leader.Conflict(req, summarize(req), server.program)
	}

	if conflict(other, putfh(dir), remove("f")) != nil {
		t.Error("without a delegation: got a conflict, want none")
	}

	sid := holder.reader(t, "f")
	for name, ops := range map[string][]nfsv4.NfsArgop4{
		"open for reading": {putfh(dir), open("o", "f", 1, 0, noCreate())},
		"another file":     {putfh(dir), remove("g")},
	} {
		if conflict(other, ops...) != nil {
			t.Errorf("%s: got a conflict, want none", name)
		}
	}

	if conflict(holder, putfh(dir), remove("f")) != nil {
		t.Error("the holder's own request: got a conflict, want none")
	}

	for name, ops := range map[string][]nfsv4.NfsArgop4{
		"open for writing": {putfh(dir), open("o", "f", 2, 0, noCreate())},
		"setattr":          {putfh(fh), setattr(nfsv4.Stateid4{}, sizeAttr(1))},
		"rename":           {putfh(dir), savefh(), rename("f", "g")},
		"replace":          {putfh(dir), savefh(), rename("g", "f")},
		"link":             {putfh(fh), savefh(), putfh(dir), link("g")},
		"remove":           {putfh(dir), remove("f")},
	} {
		if c := conflict(other, ops...); c == nil || c.Recall == nil {
			t.Errorf("%s: got %+v, want a conflict with a recall", name, c)
		}
	}

	defer server.run()()
	pending := conflict(other, putfh(dir), remove("f"))
	server.apply(commandEntry(pending.Recall))
	<-conn.calls
	if again := conflict(other, putfh(dir), remove("f")); again == nil || again.Recall != nil {
		t.Errorf("during the recall: got %+v, want a conflict without another recall", again)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		pending.Wait(t.Context())
	}()
	holder.ok(putfh(fh), delegReturn(sid))
	<-done
	other.ok(putfh(dir), remove("f"))
}

// A file that is opened a second time with the same access, by name or by handle, qualifies for a
// delegation.
func TestShouldDelegate(t *testing.T) {
	server := newLeaderServer(t)
	conn := newFakeConn(t)
	client := server.session(conn, "a")
	fh := client.create("f", "content")
	dir := client.data()

	byHandle := open("o", "", 1, 0, noCreate()).(*nfsv4.NfsArgop4_OP_OPEN)
	byHandle.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_FH{}
	worth := func(ops ...nfsv4.NfsArgop4) bool {
		t.Helper()
		req := server.request(append([]nfsv4.NfsArgop4{client.peekSequence()}, ops...)...)
		server.program.Mutates(req)
		return server.leader.ShouldDelegate(summarize(req), server.mono)
	}
	name := []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 1, 0, noCreate())}
	handle := []nfsv4.NfsArgop4{putfh(fh), byHandle}

	if worth(name...) || worth(handle...) {
		t.Error("ShouldDelegate for the first open: got true, want false")
	}
	if !worth(putfh(dir), open("o", "f", 1|wantRead, 0, noCreate())) {
		t.Error("a client that asks for a delegation gets none")
	}

	client.ok(name...)
	if !worth(name...) || !worth(handle...) {
		t.Error("ShouldDelegate for the second open: got false, want true")
	}

	writes := []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 3, 0, noCreate())}
	client.ok(writes...)
	if worth(writes...) {
		t.Error("ShouldDelegate for an open for writing: got true, want false")
	}

	server.program.cfg.Delegates = func(uint32) bool { return false }
	if worth(name...) {
		t.Error("a volume without delegations grants one")
	}
	server.program.cfg.Delegates = nil

	if worth(putfh(dir), open("o", "new", 3, 0, noCreate())) || worth(putfh(dir), remove("f")) {
		t.Error("ShouldDelegate for a first open for writing, or for REMOVE: got true, want false")
	}

	for range 2 {
		server.mono += 2 * openHistoryTTL
		want := server.mono == 2*openHistoryTTL
		if got := worth(name...); got != want {
			t.Errorf("ShouldDelegate after %d s: got %v, want %v", server.mono/1e9, got, want)
		}
	}
}

var _ volume.Guard = (*Program)(nil)

func TestLeaseTime(t *testing.T) {
	for owner, want := range map[string]uint64{"Linux NFSv4.2 web1": 20, "another": 85} {
		res := newServer(t).newClient(owner).ok(putrootfh(), getattr(attrLeaseTime))
		if got := uintAttr(t, attrsOf(res[1])); got != want {
			t.Errorf("%s is told of %d s, want %d", owner, got, want)
		}
	}
}

// The open_arguments attribute, five one-word bitmaps, matches the arguments that OPEN accepts.
func TestOpenArguments(t *testing.T) {
	const want = "000000010000000e000000010000000f00000001002000380000000100000037000000010000000f"
	f := attrsOf(newServer(t).newClient("a").ok(putrootfh(), getattr(attrOpenArguments))[1])
	if got := hex.EncodeToString(f.AttrVals); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Release 1.0 stores the time of the entry in a lock offer, whatever the compound has done before.
func TestDelegationDoesNotAffectOfferTime(t *testing.T) {
	offersWith := func(delegated string) []locks.Waiter {
		s := newLeaderServer(t)
		holder := s.session(newFakeConn(t), "holder")
		waiter := s.session(newFakeConn(t), "waiter")
		for _, name := range []string{"first", "second", "unrelated"} {
			holder.create(name, "content")
		}
		holder.reader(t, delegated)

		fh := holder.create("locked", "content")
		res := holder.ok(putfh(fh), lock(nfsv4.WRITE_LT, 0, 10, holder.openForWriting("locked"), "l"))
		waiter.want(nfsstatus.ErrDenied, putfh(fh), lock(nfsv4.WRITEW_LT, 0, 10, waiter.openForWriting("locked"), "l"))

		unlock := locku(0, 10, lockOf(res[len(res)-1]))
		holder.ok(putfh(holder.data()), remove("first"), remove("second"), putfh(fh), unlock)
		return s.program.table.Queue.Offers()
	}

	got := offersWith("second")
	want := offersWith("unrelated")
	if len(got) != 1 || !slices.Equal(got, want) {
		t.Errorf("got the offers %+v, want exactly one, as in %+v", got, want)
	}
}

func TestBulkChangeSparesReadOnlyExports(t *testing.T) {
	for _, readOnly := range []bool{false, true} {
		h := newLinuxHolder(t)
		h.program.cfg.Unwritable = func(uint32) bool { return readOnly }
		writer := h.newClient("writer")
		for i := range bulkFiles {
			writer.create(fmt.Sprint(i), "content")
		}
		h.now += int64(2 * time.Hour)
		writer.create("new", "content") // The volume learns of the time.

		var conflict *Conflict
		for i := range bulkFiles {
			dir := writer.data()
			req := h.request(writer.peekSequence(), putfh(dir), remove(fmt.Sprint(i)))
			conflict = h.leader.Conflict(req, summarize(req), h.program)
		}
		if spared := conflict == nil; spared != readOnly {
			t.Errorf("the holder's export is read-only: %v; it is spared: %v, want the same", readOnly, spared)
		}
	}
}
