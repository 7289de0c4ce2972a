package nfs4

import (
	"encoding/hex"
	"errors"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// writer opens a file for writing, closes it, and keeps the delegation.
func (c *client) writer(t *testing.T, name string) nfsv4.Stateid4 {
	t.Helper()
	c.delegate = true
	defer func() { c.delegate = false }()
	res := c.ok(putfh(c.data()), open("writer", name, 3, 0, noCreate()), getfh())
	sid, given := delegationOf(t, res[1])
	if !given {
		t.Fatal("no delegation is given")
	}
	c.ok(putfh(fhOf(res[2])), closeOp(openOf(res[1]).Stateid))
	return sid
}

// unanswered simulates a leader whose callbacks all time out.
func unanswered(req *volume.Request) { req.PendingCallbacks.Done = true }

func lockt() nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LOCKT{Oplockt: nfsv4.Lockt4args{Locktype: 1, Length: 1}}
}

// Reading a file's content must wait for another client's write delegation, whether or not the
// request goes through the log.
func TestReadsWaitForWriteDelegation(t *testing.T) {
	anyone := nfsv4.Stateid4{}
	for name, ops := range map[string]func(dir, fh []byte) []nfsv4.NfsArgop4{
		"open for reading": func(dir, _ []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(dir), open("o", "f", 1, 0, noCreate())}
		},
		"read":      func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), read(anyone, 0, 10)} },
		"read on":   func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), read(anyone, 100, 10)} },
		"seek":      func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), &nfsv4.NfsArgop4_OP_SEEK{}} },
		"test lock": func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), lockt()} },
		"size":      func(_, fh []byte) []nfsv4.NfsArgop4 { return []nfsv4.NfsArgop4{putfh(fh), getattr(attrSize)} },
		"verify": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(fh), &nfsv4.NfsArgop4_OP_VERIFY{Opverify: nfsv4.Verify4args{ObjAttributes: sizeAttr(7)}}}
		},
		"change": func(_, fh []byte) []nfsv4.NfsArgop4 {
			return []nfsv4.NfsArgop4{putfh(fh), setattr(anyone, modeAttr(0o600))}
		},
	} {
		for _, logged := range []bool{false, true} {
			t.Run(name+map[bool]string{true: ", logged"}[logged], func(t *testing.T) {
				s := newServer(t)
				s.runCallbacks, s.logged = unanswered, logged
				a, b := s.newClient("a"), s.newClient("b")
				fh, dir := a.create("f", "content"), a.data()
				sid := a.writer(t, "f")
				a.ok(ops(dir, fh)...)
				b.want(errDelay, ops(dir, fh)...)
				b.ok(putfh(fh), getattr(attrType, attrFileID, attrMode))
				a.ok(putfh(fh), write(sid, 0, "changed"))
				a.ok(putfh(fh), delegReturn(sid))
				b.ok(ops(dir, fh)...)
			})
		}
	}
}

// A directory can still be listed.
func TestListingWithWriteDelegation(t *testing.T) {
	s := newServer(t)
	s.runCallbacks = unanswered
	a, b := s.newClient("a"), s.newClient("b")
	a.create("f", "content")
	a.create("g", "other")
	a.writer(t, "f")
	entries := entriesOf(b.ok(putfh(b.data()), readdirOp(0, 4000, 4000, attrSize, attrRdattrError))[1])
	if len(entries) != 2 {
		t.Fatalf("%d entries", len(entries))
	}
	for _, e := range entries {
		if known := e.Attrs.Attrmask[0]&(1<<attrSize) != 0; known != (e.Name == "g") {
			t.Errorf("the size of %s is told: %v", e.Name, known)
		}
	}
	b.want(errDelay, putfh(b.data()), readdirOp(0, 4000, 4000, attrSize))
}

// callbackRunner returns a function that runs and applies inquiries as a node does.
func callbackRunner(s *leaderServer) func(*volume.Request) {
	return func(req *volume.Request) {
		q := s.f.Inquire(req, summarize(req))
		q.QueryAll(s.t.Context())
		if command := q.Command(); command != nil {
			s.apply(commandEntry(command))
		}
	}
}

// Other clients see the size that the holder reports, and that the file has changed. The server
// itself accounts for data that the holder has already sent. A holder that does not answer has its
// delegation recalled.
func TestSizeFromTheWriter(t *testing.T) { synctest.Test(t, testSizeFromTheWriter) }

func testSizeFromTheWriter(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	a, b := s.session(conn, "a"), s.session(newFakeConn(t), "b")
	s.runCallbacks = callbackRunner(s)
	fh := a.create("f", "content")
	sid := a.writer(t, "f")
	attrs := func(c *client) (change, size, modified uint64) {
		t.Helper()
		d := xdr.NewDecoder(attrsOf(c.ok(putfh(fh), getattr(attrChange, attrSize, attrTimeModify))[1]).AttrVals)
		return d.Uint64(), d.Uint64(), d.Uint64()
	}
	change, size, modified := attrs(a)
	conn.attrs = [2]uint64{change, 99}
	if c, n, m := attrs(b); c != change || n != size || m != modified || conn.probeState != 1 {
		t.Errorf("of a file that has not changed b learns %d %d %d, not %d %d %d", c, n, m, change, size, modified)
	}
	conn.attrs = [2]uint64{change + 1, 99}
	c1, n, m := attrs(b)
	if c1 == change || n != 99 || m <= modified {
		t.Errorf("of a file that has changed b learns %d %d %d, after %d %d %d", c1, n, m, change, size, modified)
	}
	if c2, _, _ := attrs(b); c2 == c1 {
		t.Error("the change attribute is unchanged although the file may have changed")
	}
	a.ok(putfh(fh), write(sid, 0, "content and more"))
	conn.attrs = [2]uint64{change, 16}
	if _, n, _ := attrs(b); n != 16 {
		t.Errorf("b learns of %d bytes, not of 16", n)
	}
	conn.fail = errors.New("connection reset")
	b.ok(putfh(fh), getattr(attrSize))
	if r := s.f.Recalls(); len(r) != 1 || r[0].Client != locks.ClientID(a.id) {
		t.Errorf("recalls: %v", r)
	}
	a.ok(putfh(fh), delegReturn(sid))
	if _, n, _ := attrs(b); n != 16 {
		t.Errorf("b learns of %d bytes after the return, not of 16", n)
	}
}

// A holder without a connection, as after a leader change, does not block clients that ask for the
// size. The leader waits for it only once.
func TestUnreachableWriter(t *testing.T) { synctest.Test(t, testUnreachableWriter) }

func testUnreachableWriter(t *testing.T) {
	s := newLeaderServer(t)
	a, b := s.session(newFakeConn(t), "a"), s.session(newFakeConn(t), "b")
	fh := a.create("f", "content")
	a.writer(t, "f")
	s.f = NewLeader(s.p, s.v, 0)
	s.runCallbacks = callbackRunner(s)
	for range 2 {
		b.ok(putfh(fh), getattr(attrSize))
		if !s.f.isUnreachable(locks.ClientID(a.id)) {
			t.Error("it is not known to be absent")
		}
	}
	conn := newFakeConn(t)
	conn.attrs[1] = 99
	s.bind(conn, a)
	if got := uintAttr(t, attrsOf(b.ok(putfh(fh), getattr(attrSize))[1])); got != 99 {
		t.Errorf("when it is back its file has %d bytes, not 99", got)
	}
}

// A holder that has stopped writing must return its delegation, before a failover makes other
// clients wait for it.
func TestIdleWriter(t *testing.T) {
	s := newLeaderServer(t)
	a := s.session(newFakeConn(t), "a")
	fh := a.create("f", "content")
	sid := a.writer(t, "f")
	half := int64(DefaultLease) / 2
	for now := int64(1); now < 3*half; now += half - 1 {
		s.bind(newFakeConn(t), a)
		if got := s.f.Expired(now); len(got) != 0 {
			t.Fatalf("after %d s: commands %x", now/1e9, got)
		}
		a.ok(putfh(fh), write(sid, 0, "more"))
	}
	s.f.Expired(3 * half)
	for _, command := range s.f.Expired(4*half + 1) {
		s.apply(commandEntry(command))
	}
	if r := s.f.Recalls(); len(r) != 1 {
		t.Errorf("recalls: %v", r)
	}
}

// The open_arguments attribute, five one-word bitmaps, matches the arguments that OPEN accepts.
func TestOpenArguments(t *testing.T) {
	const want = "000000010000000e000000010000000f00000001000000380000000100000037000000010000000f"
	f := attrsOf(newServer(t).newClient("a").ok(putrootfh(), getattr(attrOpenArguments))[1])
	if got := hex.EncodeToString(f.AttrVals); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A client learns that a write was refused only after it has returned its delegation, so that it
// fetches the file's size. A client that waits for the reply first gets it a few seconds later.
func TestRefusedWriteOfAWriter(t *testing.T) {
	for name, returns := range map[string]bool{"returned": true, "kept": false} {
		t.Run(name, func(t *testing.T) {
			s := newServer(t)
			a := s.newClient("a")
			fh := a.create("f", "content")
			sid := a.writer(t, "f")
			s.full = true
			a.ok(putfh(fh), write(sid, 0, "changed"))
			a.want(errDelay, putfh(fh), write(sid, 7, "more"))
			s.open()
			if recalls := s.p.table.Delegations.Recalls(); len(recalls) != 1 {
				t.Fatalf("recalled: %+v", recalls)
			}
			a.want(errDelay, putfh(fh), write(sid, 7, "more"))
			if returns {
				a.ok(putfh(fh), delegReturn(sid))
				sid = nfsv4.Stateid4{}
			} else {
				s.now += 8e9 // and a second for each request
			}
			a.want(volume.ErrNoSpace, putfh(fh), write(sid, 7, "more"))
		})
	}
}

// A client that is removed from an export is not queried about its files, and must return its
// delegations.
func TestWriterWithoutRights(t *testing.T) {
	s := newLeaderServer(t)
	a := s.session(newFakeConn(t), "a")
	ino, _ := volume.HandleInode(a.create("f", "content"))
	a.writer(t, "f")
	for recalls, rules := range [][]volume.Rule{s.rules, nil} {
		s.p.cfg.Rules = func(netip.AddrPort) []volume.Rule { return rules }
		asked := s.f.Inquire(&volume.Request{PendingCallbacks: volume.PendingCallbacks{Ask: []volume.Ino{ino}}}, new(Summary)).Holders
		for _, command := range s.f.Expired(1) {
			s.apply(commandEntry(command))
		}
		if r := s.f.Recalls(); len(r) != recalls || len(asked) != 1-recalls {
			t.Errorf("with the rules %v: recalled are %v, asked %v", rules, r, asked)
		}
	}
}
