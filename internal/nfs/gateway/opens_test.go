package gateway

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// settle runs the leader's work on unlogged opens until nothing is due.
func (h *harness) settle() {
	h.g.Settle()
	for h.applyAll() > 0 {
		h.g.Settle()
	}
}

// pass lets time go by.
func (h *harness) pass(d time.Duration) {
	h.settle()
	h.clock.now += int64(d)
	h.settle()
}

// failOver replaces the leader, as a crash does.
func (h *harness) failOver() {
	h.raft.entries = nil
	h.g.Follow()
	h.raft.term++
	h.g.Lead(h.raft.term, h.g.NewLeader())
	h.settle()
}

// submit takes a record through the gateway as package volumeserver does. It returns the reply, or
// nil if the request has been proposed.
func (h *harness) submit(record []byte) []byte {
	h.t.Helper()
	req := new(Request)
	_, err := h.g.Decode(h.conn, record, req)
	h.must(err)

	for {
		var e xdr.Encoder
		if req.Mutates && !req.Bypass {
			err = h.g.Propose(h.conn, req, record, nil)
		} else {
			err = h.g.Read(h.conn, req, &e)
		}

		if errors.Is(err, AwaitOpens) {
			h.applyAll()
		} else if !errors.Is(err, ErrNeedsLog) {
			h.must(err)
			return e.Bytes()
		}
	}
}

// serve returns the reply to a compound.
func (h *harness) serve(record []byte) *nfsv4.Compound4res {
	h.t.Helper()
	reply := h.submit(record)
	if reply == nil {
		h.applyAll()
		reply = h.lastReply()
	}

	_, results, err := rpc.ParseReply(reply)
	h.must(err)
	var res nfsv4.Compound4res
	_, err = res.ReadFrom(bytes.NewReader(results))
	h.must(err)
	return &res
}

// opened is an open file.
type opened struct {
	s   *session4
	fh  nfsv4.NfsArgop4
	sid nfsv4.Stateid4
}

// want sends the session's next compound, and checks its status.
func (s *session4) want(status nfsv4.Nfsstat4, ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	s.t.Helper()
	res := s.serve(s.next(ops...))
	if res.Status != status {
		s.t.Fatalf("%T: status %d, want %d", ops[len(ops)-1], res.Status, status)
	}
	return res
}

func open4(name string, access, deny uint32, how nfsv4.Openflag4) *nfsv4.NfsArgop4_OP_OPEN {
	if how == nil {
		how = &nfsv4.Openflag4_default{Opentype: nfsv4.OPEN4_NOCREATE}
	}
	return &nfsv4.NfsArgop4_OP_OPEN{Opopen: nfsv4.Open4args{
		ShareAccess: access, ShareDeny: deny, Owner: nfsv4.OpenOwner4{Owner: []byte("user")},
		Openhow: how, Claim: &nfsv4.OpenClaim4_CLAIM_NULL{File: name},
	}}
}

var unchecked = &nfsv4.Openflag4_OPEN4_CREATE{How: &nfsv4.Createhow4_UNCHECKED4{}}

// openedBy returns the open in the results of SEQUENCE, PUTFH, OPEN and GETFH.
func (s *session4) openedBy(res *nfsv4.Compound4res) *opened {
	return &opened{
		s:   s,
		sid: res.Resarray[2].(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4.Stateid,
		fh: &nfsv4.NfsArgop4_OP_PUTFH{Opputfh: nfsv4.Putfh4args{
			Object: res.Resarray[3].(*nfsv4.NfsResop4_OP_GETFH).Opgetfh.(*nfsv4.Getfh4res_NFS4_OK).Resok4.Object,
		}},
	}
}

func (s *session4) openWith(op nfsv4.NfsArgop4) *opened {
	s.t.Helper()
	return s.openedBy(s.want(nfsv4.NFS4_OK, s.putfh(), op, &nfsv4.NfsArgop4_OP_GETFH{}))
}

func (s *session4) open(name string, access uint32) *opened {
	s.t.Helper()
	return s.openWith(open4(name, access, 0, nil))
}

func (s *session4) create(name string) {
	s.t.Helper()
	s.openWith(open4(name, shareBoth, 0, unchecked)).close(nfsv4.NFS4_OK)
}

func remove4(name string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_REMOVE{Opremove: nfsv4.Remove4args{Target: name}}
}

func (s *session4) remove(name string) {
	s.t.Helper()
	s.want(nfsv4.NFS4_OK, s.putfh(), remove4(name))
}

// read reads with the seqid 0, as Linux does.
func (o *opened) read(status nfsv4.Nfsstat4) {
	o.s.t.Helper()
	args := nfsv4.Read4args{Stateid: nfsv4.Stateid4{Other: o.sid.Other}, Count: 10}
	o.s.want(status, o.fh, &nfsv4.NfsArgop4_OP_READ{Opread: args})
}

func (o *opened) write(status nfsv4.Nfsstat4) {
	o.s.t.Helper()
	o.s.want(status, o.fh, &nfsv4.NfsArgop4_OP_WRITE{Opwrite: nfsv4.Write4args{Stateid: o.sid, Data: []byte("data")}})
}

func (o *opened) lock(status nfsv4.Nfsstat4) {
	o.s.t.Helper()
	owner := nfsv4.OpenToLockOwner4{OpenStateid: o.sid, LockOwner: nfsv4.LockOwner4{Owner: []byte("locker")}}
	args := nfsv4.Lock4args{Locktype: nfsv4.WRITE_LT, Length: 1, Locker: &nfsv4.Locker4_TRUE{OpenOwner: owner}}
	o.s.want(status, o.fh, &nfsv4.NfsArgop4_OP_LOCK{Oplock: args})
}

func (o *opened) close(status nfsv4.Nfsstat4) {
	o.s.t.Helper()
	o.s.want(status, o.fh, &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{OpenStateid: o.sid}})
}

func (o *opened) test(want nfsv4.Nfsstat4) {
	o.s.t.Helper()
	args := nfsv4.TestStateid4args{TsStateids: []nfsv4.Stateid4{o.sid}}
	res := o.s.want(nfsv4.NFS4_OK, &nfsv4.NfsArgop4_OP_TEST_STATEID{OptestStateid: args})

	tested := res.Resarray[1].(*nfsv4.NfsResop4_OP_TEST_STATEID).OptestStateid.(*nfsv4.TestStateid4res_NFS4_OK)
	if got := tested.TsrResok4.TsrStatusCodes[0]; got != want {
		o.s.t.Fatalf("TEST_STATEID: status %d, want %d", got, want)
	}
}

// entries checks the number of log entries that fn causes.
func (h *harness) entries(want uint64, fn func()) {
	h.t.Helper()
	before := h.index
	fn()
	h.settle()

	if h.index-before != want {
		h.t.Fatalf("%d log entries, want %d", h.index-before, want)
	}
}

// loggedOpens checks the number of opens in the replicated state, once all have had time to get
// there.
func (h *harness) loggedOpens(want int) {
	h.t.Helper()
	h.pass(time.Second)

	got := 0
	for _, c := range h.g.cfg.NFS4.Clients(h.volume) {
		got += c.Opens
	}
	if got != want {
		h.t.Fatalf("%d logged opens, want %d", got, want)
	}
}

func TestUnloggedOpens(t *testing.T) {
	const (
		ok, stale, bad = nfsv4.NFS4_OK, nfsv4.NFS4ERR_STALE, nfsv4.NFS4ERR_BAD_STATEID
		read, both     = 1, 3
	)
	// Each test has the clients a and b, and the file f.
	for name, test := range map[string]func(h *harness, a, b *session4){
		"reading costs no entry": func(h *harness, a, _ *session4) {
			h.entries(0, func() {
				a.want(nfsv4.NFS4ERR_NOENT, a.putfh(), open4("missing", read, 0, nil))
				o := a.open("f", read)
				o.read(ok)
				o.test(ok)
				o.close(ok)
				o.read(bad)
				o.test(bad)
				o.close(bad)
			})
			h.loggedOpens(0)
		},
		"appending costs only the write": func(h *harness, a, _ *session4) {
			h.entries(1, func() {
				o := a.openWith(open4("f", both, 0, unchecked))
				o.write(ok)
				o.close(ok)
			})
		},
		"the stateid is checked": func(_ *harness, a, b *session4) {
			a.create("g")
			o := a.open("f", read)
			other := a.open("g", both)

			o.write(nfsv4.NFS4ERR_OPENMODE)
			(&opened{s: b, fh: o.fh, sid: o.sid}).read(bad)
			(&opened{s: a, fh: other.fh, sid: o.sid}).read(bad)
			(&opened{s: a, fh: o.fh, sid: other.sid}).write(bad)
			other.close(ok)
			other.write(bad)
		},
		"an owner has one stateid": func(h *harness, a, _ *session4) {
			first := a.open("f", read)
			for i, access := range []uint32{read, both, read} {
				if o := a.open("f", access); o.sid != (nfsv4.Stateid4{Seqid: uint32(i + 2), Other: first.sid.Other}) {
					h.t.Fatalf("got the stateid %v, want %v with seqid %d", o.sid, first.sid, i+2)
				}
				first.close(nfsv4.NFS4ERR_OLD_STATEID)
			}
			h.loggedOpens(1)
		},
		"an open that lasts is logged": func(h *harness, a, b *session4) {
			o := a.open("f", read)
			h.loggedOpens(1)
			h.failOver()
			h.pass(nfs4.DefaultLease)

			b.remove("f")
			h.settle()
			o.read(ok)
			o.close(ok)
			o.read(stale)
		},
		"a retry gets the same reply": func(h *harness, a, b *session4) {
			ops := []nfsv4.NfsArgop4{a.putfh(), open4("f", read, 0, nil), &nfsv4.NfsArgop4_OP_GETFH{}}
			first := a.openedBy(a.want(ok, ops...))
			for _, between := range []func(){func() {}, func() { b.remove("f") }, h.failOver} {
				between()
				if again := a.openedBy(h.serve(a.same(ops...))); again.sid != first.sid {
					h.t.Fatalf("the retry got the stateid %v, want %v", again.sid, first.sid)
				}
			}
		},
		"a removed file stays readable": func(h *harness, a, b *session4) {
			o := a.open("f", read)
			b.remove("f")
			h.settle()
			o.read(ok)
			o.close(ok)
			o.read(stale)
		},
		"a removed file that is not open goes at once": func(h *harness, a, b *session4) {
			o := a.open("f", read)
			o.close(ok)
			h.entries(1, func() { b.remove("f") })
			o.read(stale)
		},
		"an open cannot overtake a removal": func(h *harness, a, b *session4) {
			h.submit(b.next(b.putfh(), remove4("f")))
			if reply := h.submit(a.next(a.putfh(), open4("f", read, 0, nil))); reply != nil {
				h.t.Fatal("the OPEN was answered at once, want it proposed behind the REMOVE")
			}
		},
		"the removal hits another file than expected": func(h *harness, a, b *session4) {
			a.create("g")
			c := h.newSessionOf("c")
			o := a.open("g", read)

			rename := &nfsv4.NfsArgop4_OP_RENAME{Oprename: nfsv4.Rename4args{Oldname: "g", Newname: "f"}}
			h.submit(b.next(b.putfh(), &nfsv4.NfsArgop4_OP_SAVEFH{}, rename))
			h.submit(c.next(c.putfh(), remove4("f")))
			h.settle()
			h.conn.replies = nil

			o.read(ok)
			o.close(ok)
			h.settle()
			o.read(stale)
		},
		"locks": func(h *harness, a, b *session4) {
			first := a.open("f", both)
			second := b.open("f", both)
			first.lock(ok)
			h.failOver()
			second.lock(nfsv4.NFS4ERR_DENIED)
			first.close(ok)
			second.lock(ok)
		},
		"share reservations": func(h *harness, a, b *session4) {
			o := a.open("f", read)
			b.want(nfsv4.NFS4ERR_SHARE_DENIED, b.putfh(), open4("f", read, read, nil))
			o.close(ok)
			h.settle()
			h.failOver() // a volume with share reservations has no unlogged opens, and so no wait
			b.openWith(open4("f", read, read, nil))
			h.settle()
			a.want(nfsv4.NFS4ERR_SHARE_DENIED, a.putfh(), open4("f", read, 0, nil))
		},
		"the next leader adopts an open": func(h *harness, a, b *session4) {
			o := a.open("f", both)
			h.failOver()

			b.remove("f")
			h.settle()
			o.test(ok)
			o.write(ok)

			h.pass(nfs4.DefaultLease)
			o.read(ok)
			o.close(ok)
			o.read(stale)
		},
		"the next leader closes an open": func(h *harness, a, _ *session4) {
			o := a.open("f", read)
			h.failOver()
			h.entries(0, func() { o.close(ok) })
			o.read(bad)
			h.loggedOpens(0)
		},
		"the retry of a CLOSE does not revive the open": func(h *harness, a, _ *session4) {
			o := a.open("f", read)
			h.loggedOpens(1)
			o.close(ok)
			h.failOver()
			a.seq--
			o.close(ok)
			h.loggedOpens(0)
		},
		"a courtesy client's retry gets the same reply, and reinstates it": func(h *harness, a, _ *session4) {
			o := a.open("f", read)
			o.close(ok)

			for range 12 {
				h.pass(nfs4.DefaultLease / 6)
				h.g.Tick()
				h.applyAll()
			}

			h.entries(1, func() {
				a.seq--
				o.close(ok)
				o.read(bad)
			})
		},
		"the owner opens the file again under the next leader": func(h *harness, a, _ *session4) {
			for _, adopted := range []bool{false, true} {
				old := a.open("f", both)
				h.failOver()
				if adopted {
					old.read(ok)
				}

				o := a.open("f", read)
				if o.sid.Seqid != 1 {
					h.t.Fatalf("the new OPEN got the seqid %d, want 1", o.sid.Seqid)
				}
				old.read(ok)
				o.close(ok)
				h.loggedOpens(0)
			}
		},
		"the next leader allows for unknown opens": func(h *harness, a, b *session4) {
			o := a.open("f", read)
			o.close(ok)
			h.failOver()

			b.create("new")
			b.openWith(open4("new", read, read, nil))
			b.want(nfsv4.NFS4ERR_DELAY, b.putfh(), open4("f", read, read, nil))
			b.remove("f")

			h.pass(nfs4.DefaultLease - time.Second)
			o.write(nfsv4.NFS4ERR_OPENMODE)
			o.close(ok)
			h.pass(time.Second)
			a.want(stale, o.fh)
		},
		"a use without a stateid counts": func(h *harness, a, b *session4) {
			a.create("g")
			h.pass(time.Second)
			o := a.open("f", read)
			closed := a.open("g", read)
			getattr := &nfsv4.NfsArgop4_OP_GETATTR{}
			closed.close(ok)

			h.failOver()
			a.want(ok, o.fh, getattr)
			a.want(ok, closed.fh, getattr)
			h.pass(5 * nfs4.DefaultLease)

			b.remove("f")
			b.remove("g")
			for range 3 {
				h.pass(nfs4.DefaultLease - time.Second)
				a.want(ok, o.fh, getattr)
			}
			a.want(stale, closed.fh)

			o.read(ok)
			h.pass(2 * nfs4.DefaultLease)
			o.read(ok)
			o.close(ok)
			o.read(stale)
		},
		"a planned move leaves no unknown opens": func(h *harness, a, b *session4) {
			closed := b.open("f", read)
			closed.close(ok)
			a.open("f", read)

			h.raft.applied = h.applyEntry
			h.must(h.g.LogOpens(h.t.Context()))
			h.raft.applied = nil
			h.failOver()

			closed.read(bad)
			b.want(nfsv4.NFS4ERR_SHARE_DENIED, b.putfh(), open4("f", read, read, nil))
		},
		"a file can be closed without access": func(h *harness, a, _ *session4) {
			o := a.open("f", read)
			h.rules = []exportfs.Rule{{Export: 1}}
			o.close(ok)
			h.loggedOpens(0)
		},
		"files are predicted by path too": func(_ *harness, a, b *session4) {
			root := &nfsv4.NfsArgop4_OP_PUTROOTFH{}
			export := &nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: testExport[1:]}}
			o := a.open("f", read)

			a.want(ok, root, export, open4("f", both, 0, nil))
			o.sid.Seqid = 2
			o.write(ok)
			o.close(ok)
			b.want(ok, root, export, open4("f", read, read, nil))
		},
		"a long reply is not kept": func(h *harness, a, _ *session4) {
			o := a.open("f", read)
			req := h.decode(a.next(o.fh, &nfsv4.NfsArgop4_OP_READ{}, a.putfh(), open4("f", read, 0, nil)),
				true /* mutates */)
			if req.Bypass {
				h.t.Fatal("a compound with READ and OPEN may bypass the log, want it logged")
			}
		},
		"a late duplicate has no effect": func(h *harness, a, _ *session4) {
			late := h.decode(a.next(a.putfh(), open4("f", read, 0, nil), &nfsv4.NfsArgop4_OP_GETFH{}),
				true /* mutates */)
			a.seq--
			a.open("f", read).close(ok)

			var e xdr.Encoder
			h.must(h.volume.Read(&late.Request, &e))
			if !late.NeedsLog { // it was admitted long ago
				h.t.Fatal("the late duplicate was executed, want NeedsLog")
			}
		},
		"an open is adopted only with the caller's permissions": func(h *harness, a, b *session4) {
			o := a.open("f", both)
			h.failOver()
			h.rules[0].ReadOnly = true
			o.read(ok)
			h.loggedOpens(1)
			h.pass(nfs4.DefaultLease)
			b.openWith(open4("f", read, 2, nil))
		},
		"an open that comes too late is invalid": func(h *harness, a, b *session4) {
			o := a.open("f", both)
			h.failOver()
			h.pass(nfs4.DefaultLease)
			b.openWith(open4("f", read, both, nil))
			o.read(nfsv4.NFS4ERR_LOCKED)
			o.lock(bad)
			o.test(bad)
		},
		"an invalid share reservation changes nothing": func(h *harness, a, b *session4) {
			b.want(nfsv4.NFS4ERR_INVAL, b.putfh(), open4("f", 0, 99, nil))
			h.entries(0, func() { a.open("f", read).close(ok) })
		},
		"a lapse of the lease leaves no fence": func(h *harness, a, b *session4) {
			looks := 0
			h.raft.serving = func() bool {
				looks++
				return looks != 2
			}
			if _, err := h.propose(b.next(b.putfh(), remove4("f"))); !errors.Is(err, ErrNotServing) {
				h.t.Fatalf("Propose while the lease is lost: got %v, want ErrNotServing", err)
			}
			h.entries(0, func() { a.open("f", read).close(ok) })
		},
		"the leader's memory is bounded": func(h *harness, a, _ *session4) {
			const many = 1500
			before := h.index
			for i := range many {
				op := open4("f", read, 0, nil)
				op.Opopen.Owner.Owner = fmt.Append(nil, i)
				a.openWith(op)
			}

			if h.index == before {
				h.t.Fatalf("none of %d opens was logged, want some", many)
			}
			h.loggedOpens(many)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			a := h.newSessionOf("a")
			b := h.newSessionOf("b")
			a.create("f")
			h.pass(time.Second)

			test(h, a, b)
		})
	}
}

func TestUnloggedCloses(t *testing.T) {
	const (
		ok, stale, bad = nfsv4.NFS4_OK, nfsv4.NFS4ERR_STALE, nfsv4.NFS4ERR_BAD_STATEID
		read, both     = 1, 3
	)
	// In each test, a has just created the file f with the open o.
	for name, test := range map[string]func(h *harness, a, b *session4, o *opened){
		"a new file costs one entry besides its writes": func(h *harness, a, _ *session4, o *opened) {
			h.entries(0, func() { o.close(ok) })
			h.entries(100, func() {
				for i := range 100 {
					a.create(fmt.Sprint(i))
				}
			})
			h.entries(1, func() { h.loggedOpens(0) })
		},
		"the stateid ends at once": func(_ *harness, _, _ *session4, o *opened) {
			o.close(ok)
			o.read(bad)
			o.test(bad)
			o.write(bad)
			o.close(bad)
		},
		"a WRITE repeats only the CLOSEs of its own file": func(h *harness, a, _ *session4, o *opened) {
			a.create("g")
			other := a.open("g", both)
			o.close(ok)

			// These entries are overtaken by the last WRITE.
			write := &nfsv4.NfsArgop4_OP_WRITE{Opwrite: nfsv4.Write4args{Stateid: other.sid}}
			h.submit(a.next(other.fh, write))
			h.submit(a.next(other.fh, write))
			if first, second := len(h.raft.entries[0]), len(h.raft.entries[1]); second >= first {
				h.t.Errorf("the entries have %d and %d bytes, want CLOSEs only in the first", first, second)
			}
			h.raft.entries = nil
			o.write(bad)
		},
		"the owner starts over": func(h *harness, a, _ *session4, o *opened) {
			o.close(ok)
			if again := a.open("f", read); again.sid.Seqid != 1 {
				h.t.Fatalf("got the stateid %v after %v was closed, want seqid 1", again.sid, o.sid)
			}
		},
		"a CLOSE cannot overtake an OPEN": func(h *harness, a, _ *session4, o *opened) {
			h.submit(a.next(a.putfh(), open4("f", read, 0, nil)))
			if h.submit(a.next(o.fh, &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{OpenStateid: o.sid}})) != nil {
				h.t.Fatal("the CLOSE was answered at once, want it proposed behind the OPEN")
			}
		},
		"locks are released through the log": func(h *harness, _, b *session4, o *opened) {
			o.lock(ok)
			o.close(ok)
			h.failOver()
			b.open("f", both).lock(ok)
		},
		"a removal frees the file at once": func(h *harness, a, b *session4, o *opened) {
			o.close(ok)
			h.entries(1, func() { b.remove("f") })
			a.want(stale, o.fh)
		},
		"closing a removed file frees it": func(_ *harness, a, b *session4, o *opened) {
			b.remove("f")
			o.close(ok)
			a.want(stale, o.fh)
		},
		"a share reservation sees the CLOSE": func(_ *harness, _, b *session4, o *opened) {
			o.close(ok)
			b.openWith(open4("f", read, both, nil))
		},
		"the next leader has the reply": func(h *harness, a, _ *session4, o *opened) {
			o.close(ok)
			for _, between := range []func(){func() {}, func() { h.loggedOpens(0) }, h.failOver} {
				between()
				a.seq--
				o.close(ok)
			}
		},
		"the open survives a failover": func(h *harness, _, b *session4, o *opened) {
			h.failOver()
			h.pass(2 * nfs4.DefaultLease)
			b.want(nfsv4.NFS4ERR_SHARE_DENIED, b.putfh(), open4("f", read, both, nil))

			b.remove("f")
			h.pass(2 * nfs4.DefaultLease)
			o.write(ok)
			o.close(ok)
			o.read(stale)
		},
		"an open that lasts is an ordinary one": func(h *harness, a, _ *session4, o *opened) {
			h.pass(time.Second)
			h.pass(time.Second)
			h.failOver()
			if again := a.open("f", read); again.sid != (nfsv4.Stateid4{Seqid: 2, Other: o.sid.Other}) {
				h.t.Fatalf("got the stateid %v, want %v with seqid 2", again.sid, o.sid)
			}
		},
		"so is one that is written after a failover": func(h *harness, a, _ *session4, o *opened) {
			h.failOver()
			o.write(ok)
			if again := a.open("f", read); again.sid.Other != o.sid.Other {
				h.t.Fatalf("got the stateid %v, want %v with any seqid", again.sid, o.sid)
			}
		},
		"a lost CLOSE is made up for by the owner's next": func(h *harness, a, _ *session4, o *opened) {
			o.close(ok)
			h.g.Lead(h.raft.term, h.g.NewLeader()) // the OPEN is its first entry
			again := a.open("f", read)
			if again.sid.Seqid != 1 {
				h.t.Fatalf("got the stateid %v after %v was closed, want seqid 1", again.sid, o.sid)
			}
			again.close(ok)
			h.loggedOpens(0)
		},
		"a lost CLOSE does not keep the client from leaving": func(h *harness, a, b *session4, o *opened) {
			o.close(ok)
			h.failOver()
			h.pass(nfs4.DefaultLease)
			b.remove("f")

			session := nfsv4.DestroySession4args{DsaSessionid: a.id}
			a.want(ok, &nfsv4.NfsArgop4_OP_DESTROY_SESSION{OpdestroySession: session})
			client := nfsv4.DestroyClientid4args{DcaClientid: binary.BigEndian.Uint64(a.id[:])}
			b.want(ok, &nfsv4.NfsArgop4_OP_DESTROY_CLIENTID{OpdestroyClientid: client})
			h.settle()
			b.want(stale, o.fh)
		},
		"a planned move loses no CLOSE": func(h *harness, _, _ *session4, o *opened) {
			o.close(ok)
			h.raft.applied = h.applyEntry
			h.must(h.g.LogOpens(h.t.Context()))
			h.raft.applied = nil
			h.failOver()
			h.loggedOpens(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			a := h.newSessionOf("a")
			b := h.newSessionOf("b")
			h.settle()

			test(h, a, b, a.openWith(open4("f", both, 0, unchecked)))
		})
	}
}

func BenchmarkOpenAndClose(b *testing.B) {
	h := newHarness(b)
	s := h.newSession()
	s.create("f")
	h.settle()

	for b.Loop() {
		s.open("f", shareRead).close(nfsv4.NFS4_OK)
	}
}

// TestRemovedSuspectIsNotOpenedAnew checks that a client with a cached name cannot write to a
// removed file that is only kept because it may be open.
func TestRemovedSuspectIsNotOpenedAnew(t *testing.T) {
	h := newHarness(t)
	a := h.newSessionOf("a")
	b := h.newSessionOf("b")
	a.create("log")
	h.pass(time.Second)

	o := a.open("log", shareRead)
	o.close(nfsv4.NFS4_OK)
	h.failOver()
	a.want(nfsv4.NFS4_OK, o.fh, getattr4())

	h.pass(time.Hour)
	b.remove("log")
	h.pass(time.Second)

	op := open4("", shareWrite, 0, nil)
	op.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_FH{}
	a.want(nfsv4.NFS4ERR_STALE, o.fh, op)
}
