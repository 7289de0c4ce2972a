package nfs4

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

func kerberos(flavor uint32, principal string) rpc.Auth {
	return rpc.Auth{Flavor: flavor, Principal: principal + "@EXAMPLE.COM"}
}

// demand makes the first export accept only the flavors.
func (s *server) demand(flavors ...exportfs.Flavor) {
	for i, f := range flavors {
		s.rules[0].Security.Grants[i] = exportfs.Grant{Flavor: f, Squash: exportfs.SquashNone}
	}
}

func TestWrongSecurity(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	file := c.create("f", "secret")
	dir := c.ok(putrootfh(), lookup("data"), getfh())[2].(*nfsv4.NfsResop4_OP_GETFH).Opgetfh.(*nfsv4.Getfh4res_NFS4_OK).Resok4.Object
	s.demand(exportfs.FlavorKrb5p, exportfs.FlavorKrb5)
	secinfo := func(name string) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: name}}
	}
	for _, s.auth = range []rpc.Auth{rootAuth, {}, kerberos(rpc.AuthKrb5i, "alice")} {
		for i, tt := range []struct {
			ops    []nfsv4.NfsArgop4
			failed int // the operation that reports the error
		}{
			{[]nfsv4.NfsArgop4{putrootfh(), lookup("data"), getfh()}, 1},
			{[]nfsv4.NfsArgop4{putfh(file), read(nfsv4.Stateid4{}, 0, 10)}, 0},
			{[]nfsv4.NfsArgop4{putfh(file), getattr(attrSize)}, 0},
			{[]nfsv4.NfsArgop4{putfh(file), savefh(), putrootfh()}, 0},
			{[]nfsv4.NfsArgop4{putfh(dir), lookup("absent")}, 1},
			{[]nfsv4.NfsArgop4{putfh(dir), lookupp()}, 1},
			{[]nfsv4.NfsArgop4{putfh(dir), open("o", "f", 1, 0, noCreate())}, 1},
			{[]nfsv4.NfsArgop4{putfh(dir), remove("f")}, 0},
		} {
			if got := len(c.want(nfsstatus.ErrWrongSec, tt.ops...)) - 1; got != tt.failed {
				t.Errorf("flavor %d, compound %d: operation %d failed, want %d", s.auth.Flavor, i, got, tt.failed)
			}
		}
		c.ok(putfh(file), putrootfh(), getattr(attrType))
		for _, results := range [][]nfsv4.NfsResop4{c.ok(putrootfh(), secinfo("data")), c.ok(putfh(dir), secinfo("absent"))} {
			var services []uint32
			for _, f := range results[1].(*nfsv4.NfsResop4_OP_SECINFO).Opsecinfo.(*nfsv4.Secinfo4res_NFS4_OK).Resok4 {
				services = append(services, uint32(f.(*nfsv4.Secinfo4_RPCSEC_GSS).FlavorInfo.Service))
			}
			if !slices.Equal(services, []uint32{3, 1}) {
				t.Errorf("SECINFO offers the services %v", services)
			}
		}
	}
	s.auth = kerberos(rpc.AuthKrb5p, "root")
	c.ok(putfh(file), read(nfsv4.Stateid4{}, 0, 10))
	c.ok(putfh(dir), mkdir("d", 0o700))
	s.rules[0].Security.Refused = 1 << exportfs.TransportPlain
	c.want(nfsstatus.ErrWrongSec, putfh(file), read(nfsv4.Stateid4{}, 0, 10))
	c.want(nfsstatus.ErrWrongSec, putfh(dir), mkdir("e", 0o700))
}

func TestSecinfoOfNestedExport(t *testing.T) {
	s := newServer(t)
	s.setExports(schema.ExportSpec{Path: testDir, Mode: 0o700}, schema.ExportSpec{Path: testDir + "/secret", Mode: 0o700})
	s.rules[1].Security.Grants[0].Flavor = exportfs.FlavorKrb5p
	c := s.newClient("a")
	dir := c.data()
	s.auth = kerberos(rpc.AuthKrb5i, "host/a") // which neither export accepts
	for name, want := range map[string]int32{"secret": rpc.AuthGSS, "absent": rpc.AuthSys} {
		results := c.ok(putfh(dir), &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: name}})
		if got := results[1].(*nfsv4.NfsResop4_OP_SECINFO).Opsecinfo.(*nfsv4.Secinfo4res_NFS4_OK).Resok4; len(got) != 1 || int32(got[0].GetFlavor()) != want {
			t.Errorf("%s has the flavors %v", name, got)
		}
	}
	c.want(nfsstatus.ErrWrongSec, putfh(dir), lookup("secret"))
	s.auth = rootAuth
	c.ok(putfh(dir), mkdir("plain", 0o777))
	s.auth = kerberos(rpc.AuthKrb5p, "alice")
	c.want(nfsstatus.ErrWrongSec, putfh(dir), lookup("plain"))
	c.ok(putfh(dir), lookup("secret"), getattr(attrType))
}

func TestStateProtection(t *testing.T) {
	s := newServer(t)
	machine := kerberos(rpc.AuthKrb5i, "host/a")
	exchange := exchangeID("a", [8]byte{1}, 0).(*nfsv4.NfsArgop4_OP_EXCHANGE_ID)
	exchange.OpexchangeId.EiaStateProtect = &nfsv4.StateProtect4A_SP4_MACH_CRED{SpaMachOps: nfsv4.StateProtectOps4{SpoMustAllow: []uint32{1 << opnumClose, 1 << (opnumWrite - 32)}}}
	want := func(st nfsstatus.Status, op nfsv4.NfsArgop4) nfsv4.NfsResop4 {
		t.Helper()
		res := s.compound(2, op)
		if nfsstatus.Status(res.Status) != st {
			t.Fatalf("%T as %+v: status %d, want %d", op, s.auth, res.Status, st)
		}
		return res.Resarray[0]
	}
	s.auth = kerberos(rpc.AuthKrb5, "host/a")
	want(nfsstatus.ErrInval, exchange)
	s.auth = machine
	ok := want(nfsstatus.OK, exchange).(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
	if allowed := ok.EirStateProtect.(*nfsv4.StateProtect4R_SP4_MACH_CRED).SprMachOps.SpoMustAllow; !slices.Equal(allowed, []uint32{1 << opnumClose}) {
		t.Errorf("spo_must_allow is %x", allowed)
	}
	others := []rpc.Auth{rootAuth, kerberos(rpc.AuthKrb5, "host/a"), kerberos(rpc.AuthKrb5p, "alice")}
	for _, s.auth = range others {
		want(nfsstatus.ErrWrongCred, createSession(ok.EirClientid, ok.EirSequenceid))
	}
	s.auth = machine
	c := &client{server: s, minor: 2, id: ok.EirClientid, cache: true}
	c.session = want(nfsstatus.OK, createSession(c.id, ok.EirSequenceid)).(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession.(*nfsv4.CreateSession4res_NFS4_OK).CsrResok4.CsrSessionid
	c.ok(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{})
	s.open() // the protection is stored
	for _, s.auth = range others {
		want(nfsstatus.ErrWrongCred, &nfsv4.NfsArgop4_OP_DESTROY_SESSION{OpdestroySession: nfsv4.DestroySession4args{DsaSessionid: c.session}})
		want(nfsstatus.ErrWrongCred, &nfsv4.NfsArgop4_OP_DESTROY_CLIENTID{OpdestroyClientid: nfsv4.DestroyClientid4args{DcaClientid: c.id}})
	}

	// The machine closes a user's file in an export that does not accept its flavor.
	s.auth = rootAuth
	results := c.ok(putrootfh(), lookup("data"), open("o", "f", 3, 0, unchecked(modeAttr(0o600))), getfh())
	closeOp := &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{OpenStateid: results[2].(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4.Stateid}}
	file := results[3].(*nfsv4.NfsResop4_OP_GETFH).Opgetfh.(*nfsv4.Getfh4res_NFS4_OK).Resok4.Object
	s.auth = kerberos(rpc.AuthKrb5i, "alice")
	c.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize), closeOp)
	s.auth = machine
	c.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize), read(nfsv4.Stateid4{}, 0, 1))
	c.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize))
	if got := attrsOf(c.ok(putfh(file), getattr(attrSize), closeOp)[1]); len(got.AttrVals) > 0 {
		t.Errorf("the machine has learned the attributes %+v", got)
	}

	// A new leader answers only retries on a connection that the machine has not bound.
	leader := NewLeader(s.p, s.v, 0)
	admit := func(want nfsstatus.Status, auth rpc.Auth, port uint16, ops ...nfsv4.NfsArgop4) {
		t.Helper()
		req := volume.Request{Client: netip.AddrPortFrom(testClient.Addr(), port), Call: rpc.Call{Prog: rpc.ProgNFS, Vers: 4, Proc: 1, Auth: auth, Args: encodeCompound(t, 2, ops)}}
		got := nfsstatus.OK
		if reply, done := leader.Admit(nil, &req, summarize(&req), true, 0); done {
			got = nfsstatus.Status(binary.BigEndian.Uint32(reply[rpcReplyBytes:]))
		}
		if got != want {
			t.Errorf("%T from port %d: status %d, want %d", ops[0], port, got, want)
		}
	}
	bind := &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: nfsv4.BindConnToSession4args{BctsaSessid: c.session, BctsaDir: bindFore}}
	c.seq--
	admit(nfsstatus.OK, machine, 1, c.sequence(), putfh(file), getattr(attrSize), closeOp)
	next := c.sequence()
	admit(nfsstatus.ErrConnNotBound, rootAuth, 1, next)
	admit(nfsstatus.ErrWrongCred, rootAuth, 1, bind)
	admit(nfsstatus.OK, machine, 1, bind)
	admit(nfsstatus.ErrConnNotBound, rootAuth, 2, next)
	admit(nfsstatus.OK, rootAuth, 1, next)
	next = c.sequence()
	admit(nfsstatus.OK, rootAuth, 1, next, putfh(file), remove("f"))
	admit(nfsstatus.OK, rootAuth, 2, next, putfh(file), remove("f")) // before it is applied
}
