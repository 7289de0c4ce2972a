package nfs4

import (
	"bytes"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

func TestFenceFlagNeedsMinorVersion2(t *testing.T) {
	for minor, want := range map[uint32]nfsstatus.Status{1: nfsstatus.ErrInval, 2: nfsstatus.OK} {
		got := newServer(t).compoundStatus(minor, exchangeID("a", [8]byte{1}, exchangeSuppFenceOps))
		if got != want {
			t.Errorf("minor version %d: %v, want %v", minor, got, want)
		}
	}
}

func TestCreateSessionAfterTooSmall(t *testing.T) {
	for _, next := range []uint32{2, 3} {
		c := newServer(t).newClient("a")
		small := createSession(c.id, 2).(*nfsv4.NfsArgop4_OP_CREATE_SESSION)
		small.OpcreateSession.CsaForeChanAttrs.CaMaxrequestsize = 1

		for range 2 {
			if got := nfsstatus.Status(c.compound(2, small).Status); got != nfsstatus.ErrTooSmall {
				t.Fatalf("a channel that is too small: got %v, want NFS4ERR_TOOSMALL", got)
			}
		}

		if got := nfsstatus.Status(c.compound(2, createSession(c.id, next)).Status); got != nfsstatus.OK {
			t.Errorf("sequence number %d: got %v, want NFS4_OK", next, got)
		}
	}
}

func TestFailedSetattrSetsNothing(t *testing.T) {
	for _, attr := range []uint{attrOwner, attrOwnerGroup} {
		for owner, want := range map[string]nfsstatus.Status{
			"":        nfsstatus.ErrInval,
			"unknown": nfsstatus.ErrBadOwner,
			"5":       nfsstatus.ErrPerm,
		} {
			c := newServer(t).newClient("a")
			fh := c.create("f", "content")
			c.auth.UID = 7

			var e xdr.Encoder
			e.String(owner)
			attrs := nfsv4.Fattr4{Attrmask: []uint32{0, 1 << (attr - 32)}, AttrVals: e.Bytes()}
			res := c.want(want, putfh(fh), setattr(nfsv4.Stateid4{}, attrs))
			if set := res[1].(*nfsv4.NfsResop4_OP_SETATTR).Opsetattr.Attrsset; len(set) != 0 {
				t.Errorf("owner %q: got attrsset %x, want none", owner, set)
			}
		}
	}
}

func TestLockTestNeedsAccess(t *testing.T) {
	c := newServer(t).newClient("a")
	fh := c.create("f", "content")
	c.ok(putfh(fh), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))

	c.auth.UID = 7
	c.want(nfsstatus.ErrAccess, putfh(fh), &nfsv4.NfsArgop4_OP_LOCKT{Oplockt: nfsv4.Lockt4args{Locktype: 1, Length: 1}})
}

func TestEachWriteHasItsOwnTime(t *testing.T) {
	c := newServer(t).newClient("a")
	w := write(nfsv4.Stateid4{}, 0, "x")
	ctime := getattr(attrTimeMetadata)

	res := c.ok(putfh(c.create("f", "")), w, ctime, w, ctime)
	first := attrsOf(res[2]).AttrVals
	second := attrsOf(res[4]).AttrVals
	if bytes.Compare(first, second) >= 0 {
		t.Errorf("the second WRITE has the ctime %x, want one later than %x", second, first)
	}
}

func TestAvailableSpaceIsTheCallers(t *testing.T) {
	s := newServer(t)
	s.setExports(schema.ExportSpec{
		Path: testDir,
		Mode: 0o777,
		Quota: exportfs.Quota{
			Total:    exportfs.Usage{Bytes: 50 << 20, Files: 50},
			EachUser: exportfs.Usage{Bytes: 10 << 20, Files: 10},
		},
	})
	c := s.newClient("a")
	c.auth.UID = 7
	c.rules[0].Squash = exportfs.SquashRoot
	c.create("f", "content")

	for uid, want := range map[uint32][2]uint64{0: {49, 48}, 7: {9, 9}, 8: {10, 10}} {
		c.auth.UID = uid
		res := c.ok(putfh(c.data()), getattr(attrSpaceAvail), getattr(attrFilesAvail))
		if got := [2]uint64{uintAttr(t, attrsOf(res[1])) >> 20, uintAttr(t, attrsOf(res[2]))}; got != want {
			t.Errorf("user %d has %d MiB and files available, want %d", uid, got, want)
		}
	}
}
