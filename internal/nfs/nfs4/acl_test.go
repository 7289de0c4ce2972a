package nfs4

import (
	"bytes"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

type testACE struct {
	typ, flags, access uint32
	name               string
}

func aclAttr(aces ...testACE) nfsv4.Fattr4 {
	var e xdr.Encoder
	e.Uint32(uint32(len(aces)))
	for _, ace := range aces {
		e.Uint32(ace.typ)
		e.Uint32(ace.flags)
		e.Uint32(ace.access)
		e.String(ace.name)
	}
	return nfsv4.Fattr4{Attrmask: []uint32{1 << attrACL}, AttrVals: e.Bytes()}
}

func TestACL(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	s.numbers = func(name string, group bool) (uint32, bool) { return 7, name == "staff@example.org" && group }

	asked := aclAttr(testACE{0, 0, 7, "OWNER@"}, testACE{0, 0x40, 1, "staff@example.org"})
	shown := aclAttr(testACE{0, 0, 0x160187, "OWNER@"}, testACE{0, 0, 0x120080, "GROUP@"},
		testACE{0, 0x40, 0x120081, "7"}, testACE{0, 0, 0x120080, "EVERYONE@"})
	verify := &nfsv4.NfsArgop4_OP_VERIFY{Opverify: nfsv4.Verify4args{ObjAttributes: shown}}

	fh := client.create("f", "")
	client.want(nfsstatus.ErrNotSame, putfh(fh), verify)
	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, asked), verify)
	client.ok(putfh(client.data()), open("o", "g", 3, 0, guarded(asked)), verify)
	if mode := attrsOf(client.ok(putfh(fh), getattr(attrMode))[1]); !bytes.Equal(mode.AttrVals,
		modeAttr(0o640).AttrVals) {
		t.Errorf("got the mode %x, want %x", mode.AttrVals, modeAttr(0o640).AttrVals)
	}

	entries := entriesOf(client.ok(putfh(client.data()), readdirOp(0, 0, 4096, attrACL))[1])
	if len(entries) != 2 || !bytes.Equal(entries[0].Attrs.AttrVals, shown.AttrVals) {
		t.Errorf("READDIR: got %+v, want 2 entries, the first with the ACL %x", entries, shown.AttrVals)
	}

	// An ACL that is refused leaves the file's ACL as it was.
	for ace, want := range map[testACE]nfsstatus.Status{
		{0, 0, 1, "staff@example.org"}: nfsstatus.ErrBadOwner,
		{0, 0, 1, "NETWORK@"}:          nfsstatus.ErrBadOwner,
		{2, 0, 1, "OWNER@"}:            nfsstatus.ErrInval,
		{0, 3, 1, "OWNER@"}:            nfsstatus.ErrInval,
	} {
		client.want(want, putfh(fh), setattr(nfsv4.Stateid4{}, aclAttr(ace)))
	}
	client.ok(putfh(fh), verify)
}

func FuzzDecodeACL(f *testing.F) {
	f.Add(aclAttr(testACE{1, 0x4b, 1, "staff@example.org"}, testACE{0, 3, 0x67, "EVERYONE@"}).AttrVals)
	f.Fuzz(func(t *testing.T, b []byte) {
		attrs := fattr{mask: bitmapOf(attrACL), vals: bytes.Clone(b)}
		owners := &Owners{LookUp: func(Owner) string { return "7" }}
		eachOwner(attrs, func([]byte, bool) {})

		var decoded setAttrs
		if decoded.decode(owners, attrs, 2, attrsSettable, schema.TypeDir) != nfsstatus.OK {
			return
		}

		var e xdr.Encoder
		encodeACL(&e, owners, &schema.Inode{Type: schema.TypeDir, ACL: decoded.acl, DefaultACL: decoded.defaultACL})
		attrs.vals = e.Bytes()
		before := decoded
		status := decoded.decode(owners, attrs, 2, attrsSettable, schema.TypeDir)
		if status != nfsstatus.OK || decoded.acl != before.acl || decoded.defaultACL != before.defaultACL {
			t.Errorf("round trip: got the ACLs %v and %v (%v), want %v and %v",
				decoded.acl, decoded.defaultACL, status, before.acl, before.defaultACL)
		}
	})
}
