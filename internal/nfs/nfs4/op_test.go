package nfs4

import (
	"encoding/binary"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func TestMoreOperationsCountedThanSent(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	args := encodeCompound(t, 2, []nfsv4.NfsArgop4{c.sequence(), putrootfh()})
	const countAt = 4 + 4 + 4 // after the tag and the minor version
	binary.BigEndian.PutUint32(args[countAt:], 3)
	res := s.decode(s.raw(args))
	if nfsstatus.Status(res.Status) != nfsstatus.ErrBadXDR || len(res.Resarray) != 3 {
		t.Errorf("status %d, %d results", res.Status, len(res.Resarray))
	}
}

func TestProcedures(t *testing.T) {
	s := newServer(t)
	for proc, want := range map[uint32]rpc.AcceptStat{0: rpc.Success, 1: rpc.GarbageArgs, 2: rpc.ProcUnavail} {
		req := volume.Request{Call: rpc.Call{Proc: proc}}
		s.v.View(func(tx *volume.Tx) {
			if got := s.p.Execute(tx, &req, new(xdr.Encoder)); got != want {
				t.Errorf("procedure %d: %d, want %d", proc, got, want)
			}
		})
	}
}

func TestWantedDelegations(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	c.create("f", "")
	for want, why := range map[uint32]nfsv4.WhyNoDelegation4{0x100: whyResource, 0x300: whyResource, wantNoDeleg: whyNotWanted, wantCancel: whyCancelled} {
		ok := openOf(c.ok(putfh(c.data()), open("o", "f", 1|want, 0, noCreate()))[1])
		none, is := ok.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE_EXT)
		if !is || none.OdWhynone.GetOndWhy() != why {
			t.Errorf("want %#x: %#v, want reason %d", want, ok.Delegation, why)
		}
	}
}

func TestSecinfo(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	secinfo := func(name string) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: name}}
	}
	res := c.ok(putrootfh(), secinfo("data"))
	flavors := res[1].(*nfsv4.NfsResop4_OP_SECINFO).Opsecinfo.(*nfsv4.Secinfo4res_NFS4_OK).Resok4
	if len(flavors) != 1 || flavors[0].GetFlavor() != rpc.AuthSys {
		t.Errorf("flavors %v, want AUTH_SYS", flavors)
	}
	parent := &nfsv4.NfsArgop4_OP_SECINFO_NO_NAME{OpsecinfoNoName: 1}
	c.ok(putfh(c.data()), parent)
	c.want(nfsstatus.ErrNoEnt, putrootfh(), parent)
	c.want(nfsstatus.ErrNoEnt, putrootfh(), secinfo("missing"))
	c.want(nfsstatus.ErrNoFileHandle, putrootfh(), secinfo("data"), getfh()) // it consumes the filehandle
}

func TestExchangeIDProtection(t *testing.T) {
	s := newServer(t)
	for _, tc := range []struct {
		protect nfsv4.StateProtect4A
		want    nfsstatus.Status
	}{
		{&nfsv4.StateProtect4A_SP4_MACH_CRED{}, nfsstatus.ErrInval},
		{&nfsv4.StateProtect4A_SP4_SSV{SpaSsvParms: nfsv4.SsvSpParms4{SspHashAlgs: [][]byte{{1}}, SspEncrAlgs: [][]byte{{2}}}}, nfsstatus.ErrEncrAlgUnsupp},
	} {
		op := exchangeID("a", [8]byte{1}, 0).(*nfsv4.NfsArgop4_OP_EXCHANGE_ID)
		op.OpexchangeId.EiaStateProtect = tc.protect
		if got := nfsstatus.Status(s.compound(2, op).Status); got != tc.want {
			t.Errorf("%T: status %d, want %d", tc.protect, got, tc.want)
		}
	}
}

func TestCallbackSecurity(t *testing.T) {
	var e xdr.Encoder
	e.Uint32(2) // offers
	e.Uint32(rpc.AuthGSS)
	e.Uint32(1)
	e.Opaque([]byte("server"))
	e.Opaque([]byte("client"))
	e.Uint32(rpc.AuthSys)
	e.Uint32(99)
	e.String("machine")
	e.Uint32(1)
	e.Uint32(2)
	e.Uint32(1)
	e.Uint32(3)
	d := xdr.NewDecoder(e.Bytes())
	var sec callbackSec
	sec.decode(d)
	if d.Err() != nil || d.Remaining() != 0 || !sec.usable {
		t.Fatalf("%v, %d bytes left, usable %v", d.Err(), d.Remaining(), sec.usable)
	}
	minor, auth := decodeCallbackSec(sec.encode(1))
	if minor != 1 || auth.Flavor != rpc.AuthSys || auth.Machine != "machine" || auth.UID != 1 || auth.GID != 2 || len(auth.Groups) != 1 || auth.Groups[0] != 3 {
		t.Errorf("minor version %d, credential %+v", minor, auth)
	}
}

// TestRestored checks that clients start over after a restore, with nothing to reclaim and no grace
// period.
func TestRestored(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "content")
	c.ok(putfh(c.data()), open("o", "f", 3, 0, noCreate()))
	c.ok(putfh(c.data()), remove("f"))
	if err := s.v.StartEpoch(s.v.Applied(), volume.Epoch{Now: s.now, Random: 5, Version: clusterversion.Newest, TakeOver: true}); err != nil {
		t.Fatal(err)
	}
	if st := nfsstatus.Status(c.do(putrootfh()).Status); st != nfsstatus.ErrBadSession {
		t.Fatalf("old session: status %d, want NFS4ERR_BADSESSION", st)
	}
	again := s.reclaimer("a")
	other := s.reclaimer("b")
	other.ok(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{})
	other.ok(putfh(other.data()), open("o", "new", 2, 0, unchecked(nfsv4.Fattr4{})))
	again.want(nfsstatus.ErrStale, putfh(fh), reclaimOpen("o")) // the unlinked file has been released
}

// reclaimer is a client that starts over after a restore.
func (s *server) reclaimer(owner string) *client {
	ok := s.compound(2, exchangeID(owner, [8]byte{1}, 0)).Resarray[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
	c := &client{server: s, minor: 2, id: ok.EirClientid}
	res := s.compound(2, createSession(c.id, ok.EirSequenceid))
	c.session = res.Resarray[0].(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession.(*nfsv4.CreateSession4res_NFS4_OK).CsrResok4.CsrSessionid
	return c
}

func reclaimOpen(owner string) *nfsv4.NfsArgop4_OP_OPEN {
	return &nfsv4.NfsArgop4_OP_OPEN{Opopen: nfsv4.Open4args{
		ShareAccess: 3, Owner: nfsv4.StateOwner4{Owner: []byte(owner)}, Openhow: noCreate(), Claim: &nfsv4.OpenClaim4_CLAIM_PREVIOUS{},
	}}
}
