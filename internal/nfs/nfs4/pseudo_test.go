package nfs4

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

func exportAt(path string) schema.ExportSpec { return schema.ExportSpec{Path: path, Mode: 0o777} }

// list returns the sorted names in the directory that ops lead to.
func (c *client) list(ops ...nfsv4.NfsArgop4) []string {
	c.t.Helper()
	readdir := readdirOp(0, 0, 8192, attrFileID, attrMountedOnFileID, attrFSID, attrType, attrSpaceFree)
	res := c.ok(append(ops, readdir)...)

	var names []string
	for _, e := range entriesOf(res[len(res)-1]) {
		names = append(names, e.Name)
	}
	slices.Sort(names)
	return names
}

// attr returns a numeric attribute of the file that ops lead to.
func (c *client) attr(attr uint, ops ...nfsv4.NfsArgop4) uint64 {
	c.t.Helper()
	res := c.ok(append(ops, getattr(attr))...)
	return uintAttr(c.t, attrsOf(res[len(res)-1]))
}

// fsid returns the minor part of the fsid: the export.
func (c *client) fsid(ops ...nfsv4.NfsArgop4) uint32 {
	c.t.Helper()
	res := c.ok(append(ops, getattr(attrFSID))...)
	vals := attrsOf(res[len(res)-1]).AttrVals
	if major := binary.BigEndian.Uint64(vals); major != testVolume {
		c.t.Errorf("fsid major %d, want %d", major, testVolume)
	}
	return uint32(binary.BigEndian.Uint64(vals[8:]))
}

func TestPseudoTree(t *testing.T) {
	s := newServer(t)
	s.setExports(exportAt("/a/b"), exportAt("/a-c"), exportAt("/a/b/in/ner"), exportAt("/x/y/z"), exportAt("/hidden/h"))
	s.rules = slices.DeleteFunc(s.rules, func(r exportfs.Rule) bool { return r.Export == exportfs.ID("/hidden/h") })
	client := s.newClient("a")
	root := putrootfh()

	if got := client.list(root); !slices.Equal(got, []string{"a", "a-c", "x"}) {
		t.Errorf("the root lists %q, want a, a-c and x", got)
	}
	if got := client.list(root, lookup("a")); !slices.Equal(got, []string{"b"}) {
		t.Errorf("/a lists %q, want only b", got)
	}

	for path, walk := range map[string][]nfsv4.NfsArgop4{
		"":            {root},
		"/a/b":        {root, lookup("a"), lookup("b")},
		"/a-c":        {root, lookup("a-c")},
		"/a/b/in/ner": {root, lookup("a"), lookup("b"), lookup("in"), lookup("ner")},
		"/x/y/z":      {root, lookup("x"), lookup("y"), lookup("z")},
	} {
		want := exportfs.ID(path)
		if path == "" {
			want = 0
		}
		if got := client.fsid(walk...); got != want {
			t.Errorf("%s: fsid %d, want %d", path, got, want)
		}
	}

	// Walk up from the nested export to the enclosing one, then through the pseudo file system to
	// the root, and no further.
	up := []nfsv4.NfsArgop4{root, lookup("a"), lookup("b"), lookup("in"), lookup("ner"), lookupp()}
	if got := client.fsid(up...); got != exportfs.ID("/a/b") {
		t.Errorf("above /a/b/in/ner: got fsid %d, want %d", got, exportfs.ID("/a/b"))
	}
	up = append(up, lookupp(), lookupp())
	if got := client.list(up...); !slices.Equal(got, []string{"b"}) {
		t.Errorf("the parent of /a/b lists %q, want only b", got)
	}
	up = append(up, lookupp())
	client.ok(up...)
	client.want(nfsstatus.ErrNoEnt, append(up, lookupp())...)

	// The mounted_on_fileid of an export's root matches the fileid that READDIR of the parent
	// returns.
	got := client.attr(attrMountedOnFileID, root, lookup("a-c"))
	if want := uint64(schema.PseudoIno("/a-c")>>32 | 1); got != want || got >= 1<<31 {
		t.Errorf("mounted_on_fileid %d, want %d, which must be below 2^31", got, want)
	}

	inner := []nfsv4.NfsArgop4{root, lookup("a"), lookup("b"), lookup("in"), lookup("ner")}
	got = client.attr(attrMountedOnFileID, inner...)
	if want := client.attr(attrFileID, inner...); got != want {
		t.Errorf("mounted_on_fileid of a nested export %d, want %d", got, want)
	}

	client.want(nfsstatus.ErrNoEnt, root, lookup("hidden"))
	client.want(nfsstatus.ErrNoEnt, root, lookup("missing"))
	client.want(nfsstatus.ErrROFS, root, mkdir("d", 0o755))
	client.want(nfsstatus.ErrROFS, root, remove("a"))
	client.want(nfsstatus.ErrROFS, root, savefh(), rename("a", "b"))
	client.want(nfsstatus.ErrROFS, root, setattr(nfsv4.Stateid4{}, modeAttr(0o700)))
	client.want(nfsstatus.ErrXDev, root, lookup("a-c"), savefh(), root, lookup("a"), lookup("b"), rename("x", "y"))

	access := client.ok(root, &nfsv4.NfsArgop4_OP_ACCESS{Opaccess: nfsv4.Access4args{Access: 0x3f}})
	if got := accessOf(access[1]); got.Access != accessRead|accessLookup {
		t.Errorf("ACCESS on the root: got %+v, want only READ and LOOKUP", got)
	}
}

func TestPseudoHandlesSurviveOtherExports(t *testing.T) {
	s := newServer(t)
	s.setExports(exportAt("/a/b"), exportAt("/c"))
	c := s.newClient("a")
	fh := fhOf(c.ok(putrootfh(), lookup("a"), getfh())[2])
	root := c.attr(attrChange, putrootfh())

	s.setExports(exportAt("/0"), exportAt("/a/b"))
	c.ok(putfh(fh), lookup("b"))
	if c.attr(attrChange, putrootfh()) == root {
		t.Error("the root lists something else, but its change attribute is the same")
	}

	s.setExports(exportAt("/c"))
	c.want(nfsstatus.ErrStale, putfh(fh))
}

func TestExportOfTheWholeVolume(t *testing.T) {
	s := newServer(t)
	s.setExports(schema.ExportSpec{Path: "/"})
	c := s.newClient("a")

	if got := c.fsid(putrootfh()); got != exportfs.ID("/") {
		t.Errorf("the root has fsid %d, want %d", got, exportfs.ID("/"))
	}
	if got := c.list(putrootfh()); !slices.Equal(got, []string{"data"}) {
		t.Errorf("the root lists %q, want only data", got)
	}
	c.want(nfsstatus.ErrNoEnt, putrootfh(), lookupp())
}

func TestHandleChecks(t *testing.T) {
	s := newServer(t)
	s.setExports(exportAt("/data"), exportAt("/other"))
	c := s.newClient("a")
	fh := c.create("f", "x")

	h, _ := s.volume.Handles().Decode(fh)
	variant := func(change func(*schema.Handle)) []byte {
		v := h
		change(&v)
		return s.volume.Handles().Append(nil, v)
	}

	c.want(nfsstatus.ErrStale, putfh([]byte("nonsense")))
	c.want(nfsstatus.ErrBadHandle, putfh(nil))
	c.want(nfsstatus.ErrStale, putfh(variant(func(h *schema.Handle) { h.Ino += 1000 })))
	c.want(nfsstatus.ErrStale, putfh(variant(func(h *schema.Handle) { h.Gen++ })))
	c.want(nfsstatus.ErrStale, putfh(variant(func(h *schema.Handle) { h.Export++ })))
	c.want(nfsstatus.ErrStale, putfh(variant(func(h *schema.Handle) { h.Export = 0 })))

	s.rules = s.rules[1:] // no longer /data
	c.want(nfsstatus.ErrAccess, putfh(fh))
}

func TestReadOnlyExport(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "content")
	dir := c.data()

	s.rules[0].ReadOnly = true
	c.want(nfsstatus.ErrROFS, putfh(dir), mkdir("d", 0o755))
	c.want(nfsstatus.ErrROFS, putfh(dir), remove("f"))
	c.want(nfsstatus.ErrROFS, putfh(dir), open("o", "f", 2, 0, noCreate()))
	c.want(nfsstatus.ErrROFS, putfh(dir), open("o", "g", 1, 0, unchecked(nfsv4.Fattr4{})))
	c.want(nfsstatus.ErrROFS, putfh(dir), open("o", "f", 1, 0, unchecked(sizeAttr(0))))
	c.want(nfsstatus.ErrROFS, putfh(fh), write(nfsv4.Stateid4{}, 0, "x"))
	c.want(nfsstatus.ErrROFS, putfh(fh), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))
	c.want(nfsstatus.ErrROFS, putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{Opallocate: nfsv4.Allocate4args{AaLength: 1}})
	c.want(nfsstatus.ErrROFS, putfh(fh), savefh(), putfh(dir), link("l"))

	c.ok(putfh(dir), open("o", "f", 1, 0, noCreate()))
	access := c.ok(putfh(fh), &nfsv4.NfsArgop4_OP_ACCESS{Opaccess: nfsv4.Access4args{Access: 0x3f}})
	wantSupported := namespace.AccessSupported(schema.TypeFile)
	if got := accessOf(access[1]); got.Access != accessRead || got.Supported != wantSupported {
		t.Errorf("ACCESS: got %+v, want only READ granted and %d supported", got, wantSupported)
	}
}

func TestSquash(t *testing.T) {
	owner := func(c *client, name string) string {
		vals := attrsOf(c.ok(putfh(c.data()), lookup(name), getattr(attrOwner))[2]).AttrVals
		return string(vals[4 : 4+binary.BigEndian.Uint32(vals)])
	}

	for _, tc := range []struct {
		name   string
		squash exportfs.SquashMode
		auth   rpc.Auth
		want   string
	}{
		{"root", exportfs.SquashRoot, rpc.Auth{Flavor: rpc.AuthSys}, "65534"},
		{"user", exportfs.SquashRoot, rpc.Auth{Flavor: rpc.AuthSys, UID: 1000}, "1000"},
		{"trusted root", exportfs.SquashNone, rpc.Auth{Flavor: rpc.AuthSys}, "0"},
		{"all users", exportfs.SquashAll, rpc.Auth{Flavor: rpc.AuthSys, UID: 1000}, "65534"},
		{"nobody", exportfs.SquashNone, rpc.Auth{Flavor: rpc.AuthNone}, "65534"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newServer(t)
			s.rules[0].Squash = tc.squash
			s.auth = tc.auth
			c := s.newClient("a")

			c.create("f", "")
			if got := owner(c, "f"); got != tc.want {
				t.Errorf("owner %s, want %s", got, tc.want)
			}
		})
	}
}

// A nested export has its own rules however a client reaches it: from outside, by name, by older
// handles, or from below. None of the directories on its path can be moved.
func TestNestedExport(t *testing.T) {
	s := newServer(t)
	s.setExports(exportAt("/data"))
	client := s.newClient("a")
	client.ok(putfh(client.data()), mkdir("way", 0o777), mkdir("in", 0o777), mkdir("below", 0o777), getfh())
	before := fhOf(client.ok(putfh(client.data()), lookup("way"), lookup("in"), getfh())[3])

	in := []nfsv4.NfsArgop4{putrootfh(), lookup("data"), lookup("way"), lookup("in")}
	below := "/data/way/in/below"
	s.setExports(exportAt("/data"), exportAt("/data/way/in"))
	all := s.rules
	s.rules = []exportfs.Rule{all[0], {Export: all[1].Export, ReadOnly: true}}
	client.want(nfsstatus.ErrROFS, append(in, mkdir("new", 0o700))...)
	client.want(nfsstatus.ErrStale, putfh(before))
	client.want(nfsstatus.ErrAccess, putrootfh(), lookup("data"), savefh(), rename("way", "gone"))

	s.rules = all[:1] // the client has no rule for the inner export
	client.want(nfsstatus.ErrAccess, in...)
	if got := client.list(putrootfh(), lookup("data"), lookup("way")); !slices.Equal(got, []string{"in"}) {
		t.Errorf(`/data/way lists %q, want only "in"`, got)
	}
	client.want(nfsstatus.ErrStale, putfh(before))
	client.want(nfsstatus.ErrIsDir, putrootfh(), lookup("data"), lookup("way"), open("o", "in", 1, 0, noCreate()))

	// A deeper export admits the client, which then sees only the path to that export.
	s.setExports(exportAt("/data"), exportAt("/data/way/in"), exportAt(below))
	s.rules = []exportfs.Rule{s.rules[0], s.rules[2]}
	if got := client.list(in...); !slices.Equal(got, []string{"below"}) {
		t.Errorf(`/data/way/in lists %q, want only "below"`, got)
	}
	client.want(nfsstatus.ErrROFS, append(in, mkdir("new", 0o700))...)
	client.ok(append(in, lookup("below"), mkdir("new", 0o700))...)
	if got := client.list(append(in, lookup("below"), lookupp())...); !slices.Equal(got, []string{"below"}) {
		t.Errorf(`/data/way/in, reached by LOOKUPP, lists %q, want only "below"`, got)
	}
}

func TestNFS4Root(t *testing.T) {
	server := newServer(t)
	top := exportAt("/srv/nfs")
	top.NFS4Root = true
	server.setExports(exportAt("/srv"), top, exportAt("/srv/nfs/home"), exportAt("/other"))
	c := server.newClient("a")
	root := putrootfh()
	up := &nfsv4.NfsArgop4_OP_LOOKUPP{}

	check := func(rootID uint32) {
		t.Helper()
		if got := c.list(root); !slices.Equal(got, []string{"home"}) {
			t.Errorf("the root lists %q, want only home", got)
		}
		if got := c.fsid(root, lookup("home")); got != exportfs.ID("/srv/nfs/home") {
			t.Errorf("/home has the fsid %d, want %d", got, exportfs.ID("/srv/nfs/home"))
		}

		direct := c.fsid(root)
		fromBelow := c.fsid(root, lookup("home"), up)
		if direct != rootID || fromBelow != rootID {
			t.Errorf("the root has the fsid %d, and %d from below; want %d", direct, fromBelow, rootID)
		}
		c.want(nfsstatus.ErrNoEnt, root, up)
		c.want(nfsstatus.ErrNoEnt, root, lookup("other"))
	}

	check(exportfs.ID(top.Path))

	// A client that may use only the inner export passes through a pseudo node.
	server.rules = slices.DeleteFunc(server.rules, func(r exportfs.Rule) bool {
		return r.Export == exportfs.ID(top.Path)
	})
	check(0)
}
