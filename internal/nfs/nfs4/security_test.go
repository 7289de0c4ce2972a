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
	server := newServer(t)
	client := server.newClient("a")
	file := client.create("f", "secret")
	dir := client.data()
	server.demand(exportfs.FlavorKrb5p, exportfs.FlavorKrb5)
	secinfo := func(name string) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: name}}
	}

	for _, server.auth = range []rpc.Auth{rootAuth, {}, kerberos(rpc.AuthKrb5i, "alice")} {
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
			if got := len(client.want(nfsstatus.ErrWrongSec, tt.ops...)) - 1; got != tt.failed {
				t.Errorf("flavor %d, compound %d: operation %d failed, want %d", server.auth.Flavor, i, got, tt.failed)
			}
		}

		client.ok(putfh(file), putrootfh(), getattr(attrType))
		for _, results := range [][]nfsv4.NfsResop4{
			client.ok(putrootfh(), secinfo("data")), client.ok(putfh(dir), secinfo("absent")),
		} {
			var services []uint32
			for _, f := range flavorsOf(results[1]) {
				services = append(services, uint32(f.(*nfsv4.Secinfo4_RPCSEC_GSS).FlavorInfo.Service))
			}
			if !slices.Equal(services, []uint32{3, 1}) {
				t.Errorf("SECINFO offers the services %v, want [3 1] (privacy, none)", services)
			}
		}
	}

	server.auth = kerberos(rpc.AuthKrb5p, "root")
	client.ok(putfh(file), read(nfsv4.Stateid4{}, 0, 10))
	client.ok(putfh(dir), mkdir("d", 0o700))

	server.rules[0].Security.Refused = 1 << exportfs.TransportPlain
	client.want(nfsstatus.ErrWrongSec, putfh(file), read(nfsv4.Stateid4{}, 0, 10))
	client.want(nfsstatus.ErrWrongSec, putfh(dir), mkdir("e", 0o700))
}

func TestSecinfoOfNestedExport(t *testing.T) {
	s := newServer(t)
	s.setExports(schema.ExportSpec{Path: testDir, Mode: 0o700}, schema.ExportSpec{
		Path: testDir + "/secret",
		Mode: 0o700,
	})
	s.rules[1].Security.Grants[0].Flavor = exportfs.FlavorKrb5p
	c := s.newClient("a")
	dir := c.data()

	s.auth = kerberos(rpc.AuthKrb5i, "host/a") // which neither export accepts
	for name, want := range map[string]int32{"secret": rpc.AuthGSS, "absent": rpc.AuthSys} {
		results := c.ok(putfh(dir), &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: name}})
		if got := flavorsOf(results[1]); len(got) != 1 || int32(got[0].GetFlavor()) != want {
			t.Errorf("%s has the flavors %v, want only %d", name, got, want)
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
	server := newServer(t)
	machine := kerberos(rpc.AuthKrb5i, "host/a")
	exchange := exchangeID("a", [8]byte{1}, 0).(*nfsv4.NfsArgop4_OP_EXCHANGE_ID)
	exchange.OpexchangeId.EiaStateProtect = &nfsv4.StateProtect4A_SP4_MACH_CRED{
		SpaMachOps: nfsv4.StateProtectOps4{SpoMustAllow: []uint32{1 << opnumClose, 1 << (opnumWrite - 32)}},
	}
	want := func(st nfsstatus.Status, op nfsv4.NfsArgop4) nfsv4.NfsResop4 {
		t.Helper()
		res := server.compound(2, op)
		if nfsstatus.Status(res.Status) != st {
			t.Fatalf("%T as %+v: status %d, want %d", op, server.auth, res.Status, st)
		}
		return res.Resarray[0]
	}

	server.auth = kerberos(rpc.AuthKrb5, "host/a")
	want(nfsstatus.ErrInval, exchange)

	server.auth = machine
	exchanged := exchangeIDOf(want(nfsstatus.OK, exchange))
	allowed := exchanged.EirStateProtect.(*nfsv4.StateProtect4R_SP4_MACH_CRED).SprMachOps.SpoMustAllow
	if !slices.Equal(allowed, []uint32{1 << opnumClose}) {
		t.Errorf("spo_must_allow is %x, want only the bit of CLOSE", allowed)
	}

	others := []rpc.Auth{rootAuth, kerberos(rpc.AuthKrb5, "host/a"), kerberos(rpc.AuthKrb5p, "alice")}
	for _, server.auth = range others {
		want(nfsstatus.ErrWrongCred, createSession(exchanged.EirClientid, exchanged.EirSequenceid))
	}

	server.auth = machine
	protected := &client{server: server, minor: 2, id: exchanged.EirClientid, cache: true}
	protected.session = sessionOf(want(nfsstatus.OK, createSession(protected.id, exchanged.EirSequenceid)))
	protected.ok(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{})

	server.open() // the protection is stored
	for _, server.auth = range others {
		want(nfsstatus.ErrWrongCred, destroySessionOp(protected.session))
		want(nfsstatus.ErrWrongCred, destroyClientOp(protected.id))
	}

	// The machine closes a user's file in an export that does not accept its flavor.
	server.auth = rootAuth
	results := protected.ok(putrootfh(), lookup("data"), open("o", "f", 3, 0, unchecked(modeAttr(0o600))), getfh())
	closeFile := closeOp(openOf(results[2]).Stateid)
	file := fhOf(results[3])

	server.auth = kerberos(rpc.AuthKrb5i, "alice")
	protected.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize), closeFile)
	server.auth = machine
	protected.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize), read(nfsv4.Stateid4{}, 0, 1))
	protected.want(nfsstatus.ErrWrongSec, putfh(file), getattr(attrSize))
	if got := attrsOf(protected.ok(putfh(file), getattr(attrSize), closeFile)[1]); len(got.AttrVals) > 0 {
		t.Errorf("the machine has learned the attributes %+v, want none", got)
	}

	// A new leader answers only retries on a connection that the machine has not bound.
	leader := NewLeader(server.program, server.volume, 0)
	admit := func(want nfsstatus.Status, auth rpc.Auth, port uint16, ops ...nfsv4.NfsArgop4) {
		t.Helper()
		req := volume.Request{
			Client: netip.AddrPortFrom(testClient.Addr(), port),
			Call:   rpc.Call{Prog: rpc.ProgNFS, Vers: 4, Proc: 1, Auth: auth, Args: encodeCompound(t, 2, ops)},
		}

		got := nfsstatus.OK
		if reply, done := leader.Admit(nil, &req, summarize(&req), true, 0); done {
			got = nfsstatus.Status(binary.BigEndian.Uint32(reply[rpcReplyBytes:]))
		}
		if got != want {
			t.Errorf("%T from port %d: status %d, want %d", ops[0], port, got, want)
		}
	}

	bind := bindConnOp(protected.session, bindFore)
	protected.seq--
	admit(nfsstatus.OK, machine, 1, protected.sequence(), putfh(file), getattr(attrSize), closeFile)
	next := protected.sequence()
	admit(nfsstatus.ErrConnNotBound, rootAuth, 1, next)
	admit(nfsstatus.ErrWrongCred, rootAuth, 1, bind)
	admit(nfsstatus.OK, machine, 1, bind)
	admit(nfsstatus.ErrConnNotBound, rootAuth, 2, next)
	admit(nfsstatus.OK, rootAuth, 1, next)

	next = protected.sequence()
	admit(nfsstatus.OK, rootAuth, 1, next, putfh(file), remove("f"))
	admit(nfsstatus.OK, rootAuth, 2, next, putfh(file), remove("f")) // before it is applied
}
