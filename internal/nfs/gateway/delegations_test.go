package gateway

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
)

// visit opens and closes a file, and reports whether that has earned a delegation. The requests
// must not wait for the log.
func (s *session4) visit(name string) bool {
	s.t.Helper()

	before := s.index
	res := s.want(nfsv4.NFS4_OK, s.putfh(), open4(name, shareRead, 0, nil), &nfsv4.NfsArgop4_OP_GETFH{})
	s.openedBy(res).close(nfsv4.NFS4_OK)
	if s.index != before {
		s.t.Fatalf("opening %s caused %d log entries, want none", name, s.index-before)
	}

	granted := res.Resarray[2].(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4.Delegation
	return granted.GetDelegationType() == nfsv4.OPEN_DELEGATE_READ
}

func (s *session4) wantVisit(name string, delegated bool) {
	s.t.Helper()
	if s.visit(name) != delegated {
		s.t.Fatalf("the OPEN of %s is delegated: got %t, want %t", name, !delegated, delegated)
	}
}

// inUse checks the number of files that the replicated state holds, even if only for an offer.
func (h *harness) inUse(want int) {
	h.t.Helper()

	got := 0
	h.volume.View(func(tx *volume.Tx) {
		for ino := range tx.NextIno() {
			if h.g.cfg.NFS4.InUse(ino) {
				got++
			}
		}
	})

	if got != want {
		h.t.Fatalf("%d files are in use, want %d", got, want)
	}
}

func (h *harness) recalls() []locks.Recall { return h.g.current.Load().leader.Recalls() }

func TestOfferedDelegations(t *testing.T) {
	const ok, read, both = nfsv4.NFS4_OK, 1, 3
	// In each test, the reader a has just visited the first of the files f, g and h.
	for name, test := range map[string]func(h *harness, a, b *session4){
		"the first open of a neighbor gets one": func(h *harness, a, _ *session4) {
			h.entries(1, func() {})
			h.entries(0, func() { a.wantVisit("g", true /* delegated */) })
			a.wantVisit("g", false /* delegated */) // the client may be returning it
		},
		"nothing is granted before it is logged": func(h *harness, a, _ *session4) {
			h.g.Settle()
			a.wantVisit("g", false /* delegated */)
		},
		"offers end": func(h *harness, a, _ *session4) {
			h.settle()
			a.wantVisit("g", true /* delegated */)
			h.inUse(3)
			h.pass(5 * time.Second)
			h.inUse(1)
		},
		"a writer waits for a granted one": func(h *harness, a, b *session4) {
			h.settle()
			a.wantVisit("g", true /* delegated */)
			for _, between := range []func(){h.settle, h.settle, h.failOver} {
				between()
				b.want(nfsv4.NFS4ERR_DELAY, b.putfh(), open4("g", both, 0, nil))
			}
		},
		"any other is withdrawn without a recall": func(h *harness, a, b *session4) {
			h.settle()
			b.want(nfsv4.NFS4ERR_DELAY, b.putfh(), open4("g", both, 0, nil))
			a.wantVisit("g", false /* delegated */)
			if len(h.recalls()) > 0 {
				h.t.Fatalf("got the recalls %v, want none for an offer that was never granted", h.recalls())
			}

			h.settle()
			h.inUse(0)
			b.open("g", both)

			a.wantVisit("h", false /* delegated */) // no more guessing, but a file that is reopened gets one
			h.settle()
			a.wantVisit("h", false /* delegated */)
			h.settle()
			a.wantVisit("h", true /* delegated */)
		},
		"a file with an unlogged writer gets none": func(h *harness, a, b *session4) {
			b.open("g", both)
			h.settle()
			a.wantVisit("g", false /* delegated */)
		},
		"a writer cannot overtake an offer": func(h *harness, _, b *session4) {
			h.g.Settle()
			if h.submit(b.next(b.putfh(), open4("g", both, 0, nil))) != nil {
				h.t.Fatal("the writer's OPEN was answered at once, want it proposed behind the offer")
			}
		},
		"a change waits for an offer that is on its way": func(h *harness, _, b *session4) {
			h.g.Settle()
			c := h.g.Conflict(h.decode(b.next(b.putfh(), remove4("g")), true /* mutates */))
			if c == nil || !c.Remains() {
				h.t.Fatal("REMOVE has no conflict to wait for, want one with the proposed offer")
			}
			h.settle()
			if c.Remains() {
				h.t.Fatal("the conflict remains, want the offer withdrawn")
			}
		},
		"the next leader asks the client": func(h *harness, _, b *session4) {
			h.settle()
			h.failOver()
			b.want(nfsv4.NFS4ERR_DELAY, b.putfh(), open4("g", both, 0, nil))
			for _, r := range h.recalls() {
				h.g.current.Load().leader.DropDeniedOffer(&r)
			}
			h.settle()
			h.inUse(0)
		},
		"a reply is not logged without its grant": func(h *harness, a, _ *session4) {
			h.settle()
			a.open("g", read)
			h.pass(time.Second)
			h.failOver()
			if got := len(h.recalls()); got != 2 {
				h.t.Fatalf("got %d recalls after the failover, want 2", got)
			}
		},
		"a planned move leaves none in doubt": func(h *harness, a, _ *session4) {
			h.settle()
			a.wantVisit("g", true /* delegated */)
			h.raft.applied = h.applyEntry
			h.must(h.g.LogOpens(h.t.Context()))
			h.inUse(1)
		},
		"a full disk gets none": func(h *harness, a, _ *session4) {
			h.pass(nfs4.DefaultLease / 2)
			h.full = true
			h.entries(0, func() { a.wantVisit("g", false /* delegated */) })
		},
		"only what the caller can find is offered": func(h *harness, a, b *session4) {
			h.pass(nfs4.DefaultLease / 2)
			private := &nfsv4.NfsArgop4_OP_CREATE{Opcreate: nfsv4.Create4args{
				Objtype: &nfsv4.Createtype4_NF4DIR{}, Objname: "private",
				// mode 0700
				Createattrs: nfsv4.Fattr4{Attrmask: []uint32{0, 1 << (33 - 32)}, AttrVals: []byte{0, 0, 1, 0xc0}},
			}}
			h.auth.UID = 0
			b.want(ok, b.putfh(), private)
			b.want(ok, b.putfh(), &nfsv4.NfsArgop4_OP_SAVEFH{},
				&nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: "private"}},
				&nfsv4.NfsArgop4_OP_RENAME{Oprename: nfsv4.Rename4args{Oldname: "h", Newname: "h"}})

			h.auth.UID = 1000
			a.wantVisit("f", false /* delegated */)
			h.settle()
			h.inUse(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHarness(t)
			a := h.newCallableSession("a")
			b := h.newSessionOf("b")
			h.auth.UID = 1000
			for _, name := range []string{"f", "g", "h"} {
				b.create(name)
			}
			h.pass(time.Second)

			a.wantVisit("f", false /* delegated */)
			test(h, a, b)
		})
	}
}

// TestWebRoot counts the OPENs of a client that keeps its delegations. The log takes as long as
// five visits.
func TestWebRoot(t *testing.T) {
	const files, requests = 480, 1500
	h := newHarness(t)
	a := h.newCallableSession("a")
	b := h.newSessionOf("b")
	for i := range files {
		b.create(fmt.Sprint(i))
	}
	h.pass(time.Second)

	random := rand.New(rand.NewPCG(1, 2))
	names := random.Perm(files)
	popular := rand.NewZipf(random, 1.1, 4, files-1)
	delegated := make(map[int]bool)
	opens := 0
	before := h.index

	for range requests {
		if i := names[popular.Uint64()]; !delegated[i] {
			delegated[i] = a.visit(fmt.Sprint(i))
			opens++
			if opens%5 == 0 {
				h.applyAll()
			}
			h.g.Settle()
		}
	}

	t.Logf("%d OPENs of %d files, and %d entries", opens, len(delegated), h.index-before)
	if opens > len(delegated)*21/20 {
		t.Errorf("got %d OPENs of %d files, want at most 5%% more OPENs than files", opens, len(delegated))
	}
}
