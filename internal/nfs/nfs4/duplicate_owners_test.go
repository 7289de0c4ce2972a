package nfs4

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// TestDuplicateOwners connects machines that share a client owner. Each word describes one
// connection attempt: the last byte of the machine's address and its current verifier.
func TestDuplicateOwners(t *testing.T) {
	for _, test := range []struct {
		name, come string
		pause      time.Duration
		want       string
	}{
		{"two clones", "1a 2b 1a 2b 1a", time.Minute, "[192.0.2.1 192.0.2.2] 3"},
		{"many clones", "1a 2b 3c 4d 3c 1a 4d", time.Minute, "[192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.4] 3"},
		{"two behind one address", "1a 1b 1a 1b 1a", time.Minute, "[192.0.2.1] 3"},
		{"not yet", "1a 2b 1a 2b", time.Minute, ""},
		{"a machine that restarts all the time", "1a 1b 1c 1d 1e 1f 1g 1h", time.Second, ""},
		{"a machine with two addresses", "1a 2a 1a 2a 1a 2a 1a 2a", time.Second, ""},
		{"a machine that moves and restarts", "1a 2b 1c 2d 1e 2f", time.Second, ""},
		{"a machine that purges what it had", "1a 1\xff 1a 1\xff 1a 1\xff 1a 1\xff 1a", time.Second, ""},
		{"seldom", "1a 2b 1a 2b 1a 2b 1a", time.Hour, ""},
	} {
		s := newLeaderServer(t)
		for _, word := range strings.Fields(test.come) {
			s.from = netip.MustParseAddrPort(fmt.Sprintf("192.0.2.%c:700", word[0]))
			verifier := [8]byte([]byte(strings.Repeat(word[1:], 8)))
			res := s.compound(2, exchangeID("web", verifier, 0))
			ok := res.Resarray[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
			if st := nfsstatus.Status(s.compound(2, createSession(ok.EirClientid, ok.EirSequenceid)).Status); st != nfsstatus.OK {
				t.Fatalf("%s: %s: status %d", test.name, word, st)
			}
			s.now += int64(test.pause)
		}
		got := ""
		for _, n := range s.p.DuplicateOwners() {
			got = fmt.Sprint(n.Addresses, " ", n.Returns)
		}
		if got != test.want {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
}

// TestOwnerInUse has a machine claim the client owner of a running machine. It must wait until the
// original stops responding.
func TestOwnerInUse(t *testing.T) {
	s := newLeaderServer(t)
	conn := newFakeConn(t)
	other := newFakeConn(t)
	conn.nulls = make(chan error)
	web := s.session(conn, "web")
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); s.f.Run(ctx) }()
	defer func() { cancel(); <-done }()

	s.from = netip.MustParseAddrPort("192.0.2.2:700")
	come := func() (uint64, uint32, nfsstatus.Status) {
		s.mono += int64(time.Second)
		res := s.through(other, exchangeID("web", [8]byte{2}, 0))
		if res.Status != nfsv4.NFS4_OK {
			return 0, 0, nfsstatus.Status(res.Status)
		}
		ok := res.Resarray[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
		return ok.EirClientid, ok.EirSequenceid, nfsstatus.OK
	}
	for range 5 {
		if _, _, st := come(); st != nfsstatus.ErrDelay {
			t.Fatalf("status %d while the other is there", st)
		}
		conn.nulls <- nil
		s.await(func() bool { return !s.f.probes[locks.ClientID(web.id)].pending })
	}
	if n := s.p.DuplicateOwners(); len(n) != 1 || len(n[0].Addresses) != 2 {
		t.Errorf("duplicate client owners: %+v", n)
	}

	// The original briefly loses its connection. The new machine gets only an unconfirmed record.
	s.f.ConnClosed(conn)
	id, seq, st := come()
	if st != nfsstatus.OK {
		t.Fatalf("status %d while the other is not there", st)
	}
	bind := &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: web.session, BctsaDir: 3}}
	s.through(conn, bind)
	if st := nfsstatus.Status(s.through(other, createSession(id, seq)).Status); st != nfsstatus.ErrDelay {
		t.Errorf("CREATE_SESSION: status %d", st)
	}
	conn.nulls <- nil
	s.await(func() bool { return !s.f.probes[locks.ClientID(web.id)].pending })
	s.want(nfsstatus.OK, 0, s.through(conn, web.sequence(), putrootfh()))

	// The original disappears without notifying the server.
	if _, _, st = come(); st != nfsstatus.ErrDelay {
		t.Errorf("status %d", st)
	}
	conn.nulls <- errors.New("no answer")
	s.await(func() bool { return s.f.probes[locks.ClientID(web.id)].failed })
	if id, seq, st = come(); st != nfsstatus.OK {
		t.Fatalf("status %d although the existing client does not respond", st)
	}
	if st := nfsstatus.Status(s.through(other, createSession(id, seq)).Status); st != nfsstatus.OK {
		t.Errorf("CREATE_SESSION: status %d", st)
	}
	s.want(nfsstatus.ErrBadSession, 0, s.through(conn, web.sequence(), putrootfh()))
}

// await waits for the Leader's goroutines to make a condition true.
func (s *leaderServer) await(is func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); runtime.Gosched() {
		s.f.mu.Lock()
		ok := is()
		s.f.mu.Unlock()
		if ok {
			return
		}
	}
	s.t.Fatal("it does not happen")
}
