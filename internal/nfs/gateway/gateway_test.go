package gateway

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

const (
	statusOK    = 0
	statusDelay = 10008
	statusExist = 17
)

func TestDecode(t *testing.T) {
	h := newHarness(t)
	unknown := h.record(3, 0, 9, func(*xdr.Encoder) {})
	unknown[4*3+3]++ // the program's number
	badVersion := bytes.Clone(unknown)
	badVersion[4*2+3] = 3 // RPC version

	for _, tt := range []struct {
		name   string
		record []byte
		reply  bool
		err    error
	}{
		{"a call", h.getattr(), false, nil},
		{"another program is the volume's to refuse", unknown, false, nil},
		{"another RPC version is refused here", badVersion, true, nil},
		{"no call at all", []byte("GET / HTTP/1.1\r\n\r\n"), false, ErrHangUp},
		{"nothing", nil, false, ErrHangUp},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var req Request
			reply, err := h.g.Decode(h.conn, tt.record, &req)
			if !errors.Is(err, tt.err) || (reply != nil) != tt.reply {
				t.Errorf("Decode: got the reply %x and error %v; want a reply: %t, and error %v",
					reply, err, tt.reply, tt.err)
			}
			decoded := tt.err == nil && !tt.reply
			if decoded && (req.Client != h.conn.addr || req.Mutates) {
				t.Errorf("got the request %+v, want one from %v that does not mutate", req, h.conn.addr)
			}
		})
	}

	var req Request
	_, err := h.g.Decode(h.conn, unknown, &req)
	h.must(err)
	var e xdr.Encoder
	h.must(h.g.Read(h.conn, &req, &e))

	var rejected *rpc.ReplyError
	if _, _, err := rpc.ParseReply(e.Bytes()); !errors.As(err, &rejected) {
		t.Errorf("an unknown program is answered with %v, want an RPC rejection", err)
	}
}

// TestClientWithoutExport checks that calls from a client that no export admits are refused without
// being decoded.
func TestClientWithoutExport(t *testing.T) {
	h := newHarness(t)
	s := h.newSession()
	fh := s.putfh()
	another := h.record(3, 1, 9, func(*xdr.Encoder) {})
	another[4*3+3]++ // the program's number

	h.rules = nil
	var told []Refusal
	h.g.cfg.OnRefusal = func(r Refusal) { told = append(told, r) }

	for _, tt := range []struct {
		name    string
		record  []byte
		refused bool
	}{
		{"NULL", h.record(3, 0, 9, func(*xdr.Encoder) {}), false},
		{"GETATTR", h.getattr(), true},
		{"COMPOUND", s.next(fh, getattr4()), true},
		{"another program", another, true},
	} {
		told = nil
		var req Request
		reply, err := h.g.Decode(h.conn, tt.record, &req)
		h.must(err)

		var rejected *rpc.ReplyError
		_, _, err = rpc.ParseReply(reply)
		if refused := reply != nil && errors.As(err, &rejected); refused != tt.refused || refused != (len(told) == 1) {
			t.Errorf("%s: got the reply %x (%v) and the reports %+v; want it refused and reported once: %t",
				tt.name, reply, err, told, tt.refused)
		}
	}
}

func TestUnsupportedIsReported(t *testing.T) {
	h := newHarness(t)
	for _, tt := range []struct {
		prog, vers, proc, flavor, minor uint32
		want                            Unsupported
	}{
		{rpc.ProgNFS, 4, 1, rpc.AuthNone, 0, ""},
		{rpc.ProgNFS, 4, 1, rpc.AuthNone, 1, ""},
		{rpc.ProgNFS, 4, 1, rpc.AuthNone, 3, UnsupportedVersion},
		{rpc.ProgNFS, 4, 0, rpc.AuthNone, 0, ""},
		{rpc.ProgNFS, 2, 0, rpc.AuthNone, 0, UnsupportedVersion},
		{rpc.ProgNFS, 0, 0, rpc.AuthNone, 0, ""},
		{rpc.ProgMount, 1, 1, rpc.AuthNone, 0, UnsupportedVersion},
		{rpc.ProgNFS, 4, 0, rpc.AuthTLS, 0, ""},
		{rpc.ProgNFS, 3, 1, 3, 0, UnsupportedFlavor},
	} {
		var got Unsupported
		h.g.cfg.OnRefusal = func(r Refusal) { got = r.Unsupported }
		var e xdr.Encoder
		for _, word := range []uint32{1, 0, 2, tt.prog, tt.vers, tt.proc, tt.flavor, 0, 0, 0, 0, tt.minor, 0} {
			e.Uint32(word)
		}

		_, err := h.g.Decode(h.conn, e.Bytes(), new(Request))
		h.must(err)
		if got != tt.want {
			t.Errorf("%+v: reported %q, want %q", tt, got, tt.want)
		}
	}
}

func TestReadUnderLease(t *testing.T) {
	h := newHarness(t)
	var e xdr.Encoder
	e.Uint32(1) // existing content is preserved
	h.must(h.g.Read(h.conn, h.decode(h.getattr(), false /* mutates */), &e))
	if status := h.status(e.Bytes()[4:]); status != statusOK {
		t.Errorf("GETATTR: got status %d, want OK", status)
	}

	looks := 0
	for _, tt := range []struct {
		name    string
		serving func() bool
		looks   int
	}{
		{"no lease before", func() bool {
			looks++
			return false
		}, 1},
		{"lease lost in the middle", func() bool {
			looks++
			return looks == 1
		}, 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			looks = 0
			h.raft.serving = tt.serving
			var e xdr.Encoder
			e.Uint32(1)

			if err := h.g.Read(h.conn, h.decode(h.getattr(), false /* mutates */), &e); !errors.Is(err, ErrNotServing) {
				t.Errorf("Read: got %v, want ErrNotServing", err)
			}
			if e.Len() != 4 {
				t.Errorf("Read left %d bytes of a reply, want none", e.Len()-4)
			}
			if looks != tt.looks {
				t.Errorf("looked %d times at the lease, want %d", looks, tt.looks)
			}
		})
	}
}

// TestReadAfterFailedApply reads after an entry has failed partway but before the replica notices.
func TestReadAfterFailedApply(t *testing.T) {
	h := newHarness(t)
	e := volume.Entry{Kind: 77}
	if _, err := h.volume.Apply(h.index+1, e.Encode()); err == nil {
		t.Fatal("an entry of an unknown kind was applied")
	}

	var reply xdr.Encoder
	err := h.g.Read(h.conn, h.decode(h.getattr(), false /* mutates */), &reply)
	if !errors.Is(err, ErrNotServing) || reply.Len() != 0 {
		t.Errorf("Read: got %v and %d bytes of a reply, want ErrNotServing and none", err, reply.Len())
	}
}

// TestReadDamaged reads data that the node's disk can no longer return. The caller gets the error
// and decides whether to pass it on to the client.
func TestReadDamaged(t *testing.T) {
	const statusIO = 5
	h := newHarness(t)
	s := h.newSession()
	lookup := func() []byte { // looks up a new name, which cannot be cached
		return h.call(proc3Lookup, func(e *xdr.Encoder) {
			e.Opaque(h.fh)
			e.String("x")
		})
	}

	h.store.corrupt = true
	for _, tt := range []struct {
		name   string
		record []byte
	}{
		{"version 3", lookup()},
		{"version 4", s.next(s.putfh(), &nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: "x"}})},
	} {
		t.Run(tt.name, func(t *testing.T) {
			req := h.decode(tt.record, false /* mutates */)
			for range 2 { // the read can be retried
				var e xdr.Encoder
				err := h.g.Read(h.conn, req, &e)
				if !errors.Is(err, ErrDamaged) || !errors.Is(err, store.ErrUnreadable) {
					t.Fatalf("Read: got %v, want both ErrDamaged and store.ErrUnreadable", err)
				}
				if status := h.status(e.Bytes()); status != statusIO {
					t.Errorf("LOOKUP: got status %d, want %d", status, statusIO)
				}
			}

			// A node that is not serving does not report disk errors.
			looks := 0
			h.raft.serving = func() bool {
				looks++
				return looks%2 == 1
			}
			defer func() { h.raft.serving = func() bool { return true } }()
			var e xdr.Encoder
			err := h.g.Read(h.conn, req, &e)
			if !errors.Is(err, ErrNotServing) || errors.Is(err, ErrDamaged) || e.Len() > 0 {
				t.Errorf("Read: got %v and %d bytes of a reply, want only ErrNotServing and none", err, e.Len())
			}
		})
	}

	var e xdr.Encoder
	h.must(h.g.Read(h.conn, h.decode(h.getattr(), false /* mutates */), &e)) // data in memory is intact

	entry := volume.Entry{Kind: volume.EntryCall, Rules: h.rules, Call: rpctest.MustParse(h.mkdir("y"))}
	if _, err := h.volume.Apply(h.index+1, entry.Encode()); !errors.Is(err, store.ErrUnreadable) {
		t.Errorf("Apply of an entry that needs unreadable data: got %v, want store.ErrUnreadable", err)
	}
}

// TestReadAgain resubmits an NFSv4 request during which the lease was lost, as the node does when
// it regains the lease.
func TestReadAgain(t *testing.T) {
	h := newHarness(t)
	s := h.newSession()
	req := h.decode(s.next(s.putfh(), getattr4()), false /* mutates */)
	looks := 0
	h.raft.serving = func() bool {
		looks++
		return looks != 2
	}

	var e xdr.Encoder
	if err := h.g.Read(h.conn, req, &e); !errors.Is(err, ErrNotServing) {
		t.Fatalf("Read while the lease is lost: got %v, want ErrNotServing", err)
	}

	h.must(h.g.Read(h.conn, req, &e))
	h.result(e.Bytes())
}

func TestProposeAnswersOnce(t *testing.T) {
	h := newHarness(t)
	done, err := h.propose(h.mkdir("a"))
	h.must(err)
	if *done != 0 || len(h.conn.replies) != 0 || h.g.Waiting() != 1 {
		t.Fatalf("before the entry is applied: %d calls of done, %d replies, %d waiters; want 0, 0 and 1",
			*done, len(h.conn.replies), h.g.Waiting())
	}

	entry := h.raft.entries[0]
	h.applyAll()
	if status := h.status(h.lastReply()); status != statusOK || *done != 1 || h.g.Waiting() != 0 {
		t.Errorf("got status %d, %d calls of done, %d waiters; want OK, 1 and 0", status, *done, h.g.Waiting())
	}

	// A former leader's entry that reappears in the log, or a replay, sends no reply.
	h.g.Applied(entry, []byte("reply"), false)
	h.g.Applied(entry[:15], []byte("reply"), false)
	if len(h.conn.replies) != 0 || *done != 1 {
		t.Errorf("after the replay: %d new replies and %d calls of done, want 0 and 1", len(h.conn.replies), *done)
	}
}

// TestRepliesAreBatched checks batching, including when the last entry has no waiter on this node.
func TestRepliesAreBatched(t *testing.T) {
	h := newHarness(t)
	for i, name := range []string{"a", "b"} {
		_, err := h.propose(h.mkdir(name))
		h.must(err)
		h.g.Applied(h.raft.entries[i], []byte(name), true)
	}

	before := len(h.conn.replies)
	h.g.Applied(make([]byte, 16), nil, false)
	if before != 0 || len(h.conn.replies) != 2 {
		t.Errorf("%d replies before the last entry and %d after it, want 0 and 2", before, len(h.conn.replies))
	}
}

func TestAppliedOfOtherNode(t *testing.T) {
	h := newHarness(t)
	done, err := h.propose(h.mkdir("a"))
	h.must(err)

	var e volume.Entry
	h.must(volume.DecodeEntry(h.raft.entries[0], &e))
	e.Proposal ^= 1 << counterBits
	h.g.Applied(e.Encode(), []byte("reply"), false)

	if *done != 0 || len(h.conn.replies) != 0 {
		t.Error("another node's entry answered this node's waiter")
	}
}

// TestDone counts the calls of done on every path that a proposal can take.
func TestDone(t *testing.T) {
	for _, tt := range []struct {
		name string
		run  func(h *harness) (done *int, err error)
		done int
		err  error
	}{
		{"applied", func(h *harness) (*int, error) {
			done, err := h.propose(h.mkdir("a"))
			h.applyAll()
			return done, err
		}, 1, nil},
		{"not serving", func(h *harness) (*int, error) {
			record := h.mkdir("a")
			h.raft.serving = func() bool { return false }
			return h.propose(record)
		}, 0, ErrNotServing},
		{"refused by raft", func(h *harness) (*int, error) {
			h.raft.refuse = func() error { return errRefused }
			return h.propose(h.mkdir("a"))
		}, 0, errRefused},
		{"dropped while it waits", func(h *harness) (*int, error) {
			done, err := h.propose(h.mkdir("a"))
			h.g.Follow()
			return done, err
		}, 1, nil},
		{"dropped, then applied after all", func(h *harness) (*int, error) {
			done, err := h.propose(h.mkdir("a"))
			h.g.Follow()
			h.applyAll()
			if n := len(h.conn.replies); n != 0 {
				h.t.Errorf("got %d replies after Follow, want none", n)
			}
			return done, err
		}, 1, nil},
		{"dropped while raft decides, and refused", func(h *harness) (*int, error) {
			h.raft.refuse = func() error {
				h.g.Follow()
				return errRefused
			}
			return h.propose(h.mkdir("a"))
		}, 1, nil},
		{"applied before Propose returns", func(h *harness) (*int, error) {
			off := volume.HeadroomBytes(1)
			buf := append(make([]byte, off), h.mkdir("a")...)
			req := h.decode(buf[off:], true /* mutates */)
			header := (&volume.Entry{Kind: volume.EntryCall, Rules: req.Rules, Call: req.Call}).HeaderBytes()
			h.raft.refuse = func() error {
				h.applyEntry(buf[len(buf)-len(req.Call.Args)-header:])
				return nil
			}
			done := 0
			err := h.g.Propose(h.conn, req, buf, func([]byte) { done++ })
			return &done, err
		}, 1, nil},
		{"answered by the front", func(h *harness) (*int, error) {
			s := h.newSession()
			s.seq += 7
			done, err := h.propose(s.next(s.putfh(), mkdir4("a")))
			if len(h.raft.entries) != 0 {
				h.t.Error("a request out of order was proposed")
			}
			h.lastReply()
			return done, err
		}, 1, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newHarness(t)
			done, err := tt.run(h)
			if !errors.Is(err, tt.err) || (tt.err == nil && err != nil) {
				t.Errorf("error %v, want %v", err, tt.err)
			}
			if *done != tt.done {
				t.Errorf("done was called %d times, want %d", *done, tt.done)
			}
			if h.g.Waiting() != 0 {
				t.Errorf("%d proposals still wait, want none", h.g.Waiting())
			}
		})
	}
}

func TestFollowStopsServing(t *testing.T) {
	h := newHarness(t)
	s := h.newSession()
	h.g.Follow()

	var e xdr.Encoder
	// The lease remains valid for a moment, but the leader's state is already gone.
	req := h.decode(s.next(s.putfh(), getattr4()), false /* mutates */)
	if err := h.g.Read(h.conn, req, &e); !errors.Is(err, ErrNotServing) {
		t.Errorf("Read: got %v, want ErrNotServing", err)
	}
	if _, err := h.propose(s.same(s.putfh(), mkdir4("a"))); !errors.Is(err, ErrNotServing) {
		t.Errorf("Propose: got %v, want ErrNotServing", err)
	}

	h.g.ConnClosed(h.conn) // nothing to remove
	h.g.Tick()
	h.raft.serving = func() bool { return false }
	if err := h.g.Command(volume.EntryMark, h.conn.addr, nil); !errors.Is(err, ErrNotServing) {
		t.Errorf("Command: got %v, want ErrNotServing", err)
	}
}

// TestAnotherTerm loses and regains leadership before the gateway is notified. Slot and lease state
// from the first term must not be applied to clients, which other nodes have served since.
func TestAnotherTerm(t *testing.T) {
	h := newHarness(t)
	session := h.newSession()
	h.raft.term = 3
	elsewhere := session.next(session.putfh(), mkdir4("a"))
	for range 5 {
		elsewhere = session.next(session.putfh(), getattr4())
	}

	var e xdr.Encoder
	if err := h.g.Read(h.conn, h.decode(elsewhere, false /* mutates */), &e); !errors.Is(err, ErrNotServing) ||
		e.Len() > 0 {
		t.Errorf("Read: got %v and %d bytes, want ErrNotServing and none", err, e.Len())
	}
	if _, err := h.propose(session.same(session.putfh(), mkdir4("b"))); !errors.Is(err, ErrNotServing) ||
		len(h.conn.replies) > 0 {
		t.Errorf("Propose: got %v and %d replies, want ErrNotServing and none", err, len(h.conn.replies))
	}

	for range 12 {
		h.clock.now += 10e9
		h.g.Tick()
	}
	if len(h.raft.entries) > 0 {
		t.Error("a client was expired by the leases of an earlier leadership")
	}

	h.g.Follow()
	h.g.Lead(3, h.g.NewLeader())
	e.Reset(nil)
	h.must(h.g.Read(h.conn, h.decode(session.same(session.putfh(), getattr4()), false /* mutates */), &e))
	if status := h.status(e.Bytes()); status != statusOK {
		t.Errorf("GETATTR in the new term: got status %d, want OK", status)
	}
}

// TestDuplicates retries a request whose reply was lost in a leader change. The request is not
// executed again, and the client gets the original reply.
func TestDuplicates(t *testing.T) {
	h := newHarness(t)
	s := h.newSession()
	for _, tt := range []struct {
		name     string
		record   []byte
		mustFail func() []byte
	}{
		{"version 3", h.mkdir("three"), func() []byte { return h.mkdir("three") }},
		{"version 4", s.next(s.putfh(), mkdir4("four")), func() []byte { return s.next(s.putfh(), mkdir4("four")) }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := h.propose(tt.record)
			h.must(err)

			// The leader changes before the entry is applied. The client connects to the new leader
			// from another port.
			h.g.Follow()
			h.g.Lead(1, h.g.NewLeader())
			h.conn = &fakeConn{addr: h.conn.addr}
			_, err = h.propose(tt.record)
			h.must(err)
			if n := h.applyAll(); n != 2 {
				t.Fatalf("applied %d entries, want 2", n)
			}

			if status := h.status(h.lastReply()); status != statusOK {
				t.Errorf("the retry got status %d, want OK", status)
			}

			_, err = h.propose(tt.mustFail())
			h.must(err)
			h.applyAll()
			if status := h.status(h.lastReply()); status != statusExist {
				t.Errorf("a new request got status %d, want %d", status, statusExist)
			}
		})
	}
}

func TestHeader(t *testing.T) {
	for _, tt := range []struct {
		name    string
		off     int
		inPlace bool
	}{
		{"exact room", volume.HeadroomBytes(1), true},
		{"more room than needed", volume.HeadroomBytes(1) + 64, true},
		{"no room", 0, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newHarness(t)
			h.full = true
			record := h.mkdir("a")
			buf := append(make([]byte, tt.off), record...)
			req := h.decode(buf[tt.off:], true /* mutates */)
			h.must(h.g.Propose(h.conn, req, buf, nil))

			entry := h.raft.entries[0]
			if got := &entry[len(entry)-1] == &buf[len(buf)-1]; got != tt.inPlace {
				t.Errorf("in place: %t, want %t", got, tt.inPlace)
			}

			var e volume.Entry
			h.must(volume.DecodeEntry(entry, &e))
			ofRequest := e.Kind == volume.EntryCall && e.Client == h.conn.addr
			stamped := e.Time != 0 && e.Random == h.clock.Random()
			ofNode := e.Room.Full && e.Proposal>>counterBits == testNode
			if !ofRequest || !stamped || !ofNode {
				t.Errorf("got the header %+v, want a call from %v with a time, Random %d, a full disk and node %d",
					e, h.conn.addr, h.clock.Random(), testNode)
			}
			if len(e.Rules) != 1 || e.Rules[0] != h.rules[0] {
				t.Errorf("got the rules %+v, want %+v", e.Rules, h.rules)
			}
			if !reflect.DeepEqual(e.Call, rpctest.MustParse(record)) {
				t.Errorf("the entry holds %+v, want the call of the record %x", e.Call, record)
			}

			h.full = false
			h.applyAll() // with done nil
			h.lastReply()
		})
	}
}

// TestProposalNumbers checks that numbers are unique and keep their node ID, even when the counter
// wraps.
func TestProposalNumbers(t *testing.T) {
	h := newHarness(t)
	h.g.proposalCounter.Store(1<<counterBits - 2)
	seen := map[uint64]bool{}
	for _, name := range []string{"a", "b", "c"} {
		_, err := h.propose(h.mkdir(name))
		h.must(err)
	}

	for _, b := range h.raft.entries {
		var e volume.Entry
		h.must(volume.DecodeEntry(b, &e))
		if e.Proposal>>counterBits != testNode || seen[e.Proposal] {
			t.Errorf("got the proposal number %x, want an unused one of node %d", e.Proposal, testNode)
		}
		seen[e.Proposal] = true
	}

	h.applyAll()
	if len(h.conn.replies) != 3 {
		t.Errorf("got %d replies, want 3", len(h.conn.replies))
	}
}

func TestTickExpires(t *testing.T) {
	h := newHarness(t)
	session := h.newSession()
	h.settle()

	h.g.Tick()
	if len(h.raft.entries) != 0 {
		t.Fatal("a client with a lease was expired")
	}

	for range 10 {
		h.clock.now += 10e9
		h.raft.serving = func() bool { return false }
		h.g.Tick()
	}
	if len(h.raft.entries) != 0 {
		t.Fatal("a node without the lease expired a client")
	}

	h.raft.serving = func() bool { return true }
	// A pause in this node's ticks does not count against the clients.
	h.g.Tick()
	if len(h.raft.entries) != 0 {
		t.Fatal("a client was expired because of a pause in the node's ticks")
	}

	for range 8 {
		h.clock.now += 10e9
		h.g.Tick()
	}
	if len(h.raft.entries) != 0 {
		t.Fatal("a client was expired too soon")
	}

	h.clock.now += 15e9
	h.g.Tick()

	// The client returns before its expiry is applied. It must not be told that its lease
	// continues.
	var e xdr.Encoder
	h.must(h.g.Read(h.conn, h.decode(session.next(session.putfh(), getattr4()), false /* mutates */), &e))
	if status := h.status(e.Bytes()); status != statusDelay {
		t.Errorf("GETATTR during the expiry: got status %d, want %d", status, statusDelay)
	}
	if n := h.applyAll(); n != 1 {
		t.Fatalf("got %d commands, want 1 for the expiry", n)
	}

	h.settle()
	h.g.Tick()
	if len(h.raft.entries) != 0 {
		t.Error("the client was expired a second time")
	}
}

// TestCourtesyClientReturns has a client read again after its lease has expired without any
// conflicting request. The first read goes through the log, and the next one does not need to.
func TestCourtesyClientReturns(t *testing.T) {
	h := newHarness(t)
	s := h.newSession()
	for range 12 {
		h.clock.now += 10e9
		h.g.Tick()
		h.applyAll()
	}

	h.conn.replies = nil
	record := s.next(s.putfh(), getattr4())
	h.must(h.g.Propose(h.conn, h.decode(record, true /* mutates */), slices.Clone(record), nil))
	applied := h.applyAll()
	if applied != 1 || len(h.conn.replies) != 1 || h.status(h.conn.replies[0]) != statusOK {
		t.Fatalf("the first read got the replies %x from %d entries, want one success from one entry",
			h.conn.replies, applied)
	}

	var e xdr.Encoder
	for _, what := range []string{"sent again", "the next"} {
		h.must(h.g.Read(h.conn, h.decode(record, false /* mutates */), &e))
		if status := h.status(e.Bytes()); status != 0 {
			t.Errorf("GETATTR, %s: got status %d, want OK", what, status)
		}
		e.Reset(nil)
		record = s.next(s.putfh(), getattr4())
	}
}

// TestTickInOneTerm loses and regains leadership between two expiries. The second expiry was based
// on the first term's leases.
func TestTickInOneTerm(t *testing.T) {
	h := newHarness(t)
	h.newClient("a")
	h.newClient("b")
	proposed := 0
	h.raft.refuse = func() error {
		proposed++
		h.raft.term++
		return nil
	}

	for range 12 {
		h.clock.now += 10e9
		h.g.Tick()
	}
	if proposed != 1 {
		t.Errorf("%d expiries were proposed, want 1", proposed)
	}
}

func BenchmarkRead(b *testing.B) {
	for _, bench := range []struct {
		name   string
		record func(h *harness) []byte
	}{
		{"v3/GETATTR", (*harness).getattr},
		{"v4/GETATTR", func(h *harness) []byte {
			s := h.newSession()
			return s.next(s.putfh(), getattr4())
		}},
	} {
		b.Run(bench.name, func(b *testing.B) {
			h := newHarness(b)
			record := bench.record(h)
			buf := make([]byte, 0, 4096)
			var req Request
			var e xdr.Encoder

			b.ReportAllocs()
			for b.Loop() {
				if _, err := h.g.Decode(h.conn, record, &req); err != nil {
					b.Fatal(err)
				}
				e.Reset(buf)
				if err := h.g.Read(h.conn, &req, &e); err != nil {
					b.Fatal(err)
				}
			}

			if status := h.status(e.Bytes()); status != statusOK {
				b.Fatalf("GETATTR: got status %d, want OK", status)
			}
		})
	}
}

// withExports gives the client rules for n more exports.
func (h *harness) withExports(n int) {
	for i := range n {
		h.rules = append(h.rules, exportfs.Rule{Export: exportfs.ID(fmt.Sprint("/more/", i)), ReadOnly: true})
	}
	slices.SortFunc(h.rules, func(a, b exportfs.Rule) int { return cmp.Compare(a.Export, b.Export) })
}

// TestScope checks which rules are logged with a request from a client that has many exports. The
// entry holds the rules of the exports that the request names, because no handle may be checked
// against another export's rule. It holds all rules if the request can reach any export.
func TestScope(t *testing.T) {
	h := newHarness(t)
	session := h.newSession()
	h.withExports(2000)

	own := exportfs.ID(testExport)
	other := exportfs.ID("/more/7")
	otherFH := slices.Clone(h.fh)
	binary.BigEndian.PutUint32(otherFH[4:], other)
	putOther := &nfsv4.NfsArgop4_OP_PUTFH{Opputfh: nfsv4.Putfh4args{Object: otherFH}}
	save := &nfsv4.NfsArgop4_OP_SAVEFH{}
	rename := &nfsv4.NfsArgop4_OP_RENAME{Oprename: nfsv4.Rename4args{Oldname: "a", Newname: "b"}}
	in := func(e *xdr.Encoder, fh []byte, name string) {
		e.Opaque(fh)
		e.String(name)
	}

	for name, tt := range map[string]struct {
		record []byte
		want   []uint32 // nil: all
	}{
		"one": {h.mkdir("a"), []uint32{own}},
		"a move": {h.call(proc3Rename, func(e *xdr.Encoder) {
			in(e, h.fh, "a")
			in(e, otherFH, "b")
		}), []uint32{own, other}},
		"a link": {h.call(proc3Link, func(e *xdr.Encoder) {
			e.Opaque(otherFH)
			in(e, h.fh, "b")
		}), []uint32{own, other}},
		"no handle":     {h.call(proc3GetAttr, func(e *xdr.Encoder) { e.Opaque([]byte{1}) }), []uint32{}},
		"v4: one":       {session.next(session.putfh(), mkdir4("a")), []uint32{own}},
		"v4: a move":    {session.next(session.putfh(), save, putOther, rename), []uint32{own, other}},
		"v4: none":      {session.next(), []uint32{}},
		"v4: from root": {session.next(&nfsv4.NfsArgop4_OP_PUTROOTFH{}, mkdir4("a")), nil},
		"v4: upwards":   {session.next(session.putfh(), &nfsv4.NfsArgop4_OP_LOOKUPP{}, mkdir4("a")), nil},
	} {
		var req Request
		if reply, err := h.g.Decode(h.conn, tt.record, &req); reply != nil || err != nil {
			t.Fatalf("%s: Decode returned the reply %x and error %v, want neither", name, reply, err)
		}

		if tt.want == nil {
			if len(req.Rules) != len(h.rules) {
				t.Errorf("%s: got %d rules, want all %d", name, len(req.Rules), len(h.rules))
			}
			continue
		}
		if len(req.Rules) != len(tt.want) {
			t.Errorf("%s: %d rules, want those of %x", name, len(req.Rules), tt.want)
		}
		for _, export := range tt.want {
			if rule, ok := req.Rule(export); !ok || rule.ReadOnly != (export == other) {
				t.Errorf("%s: the rule of export %x is %+v (found: %t), want one with ReadOnly %t",
					name, export, rule, ok, export == other)
			}
		}
	}
}

// BenchmarkPropose measures the gateway's part of a proposal, from the record to the waiter, and
// back with the reply.
func BenchmarkPropose(b *testing.B) {
	for _, exports := range []int{1, 2000} {
		b.Run(fmt.Sprint("exports=", exports), func(b *testing.B) { benchmarkPropose(b, exports) })
	}
}

func benchmarkPropose(b *testing.B, exports int) {
	h := newHarness(b)
	h.withExports(exports - 1)
	s := h.newSession()
	record := s.next(s.putfh(), mkdir4("a"))
	off := volume.HeadroomBytes(1)
	buf := append(make([]byte, off), record...)

	var entry []byte
	h.raft.refuse = func() error { return nil }
	h.g.cfg.Raft = sink{fakeRaft: h.raft, last: &entry}
	done := 0
	onDone := func([]byte) { done++ }
	reply := []byte("reply")
	var req Request

	b.ReportAllocs()
	for b.Loop() {
		if _, err := h.g.Decode(h.conn, buf[off:], &req); err != nil {
			b.Fatal(err)
		}
		if err := h.g.Propose(h.conn, &req, buf, onDone); err != nil {
			b.Fatal(err)
		}
		h.conn.replies = h.conn.replies[:0]
		h.g.Applied(entry, reply, false)
	}

	b.ReportMetric(float64(len(entry)), "entry-bytes")
	if done != b.N || len(h.conn.replies) != 1 {
		b.Fatalf("got %d calls of done and %d last replies, want %d and 1", done, len(h.conn.replies), b.N)
	}
}

// sink accepts entries and keeps only the last.
type sink struct {
	*fakeRaft
	last *[]byte
}

func (s sink) Propose(entry []byte) error {
	*s.last = entry
	return nil
}

// TestManyGroups has a user create a directory where only the user's 200th group is allowed to. The
// call lists 16 groups. The entry carries the rest, as known to this node, to all replicas.
func TestManyGroups(t *testing.T) {
	const group = 5199
	var all []uint32
	for i := range uint32(200) {
		all = append(all, 5000+i)
	}

	for _, tt := range []struct {
		name  string
		named int // groups in the call
		rule  exportfs.Rule
		known []uint32
		want  nfsstatus.Status
	}{
		{"looked up", rpc.MaxGroups, exportfs.Rule{}, all, nfsstatus.OK},
		{"root squashed", rpc.MaxGroups, exportfs.Rule{Squash: exportfs.SquashRoot}, all, nfsstatus.OK},
		{"unknown here", rpc.MaxGroups, exportfs.Rule{}, nil, nfsstatus.ErrAccess},
		{"all are in the call", rpc.MaxGroups - 1, exportfs.Rule{}, all, nfsstatus.ErrAccess},
		{"no_manage_gids", rpc.MaxGroups, exportfs.Rule{NamedGroups: true}, all, nfsstatus.ErrAccess},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newHarness(t)
			h.own(1, group, 0o070)
			tt.rule.Export = h.rules[0].Export
			h.rules[0] = tt.rule

			resolved := make(chan struct{})
			h.g.cfg.Groups = func(netip.Addr, uint32) ([]uint32, <-chan struct{}) {
				select {
				case <-resolved:
					return tt.known, nil
				default:
					return nil, resolved
				}
			}

			h.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000, Groups: slices.Clone(all[:tt.named])}
			record := h.mkdir("a")
			off := volume.HeadroomBytes(1)
			buf := append(make([]byte, off), record...)
			req := h.decode(buf[off:], true /* mutates */)
			close(resolved)
			if req.PendingLookup != nil {
				<-req.PendingLookup
				h.g.ResolveIDs(req)
			}

			h.must(h.g.Propose(h.conn, req, buf, nil))
			h.applyAll()
			if got := nfsstatus.Status(h.status(h.lastReply())); got != tt.want {
				t.Errorf("status %d, want %d", got, tt.want)
			}
		})
	}
}
