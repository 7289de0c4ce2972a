package nlm

import (
	"bytes"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/base/inbound"
	"holdfast/internal/base/platform"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Datagrams that have the address, name and svid of a TCP client do not affect its lock.
func TestDatagramsSpareLocksOfTCP(t *testing.T) {
	s := newServer(t)
	s.locks("a", 1, false /* block */)

	s.transport = exportfs.TransportUDP
	s.unlocks("a", 1)
	// Over TCP, another state number would release the owner's locks.
	restarted := encode(t, &nlm.Nlm4Lockargs{Cookie: []byte("cookie"), Alock: s.lock("a", 1), State: 5})
	if st := s.result(s.log(rpc.ProgNLM, Version, procLock, restarted)); status(st) != denied {
		t.Errorf("a forged LOCK: got status %v, want NLM4_DENIED", st)
	}
	if st := s.locks("b", 1, false /* block */); status(st) != denied {
		t.Errorf("another client's LOCK: got status %v, want NLM4_DENIED", st)
	}
}

func TestDatagramsNeedValidHandles(t *testing.T) {
	s := newServer(t)
	c := s.newCaller(1, nil)
	s.p.caller.Store(c)
	s.transport = exportfs.TransportUDP
	s.locks("a", 1, false /* block */)

	valid := s.fh
	s.fh = bytes.Clone(valid)
	s.fh[len(s.fh)-1] ^= 1
	if st := s.unlocks("a", 1); status(st) != staleHandle {
		t.Errorf("UNLOCK with a guessed handle: got status %v, want NLM4_STALE_FH", st)
	}

	for want, fh := range [][]byte{s.fh, valid} {
		s.fh = fh
		args := encode(t, &nlm.Nlm4Unlockargs{Alock: s.lock("b", 1)})
		s.log(rpc.ProgNLM, Version, procUnlockMsg, args)
		ok := HasValidHandle(s.v, &rpc.Call{Prog: rpc.ProgNLM, Vers: Version, Proc: procUnlockMsg, Args: args})
		if len(c.messages) != want || ok != (want == 1) {
			t.Errorf("got %d callbacks, want %d; the handle is valid: got %t, want %t",
				len(c.messages), want, ok, want == 1)
		}
	}

	if st := s.locks("b", 1, false /* block */); status(st) != denied {
		t.Errorf("another client's LOCK: got status %v, want NLM4_DENIED", st)
	}
}

func TestRestartReleasesLocksOfUDP(t *testing.T) {
	s := newServer(t)
	s.transport = exportfs.TransportUDP
	s.locks("a.local", 1, false /* block */)

	e := xdr.NewEncoder(nil)
	e.String("a")
	e.Uint32(5)
	s.log(rpc.ProgNSM, MonitorVersion, procNotify, e.Bytes())

	if st := s.locks("b", 1, false /* block */); status(st) != granted {
		t.Errorf("LOCK after the holder's restart: got status %v, want NLM4_GRANTED", st)
	}
}

// NLM_FREE_ALL is ignored if the client has not restarted, whatever state number it carries.
func TestForgedFreeAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServer(t)
		client := s.newLockd()
		s.locks("a", 1, false /* block */)

		e := xdr.NewEncoder(nil)
		e.String("a")
		e.Uint32(3)
		req := &volume.Request{
			Client: s.client,
			Call:   rpc.Call{Prog: rpc.ProgNLM, Vers: Version, Proc: procFreeAll, Args: e.Bytes()},
		}

		for state, want := range map[int32]bool{3: false, 5: true} {
			client.state.Store(state)
			got := false
			NewNotifyVerifier(s.m, s.newCaller(client.port, nil).cfg).Check(s.ctx, req, func() { got = true })
			if got != want || !s.m.NeedsLogging(s.v, req) {
				t.Errorf("state %d: accepted is %t, want %t; NeedsLogging is %t, want true",
					state, got, want, s.m.NeedsLogging(s.v, req))
			}
		}
	})
}

// A client that calls over TCP may still listen only on UDP.
func TestCallbacksFallBackToUDP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := newServer(t)
		client := server.newLockd()
		applied := make(chan byte, 1)
		conn, err := platform.From(server.ctx).ListenUDP(server.ctx, "udp4", fmt.Sprint("127.0.0.1:", client.port),
			net.ListenConfig{})
		if err != nil {
			t.Fatal(err)
		}

		client.udpOnly.Store(true)
		var work sync.WaitGroup
		defer work.Wait()
		defer conn.Close()
		work.Go(func() {
			_ = inbound.ServeDatagrams(server.ctx, conn, 1024, func(d inbound.Datagram) {
				var call rpc.Call
				if rpc.ParseCall(bytes.Clone(d.Data), &call) != nil {
					return
				}

				var e xdr.Encoder
				rpc.AppendAccepted(&e, call.XID, rpc.Success)
				if call.Prog == rpc.ProgPortmap {
					e.Uint32(uint32(client.port))
				} else if call.Proc != procNull {
					client.calls <- call
					e.Uint64(uint64(granted)) // after an empty cookie
				}
				_, _, _ = conn.WriteMsgUDPAddrPort(e.Bytes(), nil, d.From)
			})
		})

		defer server.lead(client.port, applied)()
		server.locks("a", 1, false /* block */)
		server.locks("b", 1, true /* block */)
		server.log(rpc.ProgNLM, Version, procUnlockMsg, encode(t, &nlm.Nlm4Unlockargs{Alock: server.lock("a", 1)}))

		got := []uint32{client.next(t).Proc, client.next(t).Proc}
		if !slices.Contains(got, procGranted) || !slices.Contains(got, procUnlockMsg+messageStep) {
			t.Errorf("the client got the procedures %v, want NLM_GRANTED and NLM_UNLOCK_RES", got)
		}
		if kind := <-applied; kind != commandAckGrant {
			t.Errorf("the grant ended with command %d, want commandAckGrant", kind)
		}
	})
}

func TestDatagramsShareOneBudget(t *testing.T) {
	s := newServer(t)
	s.transport = exportfs.TransportUDP
	for i := 0; status(s.reads(fmt.Sprint("forged", i), 1)) == granted; i++ {
		if i > locks.DefaultLimits.Clients {
			t.Fatalf("%d forged clients got a lock, want at most %d", i+1, locks.DefaultLimits.Clients+1)
		}
	}

	s.transport = exportfs.TransportPlain
	if st := s.reads("a", 1); status(st) != granted {
		t.Errorf("a lock over TCP from the same address: got status %v, want NLM4_GRANTED", st)
	}
}
