package nfs4

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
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
		t.Errorf("got status %d and %d results, want NFS4ERR_BADXDR and 3", res.Status, len(res.Resarray))
	}
}

func TestProcedures(t *testing.T) {
	s := newServer(t)
	for proc, want := range map[uint32]rpc.AcceptStat{0: rpc.Success, 1: rpc.GarbageArgs, 2: rpc.ProcUnavail} {
		req := volume.Request{Call: rpc.Call{Proc: proc}}
		s.volume.View(func(tx *volume.Tx) {
			if got := s.program.Execute(tx, &req, new(xdr.Encoder)); got != want {
				t.Errorf("procedure %d: %d, want %d", proc, got, want)
			}
		})
	}
}

func TestWantedDelegations(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	c.create("f", "")

	for wish, why := range map[uint32]nfsv4.WhyNoDelegation4{
		0x100:       whyResource,
		0x300:       whyResource,
		wantNoDeleg: whyNotWanted,
		wantCancel:  whyCancelled,
	} {
		opened := openOf(c.ok(putfh(c.data()), open("o", "f", 1|wish, 0, noCreate()))[1])
		none, isNone := opened.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE_EXT)
		if !isNone || none.OdWhynone.GetOndWhy() != why {
			t.Errorf("OPEN with the wish %#x: got %#v, want no delegation for reason %d", wish, opened.Delegation, why)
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
	flavors := flavorsOf(res[1])
	if len(flavors) != 1 || flavors[0].GetFlavor() != rpc.AuthSys {
		t.Errorf("flavors %v, want AUTH_SYS", flavors)
	}

	parent := &nfsv4.NfsArgop4_OP_SECINFO_NO_NAME{OpsecinfoNoName: 1}
	c.ok(putfh(c.data()), parent)
	c.want(nfsstatus.ErrNoEnt, putrootfh(), parent)
	c.want(nfsstatus.ErrNoEnt, putrootfh(), secinfo("missing"))
	c.want(nfsstatus.ErrNoFileHandle, putrootfh(), secinfo("data"), getfh()) // it consumes the filehandle
}

func TestPseudoFlavors(t *testing.T) {
	const sys, krb5 = exportfs.FlavorSys, exportfs.FlavorKrb5
	for _, tt := range []struct {
		version       uint32
		first, second []exportfs.Flavor
		want          exportfs.Flavor
	}{
		{clusterversion.PreferredFlavors, []exportfs.Flavor{sys}, []exportfs.Flavor{krb5, sys}, krb5},
		{clusterversion.PreferredFlavors, []exportfs.Flavor{sys, krb5}, []exportfs.Flavor{krb5, sys}, krb5},
		{clusterversion.PreferredFlavors, []exportfs.Flavor{krb5}, []exportfs.Flavor{sys, krb5}, sys},
		{clusterversion.Oldest, []exportfs.Flavor{sys}, []exportfs.Flavor{krb5, sys}, sys},
	} {
		rules := make([]exportfs.Rule, 2)
		for i, flavors := range [][]exportfs.Flavor{tt.first, tt.second} {
			for j, flavor := range flavors {
				rules[i].Security.Grants[j].Flavor = flavor
			}
		}
		if got := pseudoFlavors(rules, tt.version); len(got) != 2 || got[0] != tt.want {
			t.Errorf("%+v: got %v, want both flavors, and %v first", tt, got, tt.want)
		}
	}
}

func TestExchangeIDProtection(t *testing.T) {
	s := newServer(t)
	for _, tc := range []struct {
		protect nfsv4.StateProtect4A
		want    nfsstatus.Status
	}{
		{&nfsv4.StateProtect4A_SP4_MACH_CRED{}, nfsstatus.ErrInval},
		{
			&nfsv4.StateProtect4A_SP4_SSV{
				SpaSsvParms: nfsv4.SsvSpParms4{SspHashAlgs: [][]byte{{1}}, SspEncrAlgs: [][]byte{{2}}},
			},
			nfsstatus.ErrEncrAlgUnsupp,
		},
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
	e.Uint32(1) // service
	e.Opaque([]byte("server"))
	e.Opaque([]byte("client"))

	e.Uint32(rpc.AuthSys)
	e.Uint32(99) // stamp
	e.String("machine")
	e.Uint32(1) // UID
	e.Uint32(2) // GID
	e.Uint32(1) // number of groups
	e.Uint32(3)

	d := xdr.NewDecoder(e.Bytes())
	var sec callbackSec
	sec.decode(d)
	if d.Err() != nil || d.Remaining() != 0 || !sec.usable {
		t.Fatalf("got error %v, %d bytes left, usable %v; want nil, 0, true", d.Err(), d.Remaining(), sec.usable)
	}

	minor, auth := decodeCallbackSec(sec.encode(1))
	sameUser := auth.UID == 1 && auth.GID == 2 && slices.Equal(auth.Groups, []uint32{3})
	if minor != 1 || auth.Flavor != rpc.AuthSys || auth.Machine != "machine" || !sameUser {
		t.Errorf(`got minor version %d and %+v, want 1 and AUTH_SYS from "machine" with UID 1, GID 2 and group 3`,
			minor, auth)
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

	epoch := volume.Epoch{Now: s.now, Random: 5, Version: clusterversion.Newest, TakeOver: true}
	if err := s.volume.StartEpoch(s.volume.Applied(), epoch); err != nil {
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
	exchanged := exchangeIDOf(s.compound(2, exchangeID(owner, [8]byte{1}, 0)).Resarray[0])
	c := &client{server: s, minor: 2, id: exchanged.EirClientid}
	res := s.compound(2, createSession(c.id, exchanged.EirSequenceid))
	c.session = sessionOf(res.Resarray[0])
	return c
}

func reclaimOpen(owner string) *nfsv4.NfsArgop4_OP_OPEN {
	return &nfsv4.NfsArgop4_OP_OPEN{Opopen: nfsv4.Open4args{
		ShareAccess: 3,
		Owner:       nfsv4.StateOwner4{Owner: []byte(owner)},
		Openhow:     noCreate(),
		Claim:       &nfsv4.OpenClaim4_CLAIM_PREVIOUS{},
	}}
}
