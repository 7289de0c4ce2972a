package gateway

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	wantReadDelegation = nfsv4.OPEN4_SHARE_ACCESS_WANT_READ_DELEG
	wantOpenXor        = 0x200000
	noOpenStateid      = 0x10
)

// oldFiles returns a volume that delegates only old files and has some, with a Linux client and
// another one.
func oldFiles(t *testing.T, version uint32, names ...string) (h *harness, linux, other *session4) {
	h = newHarnessAt(t, version)
	h.onlyOld = true
	linux = h.newCallableSession("Linux NFSv4.2 a")
	other = h.newCallableSession("b")
	for _, name := range names {
		file := other.openWith(open4(name, shareBoth, 0, unchecked))
		file.write(nfsv4.NFS4_OK)
		file.close(nfsv4.NFS4_OK)
	}
	h.pass(2 * time.Hour)
	return h, linux, other
}

// grant is the result of an OPEN for reading.
type grant struct {
	*opened
	delegation         nfsv4.Stateid4
	delegated, hasOpen bool
}

func (s *session4) grantIn(res *nfsv4.Compound4res) grant {
	result := res.Resarray[2].(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4
	got := grant{opened: s.openedBy(res), hasOpen: result.Rflags&noOpenStateid == 0}
	if read, ok := result.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_READ); ok {
		got.delegated = true
		got.delegation = read.Read.Stateid
	}
	return got
}

// ask opens a file for reading, with further bits of share_access.
func (s *session4) ask(name string, wants uint32) grant {
	s.t.Helper()
	return s.grantIn(s.want(nfsv4.NFS4_OK, s.putfh(), open4(name, shareRead|wants, 0, nil),
		&nfsv4.NfsArgop4_OP_GETFH{}))
}

// claim reports a local open, as a client does when its delegation is recalled.
func (g grant) claim() *opened {
	g.s.t.Helper()
	open := open4("", shareRead|wantOpenXor, 0, nil)
	open.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_DELEG_CUR_FH{OcDelegateStateid: g.delegation}
	return g.s.openedBy(g.s.want(nfsv4.NFS4_OK, g.fh, open, &nfsv4.NfsArgop4_OP_GETFH{}))
}

func (g grant) giveBack() {
	g.s.t.Helper()
	args := nfsv4.Delegreturn4args{DelegStateid: g.delegation}
	g.s.want(nfsv4.NFS4_OK, g.fh, &nfsv4.NfsArgop4_OP_DELEGRETURN{Opdelegreturn: args})
}

func (o *opened) lockShared(status nfsv4.Nfsstat4) {
	o.s.t.Helper()
	owner := nfsv4.OpenToLockOwner4{OpenStateid: o.sid, LockOwner: nfsv4.LockOwner4{Owner: []byte("locker")}}
	args := nfsv4.Lock4args{Locktype: nfsv4.READ_LT, Length: 1, Locker: &nfsv4.Locker4_TRUE{OpenOwner: owner}}
	o.s.want(status, o.fh, &nfsv4.NfsArgop4_OP_LOCK{Oplock: args})
}

// lockV3 takes and releases a shared NLM lock.
func (s *session4) lockV3(name string) {
	const progNLM, procLock, procUnlock = 100021, 2, 4
	file := s.open(name, shareRead)
	file.close(nfsv4.NFS4_OK)
	handle := string(file.fh.(*nfsv4.NfsArgop4_OP_PUTFH).Opputfh.Object)

	lock := list{"host", handle, "owner", 1, uint64(0), uint64(1)}
	send := func(proc uint32, args list) {
		var e xdr.Encoder
		s.xid++
		rpc.AppendCall(&e, s.xid, progNLM, 4, proc, &s.auth)
		e.Raw(args.bytes())
		s.submit(e.Bytes())
		s.applyAll()
		s.lastReply()
	}
	send(procLock, list{"cookie", 0, 0, lock, 0, 1})
	send(procUnlock, list{"cookie", lock})
}

// onBothPaths runs a test for delegations that are offered, and for those that the log grants.
func onBothPaths(t *testing.T, name string, test func(t *testing.T, wants uint32)) {
	t.Run(name+"/offered", func(t *testing.T) { test(t, 0) })
	t.Run(name+"/logged", func(t *testing.T) { test(t, wantReadDelegation) })
}

// causeOffers opens the file "first", unless the test's OPENs ask the log for their delegations.
func (s *session4) causeOffers(wants uint32) {
	if wants&wantReadDelegation == 0 {
		s.visit("first")
		s.settle()
	}
}

func TestOnlyOldFilesAreDelegated(t *testing.T) {
	const ok = nfsv4.NFS4_OK
	write := func(s *session4) {
		file := s.open("f", shareBoth)
		file.write(ok)
		file.close(ok)
	}
	lockFor := func(d time.Duration) func(*session4) {
		return func(s *session4) {
			file := s.open("f", shareRead)
			file.lockShared(ok)
			s.pass(d)
			file.close(ok)
		}
	}
	recall := func(s *session4) {
		held := s.newCallableSession("Linux NFSv4.2 c").ask("f", wantReadDelegation|wantOpenXor)
		s.want(nfsv4.NFS4ERR_DELAY, s.putfh(), open4("f", shareBoth, 0, nil))
		held.giveBack()
	}

	for name, use := range map[string]func(*session4){
		"written":         write,
		"locked":          lockFor(0),
		"unlocked":        lockFor(2 * time.Hour),
		"locked with NLM": func(s *session4) { s.lockV3("f") },
		"recalled":        recall,
	} {
		onBothPaths(t, name, func(t *testing.T, wants uint32) {
			h, _, user := oldFiles(t, clusterversion.Newest, "first", "f")
			use(user)
			h.volume.View(func(tx *volume.Tx) { h.must(h.g.cfg.NFS4.Load(tx)) })
			h.failOver()
			linux := h.newCallableSession("Linux NFSv4.2 d")
			other := h.newCallableSession("e")

			h.pass(59 * time.Minute)
			linux.causeOffers(wants)
			if wants == 0 {
				h.inUse(1) // Only "first" is offered.
			}
			early := linux.ask("f", wants)
			if early.delegated {
				t.Fatal("got a delegation after 59 minutes, want none")
			}
			early.close(ok)

			h.pass(22 * time.Minute)
			linux.causeOffers(wants)
			if !linux.ask("f", wants).delegated {
				t.Error("got no delegation after 81 minutes, want one")
			}
			other.causeOffers(wants)
			if other.ask("f", wants).delegated {
				t.Error("a client other than Linux got a delegation, want none")
			}
		})
	}
}

func TestOldFilesWaitForTheUpgrade(t *testing.T) {
	onBothPaths(t, "release 1.0", func(t *testing.T, wants uint32) {
		h, linux, _ := oldFiles(t, clusterversion.Oldest, "first", "f")
		linux.want(nfsv4.NFS4ERR_INVAL, linux.putfh(), open4("f", shareRead|wantOpenXor, 0, nil))
		linux.causeOffers(wants)
		file := linux.ask("f", wants)
		if file.delegated {
			t.Error("got a delegation, want none")
		}

		file.lockShared(nfsv4.NFS4_OK)
		h.volume.View(func(tx *volume.Tx) {
			if h.g.cfg.NFS4.LockManager().Table.Delegations.RecentlyLocked(tx.NextIno()-1, tx.Now()) {
				t.Error("the lock was recorded, want no record that release 1.0 cannot load")
			}
		})
	})
}

func TestDelegationInPlaceOfOpen(t *testing.T) {
	const ok = nfsv4.NFS4_OK
	for name, between := range map[string]func(*harness){
		"one leader": func(h *harness) { h.pass(10 * time.Second) },
		"failover":   (*harness).failOver,
		"full disk":  func(h *harness) { h.full = true },
	} {
		onBothPaths(t, name, func(t *testing.T, wants uint32) {
			h, linux, other := oldFiles(t, clusterversion.Newest, "first", "f")
			linux.causeOffers(wants)
			request := linux.next(linux.putfh(), open4("f", shareRead|wants|wantOpenXor, 0, nil),
				&nfsv4.NfsArgop4_OP_GETFH{})
			reply := h.serve(request)
			if again := h.serve(request); !reflect.DeepEqual(again, reply) {
				t.Fatalf("the retry got %+v, want %+v", again, reply)
			}
			held := linux.grantIn(reply)
			if !held.delegated || held.hasOpen || held.sid != (nfsv4.Stateid4{}) {
				t.Fatalf("got %+v, want only a delegation", held)
			}

			between(h)
			h.loggedOpens(0)
			held.sid = held.delegation
			held.read(ok)

			// The local open and its lock outlast the removal of the file.
			other.want(nfsv4.NFS4ERR_DELAY, other.putfh(), remove4("f"))
			file := held.claim()
			file.lockShared(ok)
			held.giveBack()
			other.remove("f")
			h.pass(2 * nfs4.DefaultLease)
			file.read(ok)
			file.close(ok)
			h.pass(2 * nfs4.DefaultLease)
			file.read(nfsv4.NFS4ERR_STALE)
		})
	}

	onBothPaths(t, "an earlier open stays", func(t *testing.T, wants uint32) {
		_, linux, _ := oldFiles(t, clusterversion.Newest, "first", "f")
		linux.causeOffers(wants)
		linux.ask("f", nfsv4.OPEN4_SHARE_ACCESS_WANT_NO_DELEG)
		held := linux.ask("f", wants|wantOpenXor)
		if !held.delegated || !held.hasOpen {
			t.Fatalf("got %+v, want a delegation and an open", held)
		}
		held.close(ok)
	})
}

// A Linux holder may make the change through another mount, which has its own cache.
func TestChangeByTheHolder(t *testing.T) {
	for _, test := range []struct {
		owner   string
		version uint32
		want    nfsv4.Nfsstat4
	}{
		{"Linux NFSv4.2 c", clusterversion.Newest, nfsv4.NFS4ERR_DELAY},
		{"Linux NFSv4.2 c", clusterversion.Oldest, nfsv4.NFS4_OK},
		{"another system", clusterversion.Newest, nfsv4.NFS4_OK},
	} {
		h, _, _ := oldFiles(t, test.version, "f")
		h.onlyOld = false
		holder := h.newCallableSession(test.owner)
		holder.ask("f", wantReadDelegation)

		request := holder.next(holder.putfh(), remove4("f"))
		waits := h.g.Conflict(h.decode(request, true /* mutates */)) != nil
		h.applyAll()
		got := h.serve(request).Status
		if got != test.want || waits != (got == nfsv4.NFS4ERR_DELAY) {
			t.Errorf("%+v: got status %d, with a conflict: %v", test, got, waits)
		}
	}
}

func TestRefusedClaimRevokes(t *testing.T) {
	for version, want := range map[uint32]nfsv4.Nfsstat4{
		clusterversion.Oldest: nfsv4.NFS4ERR_DELAY,
		clusterversion.Newest: nfsv4.NFS4_OK,
	} {
		h, linux, other := oldFiles(t, version, "f", "g")
		h.onlyOld = false
		held := linux.ask("f", wantReadDelegation)

		h.rules[0].Export++ // The export no longer admits the client.
		claim := open4("", shareRead, 0, nil)
		claim.Opopen.Claim = &nfsv4.OpenClaim4_CLAIM_DELEG_CUR_FH{OcDelegateStateid: held.delegation}
		status := h.serve(linux.next(held.fh, claim)).Status
		h.rules[0].Export--

		other.want(want, other.putfh(), remove4("f"))
		if revoked := status == nfsv4.NFS4ERR_DELEG_REVOKED; revoked != (want == nfsv4.NFS4_OK) {
			t.Errorf("version %d: the claim got status %d", version, status)
		}
		if !other.ask("g", wantReadDelegation).delegated {
			t.Errorf("version %d: the holder's address gets no more delegations", version)
		}
	}
}

func TestEmptyFileIsNotOld(t *testing.T) {
	h, linux, other := oldFiles(t, clusterversion.Newest)
	other.create("lock")
	h.pass(2 * time.Hour)
	if linux.ask("lock", wantReadDelegation).delegated {
		t.Error("got a delegation, want none")
	}
}

func TestLocksUnderDelegation(t *testing.T) {
	const ok = nfsv4.NFS4_OK
	for name, test := range map[string]func(h *harness, held grant, other *session4){
		"one that is reported after the revocation is denied": func(h *harness, held grant, other *session4) {
			other.want(nfsv4.NFS4ERR_DELAY, other.putfh(), open4("f", shareBoth, 0, nil))
			for range 100 {
				h.pass(time.Second)
				other.want(ok)
				h.g.Tick()
			}
			file := other.open("f", shareBoth)
			file.lock(ok)
			file.close(ok)

			held.lockShared(nfsv4.NFS4ERR_DENIED)
			held.s.open("g", shareRead).lockShared(ok)
			free := nfsv4.FreeStateid4args{FsaStateid: held.delegation}
			held.s.want(ok, &nfsv4.NfsArgop4_OP_FREE_STATEID{OpfreeStateid: free})
			held.lockShared(ok)
		},
		"the holder cannot take an exclusive one": func(_ *harness, held grant, _ *session4) {
			held.s.want(nfsv4.NFS4ERR_DELAY, held.s.putfh(), open4("f", shareBoth, 0, nil))
			held.giveBack()
			held.s.open("f", shareBoth)
		},
		"another client's shared lock ends the delegation": func(h *harness, _ grant, other *session4) {
			other.lockV3("f")
			h.g.Tick()
			h.applyAll()
			if got := len(h.recalls()); got != 1 {
				h.t.Errorf("got %d recalls, want 1", got)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			h, linux, other := oldFiles(t, clusterversion.Newest, "f", "g")
			test(h, linux.ask("f", wantReadDelegation), other)
		})
	}
}

func TestMoveKeepsDelegationsOfOldFiles(t *testing.T) {
	h, linux, _ := oldFiles(t, clusterversion.Newest, "f")
	linux.ask("f", wantReadDelegation|wantOpenXor)
	h.inUse(1)

	h.raft.refuse = func() error { return errRefused } // A recall would need an entry.
	h.must(h.g.RecallDelegations(t.Context()))
}

func numbered(count int) (names []string) {
	for i := range count {
		names = append(names, fmt.Sprint(i))
	}
	return names
}

// TestBulkChange counts how often the removal of many delegated files waits for their holder.
func TestBulkChange(t *testing.T) {
	names := numbered(200)
	h, linux, other := oldFiles(t, clusterversion.Newest, names...)
	held := make(map[[12]byte]grant)
	for _, name := range names {
		got := linux.ask(name, wantReadDelegation|wantOpenXor)
		held[got.delegation.Other] = got
	}

	waits := 0
	for i, name := range names {
		request := other.next(other.putfh(), remove4(name))
		conflict := h.g.Conflict(h.decode(request, true /* mutates */))
		if conflict != nil && conflict.Remains() {
			waits++
		}
		h.applyAll()

		recalls := h.recalls()
		if i == 0 && len(recalls) != 1 {
			t.Errorf("a single change caused %d recalls, want 1", len(recalls))
		}
		for _, recall := range recalls {
			held[recall.StateID.Other].giveBack()
		}
		h.log(request)
	}
	if waits > 8 {
		t.Errorf("%d of %d removals waited, want at most 8", waits, len(names))
	}
}

// TestUnusedOffersPause checks that a client which reads a file now and then does not keep the
// leader offering hundreds.
func TestUnusedOffersPause(t *testing.T) {
	h, linux, _ := oldFiles(t, clusterversion.Newest, numbered(520)...)
	for i := range 9 {
		linux.visit(fmt.Sprint(256 + i))
		h.settle()
		h.inUse(512)
		h.pass(6 * time.Second)
	}
	h.entries(0, func() { linux.visit("0") })
}
