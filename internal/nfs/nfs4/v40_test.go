package nfs4

import (
	"bytes"
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
)

// client40 is an NFSv4.0 client whose requests pass through the Leader.
type client40 struct {
	*leaderServer
	id  uint64
	dir []byte
}

// request40 returns a call as the Leader receives it.
func (s *leaderServer) request40(ops ...nfsv4.NfsArgop4) *volume.Request {
	call := rpctest.MustParse(s.record(procCompound, encodeCompound(s.t, 0, ops)))
	return &volume.Request{Call: call, Client: cmp.Or(s.from, testClient), Time: s.now, Rules: s.rules}
}

// resend40 executes ops under the last XID, as the gateway does.
func (s *leaderServer) resend40(ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	s.t.Helper()
	req := s.request40(ops...)
	summary := summarize(req)
	s.logged = summary.Mutates || s.leader.FromCourtesyClient(summary)
	defer func() { s.logged = false }()

	if reply, done := s.leader.Admit(nil, req, summary, s.logged, s.mono); done {
		_, results, _ := rpc.ParseReply(reply)
		return s.decode(results)
	}

	if s.logged {
		release, retry := s.leader.Prepare(req, summary, s.program, s.mono)
		if retry != nil {
			s.t.Fatal("Prepare makes the request wait, want it to proceed")
		}
		if release != nil {
			defer release()
		}
	}

	return s.decode(s.raw(req.Call.Args))
}

// want40 executes ops under a new XID, and returns the last result.
func (s *leaderServer) want40(status nfsstatus.Status, ops ...nfsv4.NfsArgop4) nfsv4.NfsResop4 {
	s.t.Helper()
	s.calls++
	res := s.resend40(ops...)

	last := res.Resarray[len(res.Resarray)-1]
	if nfsstatus.Status(res.Status) != status || statusOf(s.t, last) != status {
		s.t.Fatalf("%v after %d of %d operations, want %v",
			nfsstatus.Status(res.Status), len(res.Resarray), len(ops), status)
	}
	return last
}

// failOver continues with a replica that has only what was stored.
func (s *leaderServer) failOver() {
	s.t.Helper()
	_, before := s.program.table.Budget.Usage()
	s.open()
	s.leader = NewLeader(s.program, s.volume, s.mono)
	if _, after := s.program.table.Budget.Usage(); after != before {
		s.t.Errorf("the loaded state is charged %d bytes, want %d as before the failover", after, before)
	}
}

// pass40 advances time, and calls active every ten seconds.
func (s *leaderServer) pass40(d time.Duration, active func()) {
	s.t.Helper()
	for end := s.mono + int64(d); s.mono < end; {
		s.mono += int64(10 * time.Second)
		active()
		for _, payload := range s.leader.DueCommands(s.mono) {
			s.apply(commandEntry(payload))
		}
	}
}

func setClientID(owner string, verifier byte) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_SETCLIENTID{Opsetclientid: nfsv4.Setclientid4args{
		Client: nfsv4.NfsClientId4{Verifier: [8]byte{verifier}, Id: []byte(owner)},
	}}
}

func (s *leaderServer) setClientID(owner string, verifier byte) nfsv4.Setclientid4resok {
	s.t.Helper()
	res := s.want40(nfsstatus.OK, setClientID(owner, verifier))
	return res.(*nfsv4.NfsResop4_OP_SETCLIENTID).Opsetclientid.(*nfsv4.Setclientid4res_NFS4_OK).Resok4
}

func confirmClientID(r nfsv4.Setclientid4resok) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_SETCLIENTID_CONFIRM{OpsetclientidConfirm: nfsv4.SetclientidConfirm4args(r)}
}

func (s *leaderServer) newClient40(owner string, verifier byte) *client40 {
	s.t.Helper()
	offer := s.setClientID(owner, verifier)
	s.want40(nfsstatus.OK, confirmClientID(offer))

	dir := fhOf(s.want40(nfsstatus.OK, putrootfh(), lookup("data"), getfh()))
	return &client40{leaderServer: s, id: offer.Clientid, dir: dir}
}

func renew(id uint64) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_RENEW{Oprenew: nfsv4.Renew4args{Clientid: id}}
}

func (c *client40) openOp(seqid uint32, owner, name string, access, deny uint32, how nfsv4.Openflag4) nfsv4.NfsArgop4 {
	op := open(owner, name, access, deny, how).(*nfsv4.NfsArgop4_OP_OPEN)
	op.Opopen.Seqid = seqid
	op.Opopen.Owner.Clientid = c.id
	return op
}

func confirmOp(seqid uint32, sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_OPEN_CONFIRM{OpopenConfirm: nfsv4.OpenConfirm4args{OpenStateid: sid, Seqid: seqid}}
}

func closeOp40(seqid uint32, sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{Seqid: seqid, OpenStateid: sid}}
}

func downgradeOp(seqid uint32, sid nfsv4.Stateid4, access uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_OPEN_DOWNGRADE{
		OpopenDowngrade: nfsv4.OpenDowngrade4args{Seqid: seqid, OpenStateid: sid, ShareAccess: access},
	}
}

// lockOp asks for a blocking write lock of ten bytes, for a lock-owner that starts at seqid 0.
func (c *client40) lockOp(seqid uint32, sid nfsv4.Stateid4, owner string, off uint64) nfsv4.NfsArgop4 {
	locker := &nfsv4.Locker4_TRUE{
		OpenOwner: nfsv4.OpenToLockOwner4{
			OpenSeqid:   seqid,
			OpenStateid: sid,
			LockOwner:   nfsv4.StateOwner4{Clientid: c.id, Owner: []byte(owner)},
		},
	}
	args := nfsv4.Lock4args{Locktype: nfsv4.WRITEW_LT, Offset: off, Length: 10, Locker: locker}
	return &nfsv4.NfsArgop4_OP_LOCK{Oplock: args}
}

// relockOp asks for a write lock of ten bytes, for the existing lock-owner of sid.
func relockOp(seqid uint32, sid nfsv4.Stateid4, off uint64) nfsv4.NfsArgop4 {
	locker := &nfsv4.Locker4_FALSE{LockOwner: nfsv4.ExistLockOwner4{LockStateid: sid, LockSeqid: seqid}}
	args := nfsv4.Lock4args{Locktype: nfsv4.WRITE_LT, Offset: off, Length: 10, Locker: locker}
	return &nfsv4.NfsArgop4_OP_LOCK{Oplock: args}
}

func unlockOp(seqid uint32, sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LOCKU{
		Oplocku: nfsv4.Locku4args{Locktype: nfsv4.WRITE_LT, Seqid: seqid, LockStateid: sid, Length: 1000},
	}
}

func (c *client40) releaseOp(owner string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_RELEASE_LOCKOWNER{OpreleaseLockowner: nfsv4.ReleaseLockowner4args{
		LockOwner: nfsv4.StateOwner4{Clientid: c.id, Owner: []byte(owner)},
	}}
}

func (c *client40) testOp() nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LOCKT{
		Oplockt: nfsv4.Lockt4args{Locktype: nfsv4.WRITE_LT, Length: 1000, Owner: nfsv4.StateOwner4{Clientid: c.id}},
	}
}

// begin opens or creates a file for a new owner, and does not confirm the open.
func (c *client40) begin(owner, name string, access uint32) ([]byte, nfsv4.Stateid4) {
	c.t.Helper()
	create := c.openOp(0, owner, name, access, 0, unchecked(modeAttr(0o644)))
	opened := openOf(c.want40(nfsstatus.OK, putfh(c.dir), create))
	if opened.Rflags != openPOSIXLocks|openNeedsConfirm {
		c.t.Fatalf("OPEN for a new owner: got the flags %#x, want %#x", opened.Rflags, openPOSIXLocks|openNeedsConfirm)
	}

	fh := fhOf(c.want40(nfsstatus.OK, putfh(c.dir), lookup(name), getfh()))
	return fh, opened.Stateid
}

// confirmed is begin with OPEN_CONFIRM. The owner's next seqid is 2.
func (c *client40) confirmed(owner, name string, access uint32) ([]byte, nfsv4.Stateid4) {
	c.t.Helper()
	fh, sid := c.begin(owner, name, access)
	res := c.want40(nfsstatus.OK, putfh(fh), confirmOp(1, sid))
	return fh, res.(*nfsv4.NfsResop4_OP_OPEN_CONFIRM).OpopenConfirm.(*nfsv4.OpenConfirm4res_NFS4_OK).Resok4.OpenStateid
}

func encoded(t testing.TB, res nfsv4.NfsResop4) []byte {
	var b bytes.Buffer
	if _, err := res.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// twice executes ops, and again under another XID after a failover. The results must be equal.
func (c *client40) twice(status nfsstatus.Status, ops ...nfsv4.NfsArgop4) nfsv4.NfsResop4 {
	c.t.Helper()
	first := c.want40(status, ops...)
	c.failOver()
	if second := c.want40(status, ops...); !bytes.Equal(encoded(c.t, first), encoded(c.t, second)) {
		c.t.Fatalf("after the failover: got %+v, want the first result, %+v", second, first)
	}
	return first
}

func TestV40ClientIDs(t *testing.T) {
	server := newLeaderServer(t)
	server.want40(nfsstatus.ErrStaleClientID, renew(0))
	server.want40(nfsstatus.ErrStaleClientID, confirmClientID(nfsv4.Setclientid4resok{}))

	replaced := server.setClientID("a", 1)
	first := server.setClientID("a", 1)
	server.want40(nfsstatus.ErrStaleClientID, confirmClientID(replaced))
	server.want40(nfsstatus.ErrExpired, renew(first.Clientid)) // not confirmed yet
	server.want40(nfsstatus.ErrStaleClientID, confirmClientID(nfsv4.Setclientid4resok{Clientid: first.Clientid}))
	server.failOver()
	server.want40(nfsstatus.OK, confirmClientID(first))
	server.want40(nfsstatus.OK, confirmClientID(first))

	c := server.newClient40("a", 1)
	fh, sid := c.confirmed("o", "f", 3)
	update := server.setClientID("a", 1)
	if c.id != first.Clientid || update.Clientid != c.id || update.SetclientidConfirm == first.SetclientidConfirm {
		t.Errorf("the same incarnation got %+v, then ID %d, then %+v; want one ID and a new verifier",
			first, c.id, update)
	}
	server.want40(nfsstatus.OK, confirmClientID(update))

	server.auth.UID = 5
	server.want40(nfsstatus.ErrClientInUse, setClientID("a", 2))
	server.want40(nfsstatus.ErrClientInUse, confirmClientID(update))
	server.auth.UID = 0

	if st := nfsstatus.Status(server.compound(1, createSession(c.id, 1)).Status); st != nfsstatus.ErrStaleClientID {
		t.Errorf("CREATE_SESSION for an NFSv4.0 client: got %v, want NFS4ERR_STALE_CLIENTID", st)
	}
	server.want40(nfsstatus.ErrStaleClientID, renew(server.newClient("b").id))
	server.want40(nfsstatus.ErrClientInUse, setClientID("b", 1))

	restarted := server.setClientID("a", 2)
	server.want40(nfsstatus.OK, putfh(fh), write(sid, 0, "x"))
	server.want40(nfsstatus.OK, confirmClientID(restarted))
	server.want40(nfsstatus.ErrExpired, putfh(fh), closeOp40(2, sid))
	server.want40(nfsstatus.ErrExpired, renew(c.id))
}

// TestV40Replay repeats each operation that has a sequence number with the next leader.
func TestV40Replay(t *testing.T) {
	client := newLeaderServer(t).newClient40("a", 1)
	create := client.openOp(7, "o", "f", 1, 0, guarded(modeAttr(0o644)))
	fh := fhOf(client.twice(nfsstatus.OK, putfh(client.dir), create, getfh()))
	sid := openOf(client.want40(nfsstatus.OK, putfh(client.dir), create)).Stateid
	client.twice(nfsstatus.OK, putfh(fh), confirmOp(8, sid))
	client.twice(nfsstatus.ErrNoEnt, putfh(client.dir), client.openOp(9, "o", "missing", 1, 0, noCreate()))

	upgrade := openOf(client.twice(nfsstatus.OK, putfh(client.dir), client.openOp(10, "o", "f", 3, 0, noCreate())))
	sid = upgrade.Stateid
	if sid.Seqid != 3 || upgrade.Rflags != openPOSIXLocks {
		t.Errorf("the second OPEN returns %+v, want seqid 3 and the flags %d", upgrade, openPOSIXLocks)
	}

	held := lockOf(client.twice(nfsstatus.OK, putfh(fh), client.lockOp(11, sid, "l", 0)))
	client.twice(nfsstatus.ErrDenied, putfh(fh), client.lockOp(12, sid, "other", 0))
	if all := client.program.Locks(client.volume); len(all) != 1 {
		t.Errorf("got the locks %+v, want only the held one: NFSv4.0 clients do not queue", all)
	}
	held = lockOf(client.twice(nfsstatus.OK, putfh(fh), relockOp(1, held, 20)))
	client.twice(nfsstatus.OK, putfh(fh), unlockOp(2, held))

	client.twice(nfsstatus.OK, putfh(fh), downgradeOp(13, sid, 1))
	sid.Seqid++
	client.twice(nfsstatus.OK, putfh(fh), closeOp40(14, sid))
	client.want40(nfsstatus.ErrBadStateID, putfh(fh), closeOp40(15, sid))
	client.want40(nfsstatus.ErrBadStateID, putfh(fh), read(sid, 0, 1))
	client.want40(nfsstatus.ErrBadStateID, putfh(fh), unlockOp(3, held))

	if client.program.sessions.Client40(locks.ClientID(client.id)).StateOwner(locks.Owner{Name: "l", Lock: true}) !=
		nil {
		t.Error("the lock-owner has outlived its stateids")
	}
}

// TestV40Errors checks the status of a faulty request, and whether it uses up its sequence number.
func TestV40Errors(t *testing.T) {
	type scene struct {
		*client40
		fh, other []byte
		sid, lock nfsv4.Stateid4
	}
	withSeqid := func(sid nfsv4.Stateid4, seqid uint32) nfsv4.Stateid4 {
		sid.Seqid = seqid
		return sid
	}

	type ops = []nfsv4.NfsArgop4
	for name, tt := range map[string]struct {
		ops      func(s scene) ops
		want     nfsstatus.Status
		advances bool
	}{
		"seqid ahead": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(4, s.sid)} }, nfsstatus.ErrBadSeqID, false,
		},
		"seqid behind": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(1, s.sid)} }, nfsstatus.ErrBadSeqID, false,
		},
		"seqid reused": {
			func(s scene) ops { return ops{putfh(s.fh), s.lockOp(2, s.sid, "l", 50)} }, nfsstatus.ErrBadSeqID, false,
		},
		"OPEN's seqid": {
			func(s scene) ops { return ops{putfh(s.dir), s.openOp(4, "o", "f", 1, 0, noCreate())} },
			nfsstatus.ErrBadSeqID,
			false,
		},
		"lock seqid": {
			func(s scene) ops { return ops{putfh(s.fh), unlockOp(0, s.lock)} }, nfsstatus.ErrBadSeqID, false,
		},
		"no handle": {func(s scene) ops { return ops{closeOp40(3, s.sid)} }, nfsstatus.ErrNoFileHandle, false},
		"another file": {
			func(s scene) ops { return ops{putfh(s.other), closeOp40(3, s.sid)} }, nfsstatus.ErrBadStateID, false,
		},
		"anonymous": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(3, nfsv4.Stateid4{})} },
			nfsstatus.ErrBadStateID,
			false,
		},
		"current stateid": {
			func(s scene) ops { return ops{putfh(s.fh), read(nfsv4.Stateid4{Seqid: 1}, 0, 1)} },
			nfsstatus.ErrBadStateID,
			false,
		},
		"lock stateid": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(3, s.lock)} }, nfsstatus.ErrBadStateID, false,
		},
		"future stateid": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(3, withSeqid(s.sid, 3))} },
			nfsstatus.ErrBadStateID,
			false,
		},
		"old stateid": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(3, withSeqid(s.sid, 1))} },
			nfsstatus.ErrOldStateID,
			true,
		},
		"seqid zero": {
			func(s scene) ops { return ops{putfh(s.fh), write(withSeqid(s.sid, 0), 0, "x")} },
			nfsstatus.ErrOldStateID,
			false,
		},
		"foreign stateid": {
			func(s scene) ops { return ops{putfh(s.fh), closeOp40(3, nfsv4.Stateid4{Other: [12]byte{3: 1}})} },
			nfsstatus.ErrStaleStateID,
			false,
		},
		"confirmed twice": {
			func(s scene) ops { return ops{putfh(s.fh), confirmOp(3, s.sid)} }, nfsstatus.ErrBadStateID, false,
		},
		"never opened so": {
			func(s scene) ops { return ops{putfh(s.fh), downgradeOp(3, s.sid, 1)} }, nfsstatus.ErrInval, true,
		},
		"delegation wish": {
			func(s scene) ops { return ops{putfh(s.dir), s.openOp(3, "o", "f", 1|wantRead, 0, noCreate())} },
			nfsstatus.ErrInval,
			true,
		},
		"EXCLUSIVE4_1": {
			func(s scene) ops { return ops{putfh(s.dir), s.openOp(3, "o", "g", 1, 0, exclusive41(1, modeAttr(0)))} },
			nfsstatus.ErrBadXDR,
			false,
		},
		"unknown client": {
			func(s scene) ops { return ops{putfh(s.fh), (&client40{}).lockOp(3, s.sid, "m", 50)} },
			nfsstatus.ErrStaleClientID,
			false,
		},
		"LOCKT's client": {
			func(s scene) ops { return ops{putfh(s.fh), (&client40{}).testOp()} }, nfsstatus.ErrStaleClientID, false,
		},
		"locks held": {func(s scene) ops { return ops{s.releaseOp("l")} }, nfsstatus.ErrLocksHeld, false},
		"wrong type": {
			func(s scene) ops { return ops{putfh(s.fh), &nfsv4.NfsArgop4_OP_READLINK{}} }, nfsstatus.ErrInval, false,
		},
		"too long": {
			func(scene) ops { return slices.Repeat(ops{putrootfh()}, maxOps40+1) }, nfsstatus.ErrResource, false,
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := scene{client40: newLeaderServer(t).newClient40("a", 1)}
			s.other, _ = s.confirmed("p", "other", 3)
			s.fh, s.sid = s.confirmed("o", "f", 3)
			s.lock = lockOf(s.want40(nfsstatus.OK, putfh(s.fh), s.lockOp(2, s.sid, "l", 0)))

			s.want40(tt.want, tt.ops(s)...)
			next := uint32(3)
			if tt.advances {
				next++
			}
			s.want40(nfsstatus.OK, putfh(s.fh), closeOp40(next, s.sid))
		})
	}
}

func TestV40UnconfirmedOpen(t *testing.T) {
	c := newLeaderServer(t).newClient40("a", 1)
	fh, sid := c.begin("o", "f", 3)
	c.want40(nfsstatus.ErrBadStateID, putfh(fh), write(sid, 0, "x"))
	c.want40(nfsstatus.ErrBadStateID, putfh(fh), closeOp40(1, sid))
	c.want40(nfsstatus.ErrBadSeqID, putfh(fh), confirmOp(2, sid))

	c.failOver()
	c.confirmed("o", "g", 3)
	c.want40(nfsstatus.ErrBadStateID, putfh(fh), confirmOp(2, sid))
	if ino, _ := schema.HandleInode(fh); c.program.InUse(ino) {
		t.Error("the open that was never confirmed remains")
	}
}

func TestV40ReleaseLockOwner(t *testing.T) {
	c := newLeaderServer(t).newClient40("a", 1)
	var files [3][]byte
	var held [3]nfsv4.Stateid4
	for i := range files {
		var sid nfsv4.Stateid4
		files[i], sid = c.confirmed(fmt.Sprint(i), fmt.Sprint(i), 3)
		held[i] = lockOf(c.want40(nfsstatus.OK, putfh(files[i]), c.lockOp(2, sid, "l", 0)))
		if i == 1 {
			c.want40(nfsstatus.OK, putfh(files[i]), closeOp40(3, sid))
		}
	}

	c.want40(nfsstatus.OK, putfh(files[2]), unlockOp(1, held[2]))
	c.want40(nfsstatus.ErrLocksHeld, c.releaseOp("l"))
	c.want40(nfsstatus.OK, putfh(files[0]), unlockOp(2, held[0]))
	c.want40(nfsstatus.OK, c.releaseOp("l"))
	c.want40(nfsstatus.OK, c.releaseOp("l"))

	for _, i := range []int{0, 2} {
		c.want40(nfsstatus.ErrBadStateID, putfh(files[i]), unlockOp(3, held[i]))
	}
	c.failOver()
}

// TestV40Retransmission repeats requests without a sequence number under their XID.
func TestV40Retransmission(t *testing.T) {
	client := newLeaderServer(t).newClient40("a", 1)
	fh, sid := client.confirmed("o", "f", 3)
	client.want40(nfsstatus.OK, putfh(fh), write(sid, 0, strings.Repeat("a", 2*schema.InlineBytes)))

	for _, tt := range []struct {
		ops  []nfsv4.NfsArgop4
		want nfsstatus.Status
	}{
		{[]nfsv4.NfsArgop4{putfh(client.dir), mkdir("d", 0o755)}, nfsstatus.OK},
		{[]nfsv4.NfsArgop4{putfh(client.dir), savefh(), rename("d", "e")}, nfsstatus.OK},
		{[]nfsv4.NfsArgop4{putfh(client.dir), remove("e")}, nfsstatus.OK},
		{[]nfsv4.NfsArgop4{putfh(fh), write(sid, 0, "b")}, nfsstatus.OK},
		{[]nfsv4.NfsArgop4{putfh(fh), setattr(sid, modeAttr(0o600))}, nfsstatus.OK},
		// Replicas may differ in what they can read, and a long reply is not kept.
		{[]nfsv4.NfsArgop4{putfh(client.dir), mkdir("g", 0o755), putfh(fh), read(sid, 0, 1)}, nfsstatus.ErrResource},
		{
			append([]nfsv4.NfsArgop4{putfh(client.dir), mkdir("h", 0o755)},
				slices.Repeat([]nfsv4.NfsArgop4{getfh()}, 60)...),
			nfsstatus.ErrResource,
		},
	} {
		client.want40(nfsstatus.OK, tt.ops...)
		client.failOver()

		change := func() uint64 {
			return uintAttr(t, attrsOf(client.resend40(tt.ops[0], getattr(attrChange)).Resarray[1]))
		}
		before := change()
		res := client.resend40(tt.ops...)
		if status := nfsstatus.Status(res.Status); status != tt.want {
			t.Errorf("retransmitted %T: got %v, want %v", tt.ops[1], status, tt.want)
			continue
		}
		if statusOf(t, res.Resarray[1]) != nfsstatus.OK || change() != before {
			t.Errorf("retransmitted %T: got %v, second result %v, change attribute %d; want %v, NFS4_OK, %d",
				tt.ops[1], nfsstatus.Status(res.Status), statusOf(t, res.Resarray[1]), change(), tt.want, before)
		}
	}
}

func TestV40Leases(t *testing.T) {
	server := newLeaderServer(t)
	silent := server.newClient40("silent", 1)
	reader := server.newClient40("reader", 1)
	idle := server.newClient40("idle", 1)
	fh, sid := silent.confirmed("o", "f", 3)
	held := lockOf(server.want40(nfsstatus.OK, putfh(fh), silent.lockOp(2, sid, "l", 0)))
	_, other := reader.confirmed("o", "f", 3)

	reads := func() { server.want40(nfsstatus.OK, putfh(fh), read(other, 0, 1)) }
	lapsed := func() (all []string) {
		for _, c := range server.program.Clients(server.volume) {
			if c.Lapsed != 0 {
				all = append(all, c.Owner)
			}
		}
		return all
	}

	server.pass40(time.Hour, reads)
	if !slices.Equal(lapsed(), []string{"silent"}) {
		t.Fatalf(`the courtesy clients are %q, want only "silent"`, lapsed())
	}

	server.want40(nfsstatus.ErrExpired, renew(idle.id))
	server.want40(nfsstatus.OK, renew(silent.id))
	if lapsed() != nil {
		t.Fatalf("the courtesy clients are %q after RENEW, want none", lapsed())
	}
	server.want40(nfsstatus.ErrDenied, putfh(fh), reader.lockOp(2, other, "l", 0))

	server.pass40(2*DefaultLease, reads)
	server.want40(nfsstatus.OK, putfh(fh), reader.lockOp(3, other, "l", 0))
	server.failOver()
	server.want40(nfsstatus.ErrExpired, renew(silent.id))
	server.want40(nfsstatus.ErrExpired, putfh(fh), write(held, 0, "x"))
	if all := server.program.Clients(server.volume); len(all) != 1 {
		t.Errorf("got the clients %+v, want only the reader", all)
	}
}

func TestV40StartsOverAfterLosingLock(t *testing.T) {
	s := newLeaderServer(t)
	silent := s.newClient40("silent", 1)
	other := s.newClient40("other", 1)
	fh, sid := silent.confirmed("o", "f", 3)
	s.want40(nfsstatus.OK, putfh(fh), silent.lockOp(2, sid, "l", 0))
	_, sid = other.confirmed("o", "f", 3)

	s.pass40(2*DefaultLease, func() { s.want40(nfsstatus.OK, renew(other.id)) })
	s.want40(nfsstatus.OK, putfh(fh), other.lockOp(2, sid, "l", 0))

	s.want40(nfsstatus.OK, renew(s.newClient40("silent", 1).id))
	s.want40(nfsstatus.ErrExpired, renew(silent.id))
}

// TestV40ExpiryInFlight sends requests while the expiry of their client is on its way to the log.
func TestV40ExpiryInFlight(t *testing.T) {
	c := newLeaderServer(t).newClient40("a", 1)
	fh, sid := c.confirmed("o", "f", 3)
	c.pass40(DefaultLease*3/2, func() {})
	c.mono += int64(time.Second)
	commands := c.leader.DueCommands(c.mono)

	c.want40(nfsstatus.ErrDelay, renew(c.id))
	req := c.request40(putfh(fh), write(sid, 0, "x"))
	_, done := c.leader.Admit(nil, req, summarize(req), true, c.mono)
	_, retry := c.leader.Prepare(req, summarize(req), c.program, c.mono)
	if done || retry == nil || len(commands) != 1 {
		t.Fatalf("WRITE: got answered %v, waiting %v, %d commands; want false, true, 1",
			done, retry != nil, len(commands))
	}

	c.apply(commandEntry(commands[0]))
	select {
	case <-retry:
	default:
		t.Fatal("the WRITE still waits after the expiry has been applied")
	}
	c.want40(nfsstatus.OK, putfh(fh), write(sid, 0, "x"))
}

func TestV40OwnerInUse(t *testing.T) {
	s := newLeaderServer(t)
	c := s.newClient40("web", 1)
	s.from = netip.MustParseAddrPort("192.0.2.2:700")
	early := s.setClientID("web", 2)
	c.confirmed("o", "f", 3)

	s.want40(nfsstatus.ErrDelay, confirmClientID(early))
	clone := func() { s.want40(nfsstatus.ErrDelay, setClientID("web", 2)) }
	s.pass40(DefaultLease, clone)
	if s.program.DuplicateOwners() != nil {
		t.Errorf("a machine that may have moved: got the duplicate owners %+v, want none", s.program.DuplicateOwners())
	}

	s.pass40(5*DefaultLease, func() {
		s.want40(nfsstatus.OK, renew(c.id))
		clone()
	})
	if len(s.program.DuplicateOwners()) != 1 {
		t.Errorf("two running machines: got the duplicate owners %+v, want one", s.program.DuplicateOwners())
	}

	s.pass40(2*DefaultLease, func() {})
	s.newClient40("web", 2)
	s.want40(nfsstatus.ErrExpired, renew(c.id))
}

func TestV40IdleOwnersAreBounded(t *testing.T) {
	client := newLeaderServer(t).newClient40("a", 1)
	used := func() uint64 {
		_, charged := client.program.table.Budget.Usage()
		return charged
	}
	fh, busy := client.confirmed("busy", "f", 3)

	addIdleOwners := func(from, to int) uint64 {
		for i := from; i < to; i++ {
			_, sid := client.confirmed(fmt.Sprint(1000+i), "f", 1)
			client.want40(nfsstatus.OK, putfh(fh), closeOp40(2, sid))
		}
		return used()
	}

	full := addIdleOwners(0, 100)
	client.failOver()
	if addIdleOwners(100, 200) != full {
		t.Errorf("got %d bytes after 200 owners, want %d as after 100", used(), full)
	}

	client.confirmed("1000", "f", 1) // it was dropped, and starts over
	client.want40(nfsstatus.ErrBadSeqID, putfh(client.dir), client.openOp(0, "1199", "f", 1, 0, noCreate()))

	client.apply(commandEntry(BudgetCommand(full)))
	client.want40(nfsstatus.OK, putfh(fh), closeOp40(2, busy))
	if used() > full/4 {
		t.Errorf("%d bytes are held, want at most a quarter of the budget of %d", used(), full)
	}

	client.apply(commandEntry(ExpireCommand(locks.ClientID(client.id))))
	client.failOver()
	if used() != 0 {
		t.Errorf("%d bytes are charged without any client, want 0", used())
	}
}

func TestV40StateidsAreSecret(t *testing.T) {
	first := func(secret byte) (*client40, []byte, nfsv4.Stateid4) {
		s := newServerWithSecret(t, schema.Secret{secret})
		c := (&leaderServer{server: s, leader: NewLeader(s.program, s.volume, 0)}).newClient40("a", 1)
		fh, sid := c.confirmed("o", "f", 3)
		return c, fh, sid
	}

	c, fh, sid := first(1)
	_, _, elsewhere := first(2)
	c.want40(nfsstatus.ErrStaleStateID, putfh(fh), write(elsewhere, 0, "x"))
	for bit := range 96 {
		guess := sid
		guess.Other[bit/8] ^= 1 << (bit % 8)
		c.want40(nfsstatus.ErrStaleStateID, putfh(fh), write(guess, 0, "x"))
	}

	session := c.newClient("b")
	session.want(nfsstatus.ErrBadStateID, putfh(fh), write(sid, 0, "x"))
	sessionOpen := openOf(session.ok(putfh(c.dir), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	c.want40(nfsstatus.ErrStaleStateID, putfh(fh), write(sessionOpen, 0, "x"))

	// A stateid confers nothing that the user and the export's rule do not.
	c.auth.UID = 5
	c.want40(nfsstatus.ErrAccess, putfh(fh), write(sid, 0, "x"))
	c.auth.UID = 0
	c.rules[0].ReadOnly = true
	c.want40(nfsstatus.ErrROFS, putfh(fh), write(sid, 0, "x"))
	c.rules[0].Export++
	c.want40(nfsstatus.ErrAccess, putfh(fh), read(sid, 0, 1))
	c.want40(nfsstatus.ErrAccess, putfh(fh), write(sid, 0, "x"))
	c.want40(nfsstatus.ErrAccess, putfh(fh), getattr(attrSize), closeOp40(2, elsewhere))
	c.want40(nfsstatus.OK, putfh(fh), getattr(attrSize), closeOp40(2, sid))
}

func TestV40Differences(t *testing.T) {
	c := newLeaderServer(t).newClient40("a", 1)
	fh, sid := c.confirmed("o", "f", 2)
	c.want40(nfsstatus.OK, putfh(fh), read(sid, 0, 1))
	c.want40(nfsstatus.OK, putfh(c.dir), &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: "f"}}, getfh())

	res := c.want40(nfsstatus.OK, putfh(fh), getattr(attrMountedOnFileID, attrFSLayoutTypes, attrSuppattrExclcreat))
	if got := attrsOf(res); len(got.AttrVals) != 8 {
		t.Errorf("got the attributes %+v, want only mounted_on_fileid and none of later versions", got)
	}

	c.want40(nfsstatus.OK, putfh(fh), write(sid, 0, strings.Repeat("a", MaxIOBytes)))
	c.want40(nfsstatus.ErrResource, putfh(fh), read(sid, 0, MaxIOBytes), read(sid, 0, MaxIOBytes))
	if c.program.sessions.AnySessionClient() {
		t.Error("AnySessionClient with only an NFSv4.0 client: got true, want false")
	}
}

// TestV40RecallsDelegations has an NFSv4.0 client open a file that is delegated to another client.
func TestV40RecallsDelegations(t *testing.T) {
	s := newLeaderServer(t)
	c := s.newClient40("a", 1)
	holder := s.newClient("b")
	fh := holder.create("f", "content")

	s.delegate = true
	given := openOf(holder.ok(putfh(c.dir), open("o", "f", 1|wantRead, 0, noCreate()))[1]).Delegation
	got := openOf(c.want40(nfsstatus.OK, putfh(c.dir), c.openOp(0, "r", "f", 1, 0, noCreate()))).Delegation
	if got.GetDelegationType() != nfsv4.OPEN_DELEGATE_NONE {
		t.Errorf("an NFSv4.0 client gets the delegation %+v, want none", got)
	}

	s.delegate = false
	c.want40(nfsstatus.ErrDelay, putfh(c.dir), c.openOp(0, "o", "f", 3, 0, noCreate()))
	c.confirmed("known", "other", 3)
	c.want40(nfsstatus.ErrDelay, putfh(c.dir), c.openOp(2, "known", "f", 3, 0, noCreate()))
	c.want40(nfsstatus.ErrDelay, putfh(fh), write(nfsv4.Stateid4{}, 0, "x"))
	if len(s.leader.Recalls()) != 1 {
		t.Fatalf("got the recalls %+v, want one", s.leader.Recalls())
	}

	sid := given.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_READ).Read.Stateid
	holder.ok(putfh(fh), delegReturn(sid))
	c.confirmed("o", "f", 3)
	c.want40(nfsstatus.OK, putfh(c.dir), c.openOp(2, "known", "f", 3, 0, noCreate())) // as macOS retries
}

// fuzzScene40 returns a client with an open and a lock, and the seeds that use them.
func fuzzScene40(t testing.TB) (*client40, [][]nfsv4.NfsArgop4) {
	s := newServer(t)
	leader := &leaderServer{server: s, leader: NewLeader(s.program, s.volume, 0)}
	client := leader.newClient40("a", 1)

	fh, sid := client.confirmed("o", "f", 3)
	held := lockOf(client.want40(nfsstatus.OK, putfh(fh), client.lockOp(2, sid, "l", 0)))
	_, unconfirmed := client.begin("new", "f", 1)
	restart := client.setClientID("a", 2)
	s.calls++

	return client, [][]nfsv4.NfsArgop4{
		{setClientID("b", 1), renew(client.id), confirmClientID(restart)},
		{
			putfh(fh),
			confirmOp(1, unconfirmed),
			putfh(client.dir),
			client.openOp(2, "new", "g", 3, 1, exclusive(1)),
			getfh(),
		},
		{putfh(client.dir), client.openOp(5, "new", "f", 1, 0, noCreate())},
		{putfh(fh), write(sid, 0, "x"), read(held, 0, 1), setattr(sid, sizeAttr(0)), downgradeOp(3, sid, 3)},
		{putfh(fh), relockOp(1, held, 20), client.lockOp(3, sid, "m", 50), closeOp40(4, sid), client.testOp()},
		{putfh(fh), unlockOp(1, held), client.releaseOp("l")},
	}
}

// FuzzV40 executes arbitrary arguments with NFSv4.0 state in place. Besides the checks of
// FuzzCompound's reply, it requires that the state loads as it was, and goes with its clients.
func FuzzV40(f *testing.F) {
	_, seeds := fuzzScene40(f)
	for _, ops := range seeds {
		c, _ := fuzzScene40(f)
		c.want40(nfsstatus.OK, ops...) // so that the fuzzer starts past the checks
		f.Add(encodeCompound(f, 0, ops))
	}

	f.Fuzz(func(t *testing.T, args []byte) {
		scene, _ := fuzzScene40(t)
		req := &volume.Request{
			Call:   rpctest.MustParse(scene.record(procCompound, args)),
			Client: testClient,
			Rules:  scene.rules,
		}
		sum := summarize(req)
		scene.leader.Admit(nil, req, sum, sum.Mutates, 1)
		scene.leader.Prepare(req, sum, scene.program, 1)

		reply := scene.execute(args)
		scene.failOver()
		if !hasXattrs(args) {
			checkFuzzReply(t, reply)
			checkFuzzReply(t, scene.execute(args))
		}

		for _, client := range scene.program.Clients(scene.volume) {
			scene.apply(commandEntry(ExpireCommand(client.ID)))
		}
		scene.failOver()
		if _, used := scene.program.table.Budget.Usage(); used != 0 {
			t.Errorf("%d bytes are charged without any client, want 0", used)
		}
	})
}
