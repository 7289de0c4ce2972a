package nfs4

import (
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
		name, attempts string
		pause          time.Duration
		want           string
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
		for _, word := range strings.Fields(test.attempts) {
			s.from = netip.MustParseAddrPort(fmt.Sprintf("192.0.2.%c:700", word[0]))
			verifier := [8]byte([]byte(strings.Repeat(word[1:], 8)))
			res := s.compound(2, exchangeID("web", verifier, 0))
			exchanged := exchangeIDOf(res.Resarray[0])

			status := s.compoundStatus(2, createSession(exchanged.EirClientid, exchanged.EirSequenceid))
			if status != nfsstatus.OK {
				t.Fatalf("%s: CREATE_SESSION of %s: got %v, want NFS4_OK", test.name, word, status)
			}
			s.now += int64(test.pause)
		}

		got := ""
		for _, duplicate := range s.program.DuplicateOwners() {
			got = fmt.Sprint(duplicate.Addresses, " ", duplicate.Returns)
		}
		if got != test.want {
			t.Errorf("%s: %q, want %q", test.name, got, test.want)
		}
	}
}

// TestOwnerInUse has a machine claim the client owner of a running machine. It must wait until the
// original stops responding.
func TestOwnerInUse(t *testing.T) {
	server := newLeaderServer(t)
	conn := newFakeConn(t)
	other := newFakeConn(t)
	conn.nulls = make(chan error)
	web := server.session(conn, "web")
	defer server.run()()

	server.from = netip.MustParseAddrPort("192.0.2.2:700")
	claimOwner := func() (uint64, uint32, nfsstatus.Status) {
		server.mono += int64(time.Second)
		res := server.through(other, exchangeID("web", [8]byte{2}, 0))
		if res.Status != nfsv4.NFS4_OK {
			return 0, 0, nfsstatus.Status(res.Status)
		}
		exchanged := exchangeIDOf(res.Resarray[0])
		return exchanged.EirClientid, exchanged.EirSequenceid, nfsstatus.OK
	}

	for range 5 {
		if _, _, st := claimOwner(); st != nfsstatus.ErrDelay {
			t.Fatalf("EXCHANGE_ID while the original responds: got %v, want NFS4ERR_DELAY", st)
		}
		conn.nulls <- nil
		server.await(func() bool { return !server.leader.probes[locks.ClientID(web.id)].pending })
	}
	if got := server.program.DuplicateOwners(); len(got) != 1 || len(got[0].Addresses) != 2 {
		t.Errorf("duplicate client owners: got %+v, want one with two addresses", got)
	}

	// The original briefly loses its connection. The new machine gets only an unconfirmed record.
	server.leader.ConnClosed(conn)
	id, seq, st := claimOwner()
	if st != nfsstatus.OK {
		t.Fatalf("EXCHANGE_ID while the original is disconnected: got %v, want NFS4_OK", st)
	}

	server.bind(conn, web)
	if st := nfsstatus.Status(server.through(other, createSession(id, seq)).Status); st != nfsstatus.ErrDelay {
		t.Errorf("CREATE_SESSION after the original has reconnected: got %v, want NFS4ERR_DELAY", st)
	}
	conn.nulls <- nil
	server.await(func() bool { return !server.leader.probes[locks.ClientID(web.id)].pending })
	server.want(nfsstatus.OK, 0, server.through(conn, web.sequence(), putrootfh()))

	// The original disappears without notifying the server.
	if _, _, st = claimOwner(); st != nfsstatus.ErrDelay {
		t.Errorf("EXCHANGE_ID before the probe has failed: got %v, want NFS4ERR_DELAY", st)
	}

	conn.nulls <- errors.New("no answer")
	server.await(func() bool { return server.leader.probes[locks.ClientID(web.id)].failed })
	if id, seq, st = claimOwner(); st != nfsstatus.OK {
		t.Fatalf("EXCHANGE_ID after the probe has failed: got %v, want NFS4_OK", st)
	}
	if st := nfsstatus.Status(server.through(other, createSession(id, seq)).Status); st != nfsstatus.OK {
		t.Errorf("CREATE_SESSION after the probe has failed: got %v, want NFS4_OK", st)
	}
	server.want(nfsstatus.ErrBadSession, 0, server.through(conn, web.sequence(), putrootfh()))
}

// await waits for the Leader's goroutines to make a condition true.
func (s *leaderServer) await(condition func() bool) {
	s.t.Helper()
	deadline := time.Now().Add(time.Minute)
	for time.Now().Before(deadline) {
		s.leader.mu.Lock()
		ok := condition()
		s.leader.mu.Unlock()
		if ok {
			return
		}
		runtime.Gosched()
	}

	s.t.Fatal("the awaited condition is still false after a minute")
}
