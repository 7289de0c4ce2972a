package nfs4

import (
	"bytes"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

func TestReferral(t *testing.T) {
	for _, outer := range []string{"/org/other", "/org"} { // in the pseudo file system, and in an export
		s := newServer(t)
		home := exportAt("/org/home")
		s.setExports(exportAt(outer), home)
		client := s.newClient("a")
		at := func(ops ...nfsv4.NfsArgop4) []nfsv4.NfsArgop4 {
			return append([]nfsv4.NfsArgop4{putrootfh(), lookup("org"), lookup("home")}, ops...)
		}
		old := fhOf(client.ok(at(getfh())...)[3])

		home.Traits.Referral = exportfs.Referral{Path: "/srv/users", Servers: "nas.example.com+10.0.0.7"}
		s.setExports(exportAt(outer), home)

		client.ok(at(putrootfh(), getfh())...)
		client.ok(putfh(old), getattr(attrSize))
		for _, op := range []nfsv4.NfsArgop4{
			getfh(), getattr(attrFSID), lookup("x"), lookupp(), savefh(), mkdir("x", 0o755), readdirOp(0, 0, 4096),
		} {
			client.want(nfsstatus.ErrMoved, at(op)...)
		}

		got := attrsOf(client.ok(at(getattr(attrSize, attrFSLocations))...)[3])
		want := new(bytes.Buffer)
		locations := nfsv4.FsLocations4{
			FsRoot: []string{"org", "home"},
			Locations: []nfsv4.FsLocation4{
				{Server: []string{"nas.example.com", "10.0.0.7"}, Rootpath: []string{"srv", "users"}},
			},
		}
		_, err := locations.WriteTo(want)
		if err != nil || got.Attrmask[0] != 1<<attrFSLocations || !bytes.Equal(got.AttrVals, want.Bytes()) {
			t.Errorf("in %s: attributes %x are %q, want %q", outer, got.Attrmask, got.AttrVals, want)
		}

		list := func(st nfsstatus.Status, attrs ...uint) []nfsv4.NfsResop4 {
			return client.want(st, putrootfh(), lookup("org"), readdirOp(0, 0, 4096, attrs...))
		}
		list(nfsstatus.ErrMoved, attrSize)
		list(nfsstatus.OK, attrMountedOnFileID)
		list(nfsstatus.OK, attrSize, attrFSLocations)
		for _, e := range entriesOf(list(nfsstatus.OK, attrSize, attrRdattrError)[2]) {
			if e.Name == "home" && nfsstatus.Status(uintAttr(t, e.Attrs)) != nfsstatus.ErrMoved {
				t.Errorf("in %s: the entry has %+v, want the rdattr_error NFS4ERR_MOVED", outer, e.Attrs)
			}
		}
	}
}

func TestMaxIOOfLimitedExport(t *testing.T) {
	s := newServer(t)
	slow := exportAt("/slow")
	slow.Traits.MaxIOBytes = 32 << 10
	s.setExports(slow, exportAt("/fast"))
	c := s.newClient("a")

	slowMax := c.attr(attrMaxWrite, putrootfh(), lookup("slow"))
	fastMax := c.attr(attrMaxWrite, putrootfh(), lookup("fast"))
	if slowMax != 32<<10 || fastMax != MaxIOBytes {
		t.Errorf("maxwrite of /slow and /fast: got %d and %d, want %d and %d", slowMax, fastMax, 32<<10, MaxIOBytes)
	}
}
