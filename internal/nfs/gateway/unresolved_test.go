package gateway

import (
	"bytes"
	"errors"
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// TestUnresolvedRules checks a client whose access depends on an unresolved host name. It is asked
// to retry exactly when the answer depends on that name.
func TestUnresolvedRules(t *testing.T) {
	h := newHarness(t)
	h.g.cfg.Programs = append(h.g.cfg.Programs, mount.New(nil))
	session := h.newSession()
	last := session.seq
	root := &nfsv4.NfsArgop4_OP_PUTROOTFH{}
	data := &nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: testExport[1:]}}
	other := &nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: "other"}}
	mnt := func(dir string) []byte {
		var e xdr.Encoder
		rpc.AppendCall(&e, 1, rpc.ProgMount, mount.Version, 1, &h.auth)
		e.String(dir)
		return e.Bytes()
	}
	null := h.record(3, 0, 9, func(*xdr.Encoder) {})
	h.auth.UID = 1000
	h.auth.GID = 1000

	export := exportfs.ID(testExport)
	rule := exportfs.Rule{Export: export, Squash: exportfs.SquashRoot, AnonUID: 65534, AnonGID: 65534}
	readOnly := rule
	readOnly.ReadOnly = true
	rooted := rule
	rooted.Squash = exportfs.SquashNone
	elsewhere := rule
	elsewhere.Export = exportfs.ID("/other")
	only := []exportfs.Rule{rule}
	none := []exportfs.Rule(nil)

	for _, tt := range []struct {
		name   string
		rules  []exportfs.Rule
		doubt  volume.UnresolvedRule
		record []byte
		later  bool
	}{
		{"only the name lets in", none, volume.UnresolvedRule{Rule: rule}, h.getattr(), true},
		{"only the name lets in: is there a server?", none, volume.UnresolvedRule{Rule: rule}, null, false},
		{
			"only the name lets in, version 4",
			none,
			volume.UnresolvedRule{Rule: rule},
			session.next(session.putfh(), getattr4()),
			true,
		},
		{"only the name lets in: a mount", none, volume.UnresolvedRule{Rule: rule}, mnt(testExport + "/below"), true},
		{"only the name lets in: no such export", none, volume.UnresolvedRule{Rule: rule}, mnt("/x"), false},
		{"the name restricts: reading", only, volume.UnresolvedRule{Rule: readOnly}, h.getattr(), false},
		{
			"the name restricts: reading, version 4",
			only,
			volume.UnresolvedRule{Rule: readOnly},
			session.next(session.putfh(), getattr4()),
			false,
		},
		{"the name restricts: writing", only, volume.UnresolvedRule{Rule: readOnly}, h.mkdir("x"), true},
		{
			"the name restricts: writing, version 4",
			only,
			volume.UnresolvedRule{Rule: readOnly},
			session.next(session.putfh(), mkdir4("x")),
			true,
		},
		{
			"the name restricts: writing, by the path",
			only,
			volume.UnresolvedRule{Rule: readOnly},
			session.next(root, data, mkdir4("x")),
			true,
		},
		{
			"the name restricts: writing, by another directory",
			only,
			volume.UnresolvedRule{Rule: readOnly},
			session.next(root, other, session.putfh(), mkdir4("x")),
			true,
		},
		{"the name restricts: a mount", only, volume.UnresolvedRule{Rule: readOnly}, mnt(testExport), false},
		{
			"the name squashes root: another user",
			[]exportfs.Rule{rooted},
			volume.UnresolvedRule{Rule: rule},
			h.getattr(),
			false,
		},
		{"the name keeps out", only, volume.UnresolvedRule{Rule: rule, Denied: true}, h.getattr(), true},
		{"another export: reading and writing here", only, volume.UnresolvedRule{Rule: elsewhere}, h.mkdir("x"), false},
		{
			"another export: the way here",
			only,
			volume.UnresolvedRule{Rule: elsewhere},
			session.next(root, data, getattr4()),
			false,
		},
	} {
		h.rules = tt.rules
		h.g.cfg.UnresolvedRules = func(netip.AddrPort) []volume.UnresolvedRule {
			return []volume.UnresolvedRule{tt.doubt}
		}

		var req Request
		reply, err := h.g.Decode(h.conn, tt.record, &req)
		if req.Postponed != tt.later {
			t.Errorf("%s: Postponed is %t, want %t (error %v)", tt.name, req.Postponed, tt.later, err)
		}
		if !tt.later {
			continue
		}

		if req.Call.Prog == rpc.ProgMount {
			if !errors.Is(err, ErrRetryLater) {
				t.Errorf("%s: got the reply %x and error %v, want ErrRetryLater", tt.name, reply, err)
			}
		} else if st := h.status(reply); nfsstatus.Status(st) != nfsstatus.ErrDelay {
			t.Errorf("%s: got status %d, want ErrDelay", tt.name, st)
		}
	}

	// Root's calls are postponed if the unresolved rule would squash root.
	h.auth.UID = 0
	h.rules = []exportfs.Rule{rooted}
	h.g.cfg.UnresolvedRules = func(netip.AddrPort) []volume.UnresolvedRule {
		return []volume.UnresolvedRule{{Rule: rule}}
	}
	var req Request
	if _, err := h.g.Decode(h.conn, h.getattr(), &req); err != nil || !req.Postponed {
		t.Errorf("root's call: got error %v and Postponed %t, want it postponed without an error", err, req.Postponed)
	}

	// The retry reply is well-formed and leaves the session's slot unchanged.
	session.seq = last
	record := session.next(session.putfh(), getattr4())
	reply, err := h.g.Decode(h.conn, record, &req)
	h.must(err)
	_, body, err := rpc.ParseReply(reply)
	h.must(err)
	var res nfsv4.Compound4res
	if n, err := res.ReadFrom(bytes.NewReader(body)); err != nil || n != int64(len(body)) || len(res.Resarray) != 1 {
		t.Errorf("the reply %x decodes to %+v, %v; want one result and no bytes left over", body, res, err)
	}

	h.g.cfg.UnresolvedRules = nil
	var e xdr.Encoder
	h.must(h.g.Read(h.conn, h.decode(record, false /* mutates */), &e))
	h.result(e.Bytes())
}

// When the name server is not responding, new mounts are refused. Existing mounts keep waiting.
func TestUnresolvableClient(t *testing.T) {
	h := newHarness(t)
	h.g.cfg.Programs = append(h.g.cfg.Programs, mount.New(nil))
	var mnt xdr.Encoder
	rpc.AppendCall(&mnt, 1, rpc.ProgMount, mount.Version, 1, &h.auth)
	mnt.String(testExport)
	exchangeID := h.record(4, 1, 9, func(e *xdr.Encoder) {
		for _, word := range []uint32{0, 1, 1, op4ExchangeID, 0, 0, 4, 'a', 0, 0, 0} {
			e.Uint32(word)
		}
	})

	h.rules = nil
	h.g.cfg.UnresolvedRules = func(netip.AddrPort) []volume.UnresolvedRule {
		return []volume.UnresolvedRule{{Rule: exportfs.Rule{Export: exportfs.ID(testExport)}}}
	}

	for _, unresolvable := range []bool{false, true} {
		h.g.cfg.Unresolvable = func(netip.Addr) bool { return unresolvable }
		for name, record := range map[string][]byte{
			"MNT":         mnt.Bytes(),
			"EXCHANGE_ID": exchangeID,
			"GETATTR":     h.getattr(),
		} {
			var req Request
			_, _ = h.g.Decode(h.conn, record, &req) // ErrRetryLater also makes the client wait
			if want := !unresolvable || name == "GETATTR"; req.Postponed != want {
				t.Errorf("%s, unresolvable %t: Postponed is %t, want %t", name, unresolvable, req.Postponed, want)
			}
		}
	}
}
