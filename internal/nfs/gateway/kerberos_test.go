package gateway

import (
	"encoding/binary"
	"net/netip"
	"testing"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// verified sends a call as if package gss had verified it, and returns the status of its reply.
func (h *harness) verified(call rpc.Call, identified bool) nfsstatus.Status {
	h.t.Helper()
	h.rules[0].Security.Grants[0] = exportfs.Grant{Flavor: exportfs.FlavorKrb5p, Squash: exportfs.SquashNone}
	call.Auth.Flavor = rpc.AuthKrb5p
	call.Auth.Principal = "alice@EXAMPLE.COM"

	var req Request
	reply, err := h.g.DecodeVerified(h.conn, &call, identified, &req)
	h.must(err)
	switch {
	case reply != nil:
		// DecodeVerified has answered the call itself.
	case req.Mutates:
		h.must(h.g.Propose(h.conn, &req, call.Args, nil))
		h.applyAll()
		reply = h.conn.replies[len(h.conn.replies)-1]
	default:
		var e xdr.Encoder
		h.must(h.g.Read(h.conn, &req, &e))
		reply = e.Bytes()
	}

	xid, results, err := rpc.ParseReply(reply)
	if err != nil || xid != call.XID {
		h.t.Fatalf("the reply to XID %d is %x (%v), want an accepted one with that XID", call.XID, reply, err)
	}
	return nfsstatus.Status(binary.BigEndian.Uint32(results))
}

func TestRetryWithNewXID(t *testing.T) {
	for _, version := range []uint32{3, 4} {
		h := newHarness(t)
		var e xdr.Encoder
		words := func(all ...uint32) {
			for _, w := range all {
				e.Uint32(w)
			}
		}
		proc := uint32(proc3Mkdir)
		if version == 4 {
			words(0, 0, 2, op4PutFH) // NFSv4.0 with two operations
			e.Opaque(h.fh)
			words(op4Create, 2)
			e.String("d")
			words(0, 0)
			proc = proc4Compound
		} else {
			e.Opaque(h.fh)
			e.String("d")
			words(0, 0, 0, 0, 0, 0)
		}

		mkdir := func(xid, uid uint32, identified bool, want nfsstatus.Status) {
			t.Helper()
			call := rpc.Call{
				XID:  xid,
				Prog: rpc.ProgNFS,
				Vers: version,
				Proc: proc,
				Args: e.Bytes(),
				Auth: rpc.Auth{UID: uid},
			}
			if got := h.verified(call, identified); got != want {
				t.Errorf("version %d, XID %d: %v, want %v", version, xid, got, want)
			}
		}
		failover := func(retransmitted uint32) {
			h.g.Follow()
			h.g.Lead(1, h.g.NewLeader())
			h.g.NoteRejection(h.conn.addr, 999)
			h.g.NoteRejection(h.conn.addr, retransmitted)
		}
		pass := func(ns int64) {
			h.clock.now += ns
			h.g.Tick()
			h.applyAll()
		}

		mkdir(1, 0, true, nfsstatus.OK)
		failover(1)
		mkdir(2, rpc.NoID, false, nfsstatus.ErrDelay)
		pass(rejectionTTL / 2)
		mkdir(3, 5, true, nfsstatus.OK) // this leader has another UID for the principal
		mkdir(3, 5, true, nfsstatus.OK)
		mkdir(4, 0, true, nfsstatus.ErrExist)

		failover(3)
		mkdir(5, 0, true, nfsstatus.OK)

		failover(5)
		mkdir(5, 0, true, nfsstatus.OK) // this client keeps its XID
		mkdir(999, 0, true, nfsstatus.ErrExist)

		failover(5)
		pass(rejectionTTL + 1)
		mkdir(6, 0, true, nfsstatus.ErrExist)
	}
}

func TestLeaseWithoutNameService(t *testing.T) {
	var renew xdr.Encoder
	for _, w := range []uint32{0, 0, 1, op4Renew, 0, 1} {
		renew.Uint32(w)
	}

	call := rpc.Call{Prog: rpc.ProgNFS, Vers: 4, Proc: proc4Compound, Args: renew.Bytes()}
	if got := newHarness(t).verified(call, false /* identified */); got == nfsstatus.ErrDelay {
		t.Errorf("RENEW by an unidentified principal: got %v, want any other status", got)
	}
}

func TestKerberosNeedsNoPrivilegedPort(t *testing.T) {
	for prog, want := range map[uint32]bool{
		rpc.ProgNFS:    true,
		rpc.ProgNFSACL: true,
		rpc.ProgMount:  false,
		rpc.ProgNLM:    false,
	} {
		var r Request
		r.Client = netip.MustParseAddrPort("192.0.2.1:5000")
		r.Call = rpc.Call{Prog: prog, Auth: rpc.Auth{Principal: "alice@EXAMPLE.COM"}}
		if got := r.source().Port() < 1024; got != want {
			t.Errorf("program %d: the port counts as privileged: got %t, want %t", prog, got, want)
		}
	}
}
