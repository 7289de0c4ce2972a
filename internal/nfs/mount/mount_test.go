package mount

import (
	"bytes"
	"io"
	"net/netip"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/mount"
	"github.com/google/go-cmp/cmp"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const testVolume = 7

// server is a volume that exports /data and /deep/er to all clients and /hidden to no client. /data
// holds the directories sub/below and private (mode 0700), the file "file", and the symbolic link
// "link" to sub.
type server struct {
	t     testing.TB
	v     *volume.Volume
	rules []exportfs.Rule
}

// seeder creates the files, which MOUNT itself cannot do.
type seeder struct{ *Program }

func (seeder) Number() (prog, vers uint32) { return 1, 1 }

func (seeder) Command(tx *volume.Tx, _ []byte) error {
	data, _ := tx.Inode(tx.Exports()[0].Root, 0)
	mode := uint32(0o700)
	sub, _ := tx.Tree.Mkdir(nil, data, "sub", namespace.SetAttr{})
	_, _ = tx.Tree.Mkdir(nil, sub, "below", namespace.SetAttr{})
	_, _ = tx.Tree.Mkdir(nil, data, "private", namespace.SetAttr{Mode: &mode})

	_, _ = tx.Tree.Create(nil, data, "file", schema.TypeFile, namespace.CreateAttr{})
	_, _ = tx.Tree.Create(nil, data, "loop", schema.TypeSymlink, namespace.CreateAttr{Target: "/data/loop"})
	_, _ = tx.Tree.Create(nil, data, "escape", schema.TypeSymlink, namespace.CreateAttr{Target: "../hidden"})
	_, errno := tx.Tree.Create(nil, data, "link", schema.TypeSymlink, namespace.CreateAttr{Target: "sub"})
	if errno != nfsstatus.OK {
		return errno
	}
	return nil
}

func newServer(t testing.TB) *server {
	t.Helper()
	program := New(func(export string) []string {
		return map[string][]string{"/data": {"10.0.0.0/24", strings.Repeat("n", 300)}, "/deep/er": {"*"}}[export]
	})
	vol, err := volume.Open(volume.Config{
		ID:       testVolume,
		Name:     "test",
		Store:    store.NewMem(),
		Programs: []volume.Program{program, seeder{program}},
	})
	if err != nil {
		t.Fatal(err)
	}

	specs := []schema.ExportSpec{{Path: "/data"}, {Path: "/deep/er"}, {Path: "/hidden"}}
	for i, e := range []volume.Entry{
		{Kind: volume.EntryVersion, Payload: volume.VersionPayload(clusterversion.Newest, schema.Secret{1})},
		{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)},
		{Kind: volume.EntryCommand, Payload: volume.CommandPayload(1, 1, nil)},
	} {
		if _, err := vol.Apply(uint64(i+1), e.Encode()); err != nil {
			t.Fatal(err)
		}
	}

	return &server{
		t:     t,
		v:     vol,
		rules: []exportfs.Rule{{Export: exportfs.ID("/data")}, {Export: exportfs.ID("/deep/er")}},
	}
}

// call makes a call and returns accept_stat and results.
func (s *server) call(proc uint32, args []byte) (rpc.AcceptStat, []byte) {
	s.t.Helper()
	req := volume.Request{
		Call:   rpc.Call{XID: 1, Prog: rpc.ProgMount, Vers: Version, Proc: proc, Args: args},
		Client: netip.MustParseAddrPort("10.0.0.1:700"),
		Rules:  s.rules,
	}
	reply := xdr.NewEncoder(nil)
	_ = s.v.Read(&req, reply) // a failure shows in the reply

	const header = 24
	d := xdr.NewDecoder(reply.Bytes())
	d.Fixed(header - 4)
	return rpc.AcceptStat(d.Uint32()), d.Rest()
}

func decode[R any](t testing.TB, results []byte, read func(io.Reader) (R, int64, error)) R {
	t.Helper()
	r := bytes.NewReader(results)
	res, _, err := read(r)
	if err != nil || r.Len() > 0 {
		t.Fatalf("decoding the results %x: got error %v and %d bytes left over, want neither", results, err, r.Len())
	}
	return res
}

func (s *server) mnt(path string) mount.Mountres3 {
	s.t.Helper()
	args := xdr.NewEncoder(nil)
	args.String(path)
	stat, results := s.call(procMnt, args.Bytes())
	if stat != rpc.Success {
		s.t.Fatalf("MNT %q: got accept_stat %d, want SUCCESS", path, stat)
	}
	return decode(s.t, results, mount.ReadMountres3)
}

// handle returns the handle that a path within /data must have.
func (s *server) handle(names ...string) []byte {
	var h []byte
	s.v.View(func(tx *volume.Tx) {
		inode, _ := tx.Inode(tx.Exports()[0].Root, 0)
		for _, name := range names {
			inode, _ = tx.Tree.Lookup(nil, inode, name)
		}
		h = tx.Handles().Append(nil, schema.Handle{Export: exportfs.ID("/data"), Ino: inode.Ino, Gen: inode.Gen})
	})
	return h
}

func TestMnt(t *testing.T) {
	server := newServer(t)
	for path, want := range map[string][]byte{
		"/data":               server.handle(),
		"/data/":              server.handle(),
		"//data/./sub/..":     server.handle(),
		"/data/sub":           server.handle("sub"),
		"/data/sub/below":     server.handle("sub", "below"),
		"/data/link/below":    server.handle("sub", "below"),
		"/data/private":       server.handle("private"),
		"/hidden/../data/sub": server.handle("sub"),
	} {
		res := server.mnt(path)
		mounted, succeeded := res.(*mount.Mountres3_MNT3_OK)
		if !succeeded {
			t.Errorf("MNT %s: got status %d, want MNT3_OK", path, res.GetFhsStatus())
			continue
		}
		if !bytes.Equal(mounted.Mountinfo.Fhandle, want) ||
			!cmp.Equal(mounted.Mountinfo.AuthFlavors, []int32{rpc.AuthSys}) {
			t.Errorf("MNT %s: %+v, want handle %x", path, mounted.Mountinfo, want)
		}
	}

	for path, want := range map[string]status{
		"":                                  stInval,
		"data":                              stInval,
		"/data\x00":                         stInval,
		"/":                                 stNoEnt,
		"/dat":                              stNoEnt,
		"/data2":                            stNoEnt,
		"/deep":                             stNoEnt,
		"/data/nothing":                     stNoEnt,
		"/data/../nope":                     stNoEnt,
		"/data/file":                        stNotDir,
		"/data/file/x":                      stNotDir,
		"/data/loop":                        stInval,
		"/data/escape":                      stAccess,
		"/hidden":                           stAccess,
		"/hidden/nothing":                   stAccess,
		"/data/" + strings.Repeat("n", 256): stNameTooLong,
	} {
		if res := server.mnt(path); status(res.GetFhsStatus()) != want {
			t.Errorf("MNT %.40q: status %d, want %d", path, res.GetFhsStatus(), want)
		}
	}
}

func TestFind(t *testing.T) {
	table := []schema.Export{{ID: 1, Path: "/"}, {ID: 2, Path: "/a"}, {ID: 3, Path: "/a/b"}}
	for path, want := range map[string]struct {
		id    uint32
		below string
	}{
		"/":        {1, ""},
		"/x/y":     {1, "x/y"},
		"/a":       {2, ""},
		"/ab":      {1, "ab"},
		"/a/c":     {2, "c"},
		"/a/b":     {3, ""},
		"/a/b/c/d": {3, "c/d"},
	} {
		if e, below, ok := Find(table, path); !ok || e.ID != want.id || below != want.below {
			t.Errorf("%s: export %d and %q, want %d and %q", path, e.ID, below, want.id, want.below)
		}
	}

	if _, _, ok := Find(table[1:], "/b"); ok {
		t.Error("an export was found for /b, want none")
	}
}

func TestOtherProcedures(t *testing.T) {
	server := newServer(t)
	path := xdr.NewEncoder(nil)
	path.String("/data")
	for _, c := range []struct {
		name string
		proc uint32
		args []byte
		want rpc.AcceptStat
	}{
		{"NULL", procNull, nil, rpc.Success},
		{"UMNT", procUmnt, path.Bytes(), rpc.Success},
		{"UMNTALL", procUmntAll, nil, rpc.Success},
		{"MNT without a path", procMnt, nil, rpc.GarbageArgs},
		{"UMNT without a path", procUmnt, nil, rpc.GarbageArgs},
		{"no procedure", 6, nil, rpc.ProcUnavail},
	} {
		if stat, results := server.call(c.proc, c.args); stat != c.want || len(results) > 0 {
			t.Errorf("%s: got accept_stat %d and the results %x, want %d and none", c.name, stat, results, c.want)
		}
	}

	_, results := server.call(procDump, nil)
	if list := decode(t, results, mount.ReadMountlist); list != nil {
		t.Errorf("DUMP: got %+v, want an empty list", list)
	}

	_, results = server.call(procExport, nil)
	var paths []string
	for e := decode(t, results, mount.ReadExports); e != nil; e = e.ExNext {
		path := e.ExDir
		for g := e.ExGroups; g != nil; g = g.GrNext {
			path += " " + g.GrName
		}
		paths = append(paths, path)
	}
	want := []string{"/data 10.0.0.0/24 " + strings.Repeat("n", 255), "/deep/er *", "/hidden nobody"}
	if diff := cmp.Diff(want, paths); diff != "" {
		t.Errorf("EXPORT (-want +got):\n%s", diff)
	}
}

func FuzzCall(f *testing.F) {
	for _, path := range []string{"/data", "/data/sub/below", "/hidden", "//data/../data/link"} {
		args := xdr.NewEncoder(nil)
		args.String(path)
		f.Add(uint32(procMnt), args.Bytes())
	}
	f.Add(uint32(procExport), []byte{})

	s := newServer(f)
	f.Fuzz(func(t *testing.T, proc uint32, args []byte) {
		s.t = t
		stat, results := s.call(proc, args)
		if stat != rpc.Success || proc != procMnt {
			return
		}

		if success, ok := decode(t, results, mount.ReadMountres3).(*mount.Mountres3_MNT3_OK); ok {
			h, errno := s.v.Handles().Decode(success.Mountinfo.Fhandle)
			if errno != nfsstatus.OK || h.Export == exportfs.ID("/hidden") {
				t.Errorf("MNT: got the handle %+v (%v), want a valid one outside /hidden", h, errno)
			}
		}
	})
}

func TestClosedInnerExportIsNotListed(t *testing.T) {
	s := newServer(t)
	specs := []schema.ExportSpec{{Path: "/data"}, {Path: "/data/sub"}, {Path: "/database"}}
	e := volume.Entry{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)}
	if _, err := s.v.Apply(s.v.Applied()+1, e.Encode()); err != nil {
		t.Fatal(err)
	}

	for open, want := range map[string]int{"/data": 2, "/data/sub": 3, "/database": 3} {
		s.rules = []exportfs.Rule{{Export: exportfs.ID(open)}}
		_, results := s.call(procExport, nil)
		var paths []string
		for e := decode(t, results, mount.ReadExports); e != nil; e = e.ExNext {
			paths = append(paths, e.ExDir)
		}
		if len(paths) != want {
			t.Errorf("a client of %s is told of %v, want %d exports", open, paths, want)
		}
	}
}
