package nlm

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func wantStat(t *testing.T, what string, got, want nlm.Nlm4Stats) {
	t.Helper()
	if got != want {
		t.Errorf("%s: status %d, want %d", what, got, want)
	}
}

func TestLocks(t *testing.T) {
	server := newServer(t)
	wantStat(t, "lock", server.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)
	wantStat(t, "the same again", server.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)
	wantStat(t, "by another process", server.locks("a", 2, false /* block */), nlm.NLM4_DENIED)
	wantStat(t, "by another that waits", server.locks("b", 1, true /* block */), nlm.NLM4_BLOCKED)

	test := encode(t, &nlm.Nlm4Testargs{Cookie: []byte("cookie"), Alock: server.lock("c", 1)})
	var res nlm.Nlm4Testres
	if _, err := res.ReadFrom(bytes.NewReader(server.read(procTest, test))); err != nil {
		t.Fatal(err)
	}
	held, ok := res.TestStat.(*nlm.Nlm4Testrply_NLM4_DENIED)
	if !ok || held.Holder.Svid != 1 || !held.Holder.Exclusive || held.Holder.LLen != 0 {
		t.Errorf("NLM_TEST: got %+v, want NLM4_DENIED by the exclusive whole-file lock of process 1", res.TestStat)
	}

	wantStat(t, "unlock", server.unlocks("a", 1), nlm.NLM4_GRANTED)
	if g := server.p.locks.GrantsV3(server.v); len(g) != 1 || g[0].Name != "b" || g[0].Handle != string(server.fh) {
		t.Errorf("grants %+v, want b's", g)
	}

	cancel := encode(t, &nlm.Nlm4Cancargs{
		Cookie:    []byte("cookie"),
		Block:     true,
		Exclusive: true,
		Alock:     server.lock("b", 1),
	})
	wantStat(t, "cancel", server.result(server.log(rpc.ProgNLM, Version, procCancel, cancel)), nlm.NLM4_GRANTED)
	wantStat(t, "after all", server.locks("c", 1, false /* block */), nlm.NLM4_GRANTED)
}

// Exclusive locks require delegations to be returned.
func TestChanges(t *testing.T) {
	s := newServer(t)
	for _, exclusive := range []bool{false, true} {
		lock := encode(t, &nlm.Nlm4Lockargs{Exclusive: exclusive, Alock: s.lock("a", 1)})
		for proc, changes := range map[uint32]bool{
			procLock:               exclusive,
			procLock + messageStep: exclusive,
			procUnlock:             false,
		} {
			var files []schema.Ino
			s.v.View(func(tx *volume.Tx) {
				req := &volume.Request{Rules: []exportfs.Rule{s.rule}, Call: rpc.Call{Proc: proc, Args: lock}}
				s.p.Changes(tx, req, func(inode *schema.Inode) { files = append(files, inode.Ino) })
			})

			reported := len(files) > 0
			if reported != changes || (changes && files[0] != s.ino()) {
				t.Errorf("procedure %d, exclusive %t: changes the inodes %v, want the file's: %t",
					proc, exclusive, files, changes)
			}
		}
	}
}

// A request that is resent after a lost reply is executed only once, so a lock acquired in between
// remains held.
func TestOnce(t *testing.T) {
	s := newServer(t)
	s.locks("a", 1, false /* block */)
	unlock := encode(t, &nlm.Nlm4Unlockargs{Cookie: []byte("cookie"), Alock: s.lock("a", 1)})
	s.log(rpc.ProgNLM, Version, procUnlock, unlock)
	xid := s.xid
	wantStat(t, "lock anew", s.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)

	s.xid = xid
	wantStat(t, "a late copy", s.result(s.again(rpc.ProgNLM, Version, procUnlock, unlock)), nlm.NLM4_GRANTED)
	s.xid += 2
	wantStat(t, "by another", s.locks("b", 1, false /* block */), nlm.NLM4_DENIED)
}

func TestRefused(t *testing.T) {
	s := newServer(t)
	s.rule.ReadOnly = true
	wantStat(t, "an exclusive lock in a read-only export", s.locks("a", 1, false /* block */), nlm.NLM4_ROFS)
	s.rule.ReadOnly = false

	valid := s.fh
	s.fh = bytes.Clone(valid)
	s.fh[len(s.fh)-1]++
	wantStat(t, "a handle that was never issued", s.locks("a", 1, false /* block */), nlm.NLM4_STALE_FH)
	s.fh = valid

	for proc, want := range map[uint32]rpc.AcceptStat{
		procNull: rpc.Success,
		procLock: rpc.GarbageArgs,
		5:        rpc.ProcUnavail,
		16:       rpc.ProcUnavail,
		24:       rpc.ProcUnavail,
	} {
		if got := readStat(s, proc); got != want {
			t.Errorf("procedure %d without arguments: accept_stat %d, want %d", proc, got, want)
		}
	}
}

// A client that reports a restart loses its locks.
func TestNotify(t *testing.T) {
	s := newServer(t)
	s.locks("ws1", 1, false /* block */)
	wantStat(t, "by another", s.locks("ws2", 1, false /* block */), nlm.NLM4_DENIED)

	notice := encode(t, &nlm.Nlm4Notify{Name: "ws1.example.org", State: 5}) // stat_chge is the same
	s.log(rpc.ProgNSM, MonitorVersion, procNotify, notice)
	wantStat(t, "by another, after the notice", s.locks("ws2", 1, false /* block */), nlm.NLM4_GRANTED)

	s.log(rpc.ProgNLM, Version, procFreeAll, encode(t, &nlm.Nlm4Notify{Name: "ws2"}))
	wantStat(t, "after all of it was freed", s.locks("ws1", 1, false /* block */), nlm.NLM4_GRANTED)
}

// Any user on a machine can send from ports above 1023. Such calls cannot release state in an
// export that does not admit them. Root can, regardless of the export's current rules.
func TestReleasePermissions(t *testing.T) {
	server := newServer(t)
	root := server.client
	user := netip.MustParseAddrPort("127.0.0.1:40000")
	rule := server.rule
	none := exportfs.Rule{Export: exportfs.ID("/other")}
	wantStat(t, "root's lock", server.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)

	server.client = user
	server.rule = none
	wantStat(t, "unlock by a user", server.unlocks("a", 1), nlm.NLM4_FAILED)
	cancel := encode(t, &nlm.Nlm4Cancargs{Cookie: []byte("cookie"), Exclusive: true, Alock: server.lock("a", 1)})
	wantStat(t, "cancel by a user", server.result(server.read(procCancel, cancel)), nlm.NLM4_FAILED)
	notice := encode(t, &nlm.Nlm4Notify{Name: "a", State: 5})
	server.log(rpc.ProgNLM, Version, procFreeAll, notice)
	server.log(rpc.ProgNSM, MonitorVersion, procNotify, notice)

	server.client = root
	server.rule = rule
	wantStat(t, "after all this, by another", server.locks("b", 1, false /* block */), nlm.NLM4_DENIED)

	server.client = user
	wantStat(t, "unlock by an authorized user", server.unlocks("a", 1), nlm.NLM4_GRANTED)
	wantStat(t, "lock anew", server.locks("a", 1, false /* block */), nlm.NLM4_GRANTED)

	server.client = root
	server.rule = none
	wantStat(t, "unlock by root", server.unlocks("a", 1), nlm.NLM4_GRANTED)
	server.rule = rule
	wantStat(t, "by another", server.locks("b", 1, false /* block */), nlm.NLM4_GRANTED)
}

// Clients send each notification twice. The duplicate does not release reservations made after the
// restart, but the next restart does.
func TestNoticeTwice(t *testing.T) {
	server := newServer(t)
	reserve := func() {
		t.Helper()
		share := nlm.Nlm4Share{CallerName: "pc", Fh: server.fh, Oh: []byte("pc"), Mode: 3, Access: 3}
		server.log(rpc.ProgNLM, Version, procShare, encode(t, &nlm.Nlm4Shareargs{
			Cookie: []byte("cookie"),
			Share:  share,
		}))
		if len(server.p.locks.Table.Clients()) != 1 {
			t.Fatalf("%d clients hold state after NLM_SHARE, want 1", len(server.p.locks.Table.Clients()))
		}
	}
	// notify handles a notification as a leader does, and reports whether it went through the log.
	notify := func(name string, state int32) bool {
		notice := encode(t, &nlm.Nlm4Notify{Name: name, State: state})
		concerns := server.m.NeedsLogging(server.v, &volume.Request{
			Client: server.client,
			Call:   rpc.Call{Proc: procNotify, Args: notice},
		})
		if concerns {
			server.log(rpc.ProgNSM, MonitorVersion, procNotify, notice)
		}
		return concerns
	}

	if notify("pc", 5) {
		t.Error("a notice of a machine that holds nothing went through the log")
	}

	reserve()
	if notify("pc.example.org", 5) {
		t.Error("the duplicate of an unlogged notice went through the log, want it ignored")
	}

	if !notify("pc", 7) || len(server.p.locks.Table.Clients()) > 0 {
		t.Error("the notice of the next restart did not release the reservation")
	}

	reserve()
	if notify("pc", 7) {
		t.Error("the duplicate of a logged notice went through the log, want it ignored")
	}
}

// A removed file is kept while an NFSv3 client has it locked, but not forever, because the client
// may be gone.
func TestRemovedFile(t *testing.T) {
	s := newServer(t)
	wantStat(t, "lock", s.locks("gone", 1, false /* block */), nlm.NLM4_GRANTED)
	wantStat(t, "and one that waits", s.locks("gone, too", 1, true /* block */), nlm.NLM4_BLOCKED)
	s.remove()
	c := s.newCaller(0, make(chan byte, 8))
	kept := func() (n int) {
		s.v.View(func(tx *volume.Tx) { n = len(tx.Tree.Orphans()) })
		return n
	}

	c.forgetRemoved(time.Unix(0, int64(removedFileTTL)))
	forget := encodeCommand(commandForget, uint64(s.ino()))
	s.apply(&volume.Entry{Kind: volume.EntryCommand, Payload: volume.CommandPayload(rpc.ProgNLM, Version, forget)})
	if kept() != 1 {
		t.Fatalf("%d removed files are kept before their time is up, want 1", kept())
	}

	s.later = removedFileTTL
	c.forgetRemoved(time.Unix(0, int64(2*removedFileTTL)))
	if kept() != 0 || len(s.p.locks.Table.Clients()) > 0 {
		t.Errorf("a day later, %d files are kept for the clients %+v, want no files and no clients",
			kept(), s.p.locks.Table.Clients())
	}
}

// A machine's status monitor and lock manager may use different names for it.
func TestNamesInNotices(t *testing.T) {
	for _, c := range []struct {
		locked, notified string
		same             bool
	}{
		{"mac.local", "mac.example.org", true},
		{"esx", "127.0.0.1", true},
		{"esx", "192.168.0.7", false},
		{"web.a.example.org", "web.b.example.org", false},
	} {
		s := newServer(t)
		s.locks(c.locked, 1, false /* block */)

		e := xdr.NewEncoder(nil)
		e.String(c.notified)
		e.Uint32(5)
		s.log(rpc.ProgNSM, MonitorVersion, procNotify, e.Bytes())

		if free := s.locks("other", 1, false /* block */) == nlm.NLM4_GRANTED; free != c.same {
			t.Errorf("a notice from %s frees the lock of %s: got %t, want %t", c.notified, c.locked, free, c.same)
		}
	}
}
