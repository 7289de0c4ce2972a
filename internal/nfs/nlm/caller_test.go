package nlm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// lockd is a client's lock manager, and its port mapper at the same port.
type lockd struct {
	port   uint16
	calls  chan rpc.Call
	answer chan nlm.Nlm4Stats // answers to the calls that need one
	state  atomic.Int32       // state of its status monitor; 0 if it has no monitor
	dead   atomic.Bool        // its connections stay open, and nothing is answered

	udpOnly atomic.Bool // nothing is registered for TCP
}

func (s *server) newLockd() *lockd {
	t := s.t
	listener := platformtest.Listen(s.ctx, t, "127.0.0.1:0")
	client := &lockd{
		port:   listener.Addr().(*net.TCPAddr).AddrPort().Port(),
		calls:  make(chan rpc.Call, 8),
		answer: make(chan nlm.Nlm4Stats, 8),
	}

	server := rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: client}})
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(s.ctx)
	go func() {
		defer close(done)
		_ = server.Serve(ctx, listener) // a failure shows up as a missing answer
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	return client
}

// Handle answers as the port mapper and the status monitor, and passes NLM calls on to the test.
func (l *lockd) Handle(conn *rpc.Conn, record rpc.Record) {
	defer record.Done()
	var call rpc.Call
	if err := rpc.ParseCall(bytes.Clone(record.Bytes()), &call); err != nil {
		conn.Fail(err)
		return
	}

	var e xdr.Encoder
	rpc.AppendAccepted(&e, call.XID, rpc.Success)
	state := l.state.Load()
	seeksMonitor := call.Prog == rpc.ProgPortmap && binary.BigEndian.Uint32(call.Args) == rpc.ProgNSM
	unregistered := (seeksMonitor && state == 0) || l.udpOnly.Load()
	switch {
	case unregistered:
		e.Uint32(0)
	case call.Prog == rpc.ProgPortmap:
		e.Uint32(uint32(l.port))
	case call.Prog == rpc.ProgNSM:
		e.Uint32(0)
		e.Uint32(uint32(state))
	}

	if l.dead.Load() {
		return
	}
	if call.Prog != rpc.ProgNLM || call.Proc == procNull {
		_ = conn.Send(e.Bytes())
		return
	}

	l.calls <- call
	if call.Proc == procGranted {
		e.Opaque(nil)
		e.Uint32(uint32(<-l.answer))
		_ = conn.Send(e.Bytes())
	}
}

// next waits for the next NLM call that the client receives.
func (l *lockd) next(t *testing.T) rpc.Call {
	t.Helper()
	select {
	case c := <-l.calls:
		return c
	case <-time.After(10 * time.Second):
		t.Fatal("the client received no callback")
		return rpc.Call{}
	}
}

// lead runs a Caller as a leader does, and returns a function that stops it. Each logged command is
// sent to applied.
func (s *server) lead(port uint16, applied chan<- byte) (stop func()) {
	return s.run(s.newCaller(port, applied))
}

func (s *server) newCaller(port uint16, applied chan<- byte) *Caller {
	return NewCaller(s.p, CallerConfig{
		Volume: s.v, MapperPort: port, Log: slog.New(slog.DiscardHandler),
		From: func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} },
		Propose: func(command []byte) error {
			s.apply(&volume.Entry{
				Kind:    volume.EntryCommand,
				Payload: volume.CommandPayload(rpc.ProgNLM, Version, command),
			})
			applied <- command[0]
			return nil
		},
	})
}

func (s *server) run(c *Caller) (stop func()) {
	s.p.caller.Store(c) // Run does this too, but asynchronously
	ctx, cancel := context.WithCancel(s.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Run(ctx)
	}()

	return func() {
		cancel()
		<-done
	}
}

// A waiting client is called when its lock is granted, by the next leader if the first could not
// reach it. Once notified, it is not called again.
func TestGranted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer(t)
		client := server.newLockd()
		applied := make(chan byte, 1)
		server.locks("a", 1, false /* block */)
		server.locks("b", 4, true /* block */)
		server.unlocks("a", 1)

		stop := server.lead(client.port, applied) // finds the lock already granted
		call := client.next(t)
		var args nlm.Nlm4Testargs
		if n, err := args.ReadFrom(bytes.NewReader(call.Args)); err != nil || int(n) != len(call.Args) {
			t.Fatalf("decoded %d bytes of the callback (%v), want all %d", n, err, len(call.Args))
		}
		lock := args.Alock
		sameOwner := lock.CallerName == "b" && lock.Svid == 4 && string(lock.Oh) == "b"
		sameLock := args.Exclusive && bytes.Equal(lock.Fh, server.fh)
		if call.Proc != procGranted || !sameOwner || !sameLock {
			t.Errorf("got procedure %d with %+v, want NLM_GRANTED for the exclusive lock of b's process 4",
				call.Proc, args)
		}

		client.answer <- nlm.NLM4_DENIED // an earlier leader has notified the client
		if got := <-applied; got != commandAckGrant {
			t.Errorf("got command %d, want commandAckGrant", got)
		}

		server.locks("a", 1, true /* block */)
		server.unlocks("b", 4)
		if call := client.next(t); call.Proc != procGranted {
			t.Errorf("got procedure %d, want NLM_GRANTED", call.Proc)
		}
		client.answer <- nlm.NLM4_GRANTED
		<-applied

		stop()
		if g := server.p.locks.GrantsV3(server.v); len(g) > 0 {
			t.Errorf("got the unacknowledged grants %+v, want none", g)
		}
		wantStat(t, "the lock that was granted", server.locks("b", 1, false /* block */), nlm.NLM4_DENIED)
	})
}

// A client that disappears while waiting does not block other clients.
func TestVanishedWaiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer(t)
		applied := make(chan byte, 1)
		ln := platformtest.Listen(server.ctx, t, "127.0.0.1:0")
		port := ln.Addr().(*net.TCPAddr).AddrPort().Port()
		if err := ln.Close(); err != nil {
			t.Fatal(err)
		}

		caller := server.newCaller(port, applied)
		caller.grantTimeout = 0
		// No client can be called, so b would lose its grant next. Only the first command is
		// logged.
		var logged atomic.Bool
		propose := caller.cfg.Propose
		caller.cfg.Propose = func(command []byte) error {
			if logged.Swap(true) {
				return errors.New("the log is closed")
			}
			return propose(command)
		}
		stop := server.run(caller)
		defer stop()

		// The client may already have been notified of a grant that exists when the leader starts.
		server.locks("a", 1, false /* block */)
		server.locks("gone", 1, true /* block */)
		server.locks("b", 1, true /* block */)
		server.unlocks("a", 1)
		if got := <-applied; got != commandRevokeGrant {
			t.Fatalf("got command %d, want commandRevokeGrant", got)
		}
		if g := server.p.locks.GrantsV3(server.v); len(g) != 1 || g[0].Name != "b" {
			t.Errorf("grants %+v, want b's", g)
		}
	})
}

// A _MSG request is answered with a call.
func TestMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		client := s.newLockd()
		stop := s.lead(client.port, nil)
		defer stop()

		lock := encode(t, &nlm.Nlm4Lockargs{Cookie: []byte("cookie"), Exclusive: true, Alock: s.lock("mac", 1)})
		if results := s.log(rpc.ProgNLM, Version, procLock+messageStep, lock); len(results) > 0 {
			t.Errorf("NLM_LOCK_MSG: got the results %x, want none", results)
		}
		call := client.next(t)
		if call.Proc != 12 {
			t.Errorf("procedure %d, want NLM_LOCK_RES", call.Proc)
		}
		wantStat(t, "lock", s.result(call.Args), nlm.NLM4_GRANTED)

		s.read(procTestMsg, encode(t, &nlm.Nlm4Testargs{Cookie: []byte("cookie"), Alock: s.lock("b", 1)}))
		var res nlm.Nlm4Testres
		if call = client.next(t); call.Proc != 11 {
			t.Errorf("procedure %d, want NLM_TEST_RES", call.Proc)
		}
		if _, err := res.ReadFrom(bytes.NewReader(call.Args)); err != nil {
			t.Fatal(err)
		}
		if _, held := res.TestStat.(*nlm.Nlm4Testrply_NLM4_DENIED); !held {
			t.Errorf("NLM_TEST_RES: got %+v, want NLM4_DENIED", res.TestStat)
		}
	})
}

// A machine that accepts connections but never responds does not delay other clients'
// notifications.
func TestSilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer(t)
		client := server.newLockd()
		silentAddr := netip.AddrPortFrom(netip.MustParseAddr("127.0.6.2"), client.port)
		silent := platformtest.Listen(server.ctx, t, silentAddr.String())
		defer silent.Close() // the test never calls Accept, but the kernel completes connections
		stop := server.lead(client.port, make(chan byte, 1))
		defer stop()

		server.locks("b", 1, false /* block */)
		responsive := server.client
		server.client = netip.MustParseAddrPort("127.0.6.2:700")
		for svid := range int32(locks.DefaultLimits.V3WaitsPerHost) {
			wantStat(t, "a wait", server.reads("silent", svid), nlm.NLM4_BLOCKED)
		}
		wantStat(t, "one too many", server.reads("silent", -1), nlm.NLM4_DENIED_NOLOCKS)
		for range maxRepliesPerClient { // plus the maximum number of replies, which it does not read
			server.read(procTestMsg, encode(t, &nlm.Nlm4Testargs{
				Cookie: []byte("cookie"),
				Alock:  server.lock("silent", 1),
			}))
		}

		server.client = responsive
		wantStat(t, "a wait behind it", server.reads("c", 1), nlm.NLM4_BLOCKED)
		began := time.Now()
		server.unlocks("b", 1)
		if call := client.next(t); call.Proc != procGranted || time.Since(began) > 10*time.Millisecond {
			t.Errorf("got procedure %d after %v, want NLM_GRANTED within 10ms", call.Proc, time.Since(began))
		}
		client.answer <- nlm.NLM4_GRANTED

		server.read(procTestMsg, encode(t, &nlm.Nlm4Testargs{Cookie: []byte("cookie"), Alock: server.lock("c", 1)}))
		if call := client.next(t); call.Proc != procTestRes {
			t.Errorf("procedure %d, want NLM_TEST_RES", call.Proc)
		}
	})
}

// A grant to a client that died while waiting goes to the next requester, even if the leader still
// has a connection to the dead client.
func TestDeadWaiter(t *testing.T) {
	for name, waits := range map[string]bool{"another client waits": true, "another client tries": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer(t)
				client := s.newLockd()
				applied := make(chan byte, 4)
				defer s.lead(client.port, applied)()
				s.read(procTestMsg, encode(t, &nlm.Nlm4Testargs{Cookie: []byte("cookie"), Alock: s.lock("dead", 1)}))
				client.next(t) // there is a connection now

				s.locks("a", 1, false /* block */)
				for svid := range int32(3) {
					s.locks("dead", svid, true /* block */)
				}

				client.dead.Store(true)
				s.unlocks("a", 1)
				s.locks("b", 1, waits)
				select {
				case <-applied:
				case <-time.After(contestedTimeout + 10*time.Millisecond):
					t.Fatalf("the dead client keeps the lock, want its grant revoked after %v", contestedTimeout)
				}
				wantStat(t, "the next client", s.locks("b", 1, false /* block */), nlm.NLM4_GRANTED)
			})
		})
	}
}

// TestWaiterBehindFirewall checks that a client that cannot be called, but polls, gets the lock in
// the end although another one wants it.
func TestWaiterBehindFirewall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		client := s.newLockd()
		applied := make(chan byte, 4)
		defer s.lead(client.port, applied)()
		client.dead.Store(true)
		// contend lets the polling client wait, and another one ask once the lock is granted.
		contend := func() {
			wantStat(t, "the holder", s.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)
			s.locks("polls", 1, true /* block */)
			s.unlocks("a", 1)
			s.locks("b", 1, false /* block */)
		}

		contend()
		<-applied

		contend()
		select {
		case <-applied:
			t.Fatal("the grant was revoked a second time, want it kept for the next poll")
		case <-time.After(2 * contestedTimeout):
		}
		wantStat(t, "the next poll", s.locks("polls", 1, true /* block */), nlm.NLM4_GRANTED)
	})
}
