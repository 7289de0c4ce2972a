package nfs3

import (
	"bytes"
	"cmp"
	"io"
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv3"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

const testVolume = 7

// server is a volume on an in-memory store, together with a client. Calls are encoded and replies
// decoded by go-xdr, an implementation that shares no code with ours.
type server struct {
	t      testing.TB
	v      *volume.Volume
	p      *Program
	store  *store.Mem
	index  uint64
	now    int64
	xid    uint32
	client netip.AddrPort
	auth   rpc.Auth
	rules  []exportfs.Rule
	full   bool
	// entries is the log, for other replicas to replay.
	entries [][]byte
}

// newServer returns a server that exports /data and /other to all clients without squashing, /ro
// read-only, /squashed with all callers mapped to user 99, and /hidden to no client.
func newServer(t testing.TB) *server {
	t.Helper()
	server := &server{
		t: t, store: store.NewMem(), now: 1_700_000_000_000_000_000,
		client: netip.MustParseAddrPort("10.0.0.1:700"),
		auth:   rpc.Auth{Flavor: rpc.AuthSys},
	}
	server.open()
	server.apply(&volume.Entry{
		Kind:    volume.EntryVersion,
		Payload: volume.VersionPayload(clusterversion.Newest, schema.Secret{1}),
	})

	var specs []schema.ExportSpec
	for _, path := range []string{"/data", "/other", "/ro", "/squashed", "/hidden"} {
		specs = append(specs, schema.ExportSpec{Path: path, Mode: 0o777})
	}
	server.apply(&volume.Entry{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)})

	server.rules = []exportfs.Rule{
		{Export: exportfs.ID("/data"), Squash: exportfs.SquashNone},
		{Export: exportfs.ID("/other"), Squash: exportfs.SquashNone},
		{Export: exportfs.ID("/ro"), Squash: exportfs.SquashNone, ReadOnly: true},
		{Export: exportfs.ID("/squashed"), Squash: exportfs.SquashAll, AnonUID: 99, AnonGID: 99},
	}
	return server
}

// open opens the volume on the store's current contents.
func (s *server) open() {
	s.t.Helper()
	s.p = New()
	v, err := volume.Open(volume.Config{
		ID:       testVolume,
		Name:     "test",
		Store:    s.store,
		Programs: []volume.Program{s.p, s.p.ACL()},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.v = v
}

// apply logs and applies an entry a millisecond after the last one, and returns its reply.
func (s *server) apply(entry *volume.Entry) []byte {
	s.t.Helper()
	s.index = s.v.Applied() + 1
	s.now += 1_000_000
	entry.Time = s.now

	encoded := entry.Encode()
	s.entries = append(s.entries, entry.Encode())
	defer clear(encoded) // a node reuses its memory
	reply, err := s.v.Apply(s.index, encoded)
	if err != nil {
		s.t.Fatalf("apply %d: %v", s.index, err)
	}
	return reply
}

// record returns a call as it comes off the wire.
func (s *server) record(xid, proc uint32, args []byte) []byte {
	e := xdr.NewEncoder(nil)
	for _, v := range []uint32{xid, 0, 2, rpc.ProgNFS, Version, proc, s.auth.Flavor} {
		e.Uint32(v)
	}

	credential := xdr.NewEncoder(nil)
	if s.auth.Flavor == rpc.AuthSys {
		credential.Uint32(0)
		credential.String(cmp.Or(s.auth.Machine, "client"))
		credential.Uint32(s.auth.UID)
		credential.Uint32(s.auth.GID)
		credential.Uint32(uint32(len(s.auth.Groups)))
		for _, g := range s.auth.Groups {
			credential.Uint32(g)
		}
	}
	e.Opaque(credential.Bytes())

	e.Uint32(rpc.AuthNone)
	e.Opaque(nil)
	e.Raw(args)
	return e.Bytes()
}

// send delivers a record as a node would, by applying it if it mutates and as a read otherwise. It
// returns the reply record.
func (s *server) send(record []byte) []byte {
	s.t.Helper()
	entry := volume.Entry{
		Kind:   volume.EntryCall,
		Client: s.client,
		Rules:  s.rules,
		Room:   txn.Room{Full: s.full},
		Call:   rpctest.MustParse(record),
	}
	req := entry.Request(0)

	mutates := false
	switch req.Call.Prog {
	case rpc.ProgNFS:
		mutates = s.p.Mutates(&req)
	case rpc.ProgNFSACL:
		mutates = s.p.ACL().Mutates(&req)
	}
	if mutates {
		return s.apply(&entry)
	}

	req.Time = s.now
	reply := xdr.NewEncoder(nil)
	_ = s.v.Read(&req, reply) // a failure shows in the reply
	return reply.Bytes()
}

// results strips the header of a reply and returns accept_stat and the rest.
func (s *server) results(reply []byte) (rpc.AcceptStat, []byte) {
	s.t.Helper()
	d := xdr.NewDecoder(reply)
	d.Uint32() // the XID
	// REPLY, MSG_ACCEPTED, and an empty AUTH_NONE verifier.
	for _, want := range []uint32{1, 0, 0, 0} {
		if d.Uint32() != want {
			s.t.Fatalf("got the reply %x, want an accepted one", reply)
		}
	}

	stat := rpc.AcceptStat(d.Uint32())
	if d.Err() != nil {
		s.t.Fatalf("the reply's header is incomplete: %v", d.Err())
	}
	return stat, d.Rest()
}

func encode(t testing.TB, args io.WriterTo) []byte {
	t.Helper()
	var b bytes.Buffer
	if _, err := args.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// do makes a call and decodes the whole reply.
func do[R any](s *server, proc uint32, args io.WriterTo, read func(io.Reader) (R, int64, error)) R {
	s.t.Helper()
	s.xid++
	return decode(s, s.send(s.record(s.xid, proc, encode(s.t, args))), read)
}

func decode[R any](server *server, reply []byte, read func(io.Reader) (R, int64, error)) R {
	server.t.Helper()
	stat, results := server.results(reply)
	if stat != rpc.Success {
		server.t.Fatalf("got accept_stat %d, want SUCCESS", stat)
	}

	r := bytes.NewReader(results)
	res, _, err := read(r)
	if err != nil {
		server.t.Fatalf("reply %x: %v", results, err)
	}
	if r.Len() > 0 {
		server.t.Fatalf("%d bytes follow the reply, want none", r.Len())
	}
	return res
}

// root returns the handle of an export's root.
func (s *server) root(path string) nfsv3.NfsFh3 {
	s.t.Helper()
	for _, e := range s.v.Exports() {
		if e.Path == path {
			return s.encoded(schema.Handle{Export: e.ID, Ino: e.Root, Gen: s.inode(e.Root).Gen})
		}
	}
	s.t.Fatalf("the volume has no export %s", path)
	return nfsv3.NfsFh3{}
}

// encoded returns the handle that the server itself would give out.
func (s *server) encoded(h schema.Handle) nfsv3.NfsFh3 {
	return nfsv3.NfsFh3{Data: s.v.Handles().Append(nil, h)}
}

// inode returns an inode as it is in the volume.
func (s *server) inode(ino schema.Ino) *schema.Inode {
	s.t.Helper()
	var inode *schema.Inode
	s.v.View(func(tx *volume.Tx) {
		var errno nfsstatus.Status
		if inode, errno = tx.Inode(ino, 0); errno != nfsstatus.OK {
			s.t.Fatalf("reading inode %d: got %v, want OK", ino, errno)
		}
	})
	return inode
}

func in(dir nfsv3.NfsFh3, name string) nfsv3.Diropargs3 {
	return nfsv3.Diropargs3{Dir: dir, Name: name}
}

// attrs holds the fields of a sattr3. A nil field is left unchanged.
type attrs struct {
	mode, uid, gid *uint32
	size           *uint64
	atime, mtime   *nfsv3.Nfstime3
	now            bool // both times, by the server's clock
}

func p32(v uint32) *uint32 { return &v }
func p64(v uint64) *uint64 { return &v }

func (a attrs) sattr() nfsv3.Sattr3 {
	sattr := nfsv3.Sattr3{
		Mode:  &nfsv3.SetMode3_default{},
		Uid:   &nfsv3.SetUid3_default{},
		Gid:   &nfsv3.SetGid3_default{},
		Size:  &nfsv3.SetSize3_default{},
		Atime: &nfsv3.SetAtime_default{},
		Mtime: &nfsv3.SetMtime_default{},
	}

	if a.mode != nil {
		sattr.Mode = &nfsv3.SetMode3_TRUE{Mode: *a.mode}
	}
	if a.uid != nil {
		sattr.Uid = &nfsv3.SetUid3_TRUE{Uid: *a.uid}
	}
	if a.gid != nil {
		sattr.Gid = &nfsv3.SetGid3_TRUE{Gid: *a.gid}
	}
	if a.size != nil {
		sattr.Size = &nfsv3.SetSize3_TRUE{Size: *a.size}
	}

	if a.now {
		sattr.Atime = &nfsv3.SetAtime_default{SetIt: nfsv3.SET_TO_SERVER_TIME}
		sattr.Mtime = &nfsv3.SetMtime_default{SetIt: nfsv3.SET_TO_SERVER_TIME}
	}
	if a.atime != nil {
		sattr.Atime = &nfsv3.SetAtime_SET_TO_CLIENT_TIME{Atime: *a.atime}
	}
	if a.mtime != nil {
		sattr.Mtime = &nfsv3.SetMtime_SET_TO_CLIENT_TIME{Mtime: *a.mtime}
	}
	return sattr
}

// Shorthands for the calls that tests use for setup.

func (s *server) createHow(dir nfsv3.NfsFh3, name string, how nfsv3.Createhow3) nfsv3.Create3res {
	s.t.Helper()
	return do(s, procCreate, &nfsv3.Create3args{Where: in(dir, name), How: how}, nfsv3.ReadCreate3res)
}

// create creates a file and returns its handle.
func (s *server) create(dir nfsv3.NfsFh3, name string, a attrs) nfsv3.NfsFh3 {
	s.t.Helper()
	res := s.createHow(dir, name, &nfsv3.Createhow3_GUARDED{ObjAttributes: a.sattr()})
	success, ok := res.(*nfsv3.Create3res_NFS3_OK)
	if !ok {
		s.t.Fatalf("CREATE %s: got status %d, want OK", name, res.GetStatus())
	}
	return success.Resok.Obj.(*nfsv3.PostOpFh3_TRUE).Handle
}

func (s *server) mkdir(dir nfsv3.NfsFh3, name string) nfsv3.NfsFh3 {
	s.t.Helper()
	args := &nfsv3.Mkdir3args{Where: in(dir, name), Attributes: attrs{mode: p32(0o755)}.sattr()}
	res := do(s, procMkdir, args, nfsv3.ReadMkdir3res)
	success, ok := res.(*nfsv3.Mkdir3res_NFS3_OK)
	if !ok {
		s.t.Fatalf("MKDIR %s: got status %d, want OK", name, res.GetStatus())
	}
	return success.Resok.Obj.(*nfsv3.PostOpFh3_TRUE).Handle
}

func (s *server) lookup(dir nfsv3.NfsFh3, name string) nfsv3.Lookup3res {
	s.t.Helper()
	return do(s, procLookup, &nfsv3.Lookup3args{What: in(dir, name)}, nfsv3.ReadLookup3res)
}

func (s *server) write(file nfsv3.NfsFh3, off uint64, data []byte) nfsv3.Write3res {
	s.t.Helper()
	args := &nfsv3.Write3args{File: file, Offset: off, Count: uint32(len(data)), Data: data}
	return do(s, procWrite, args, nfsv3.ReadWrite3res)
}

func (s *server) read(file nfsv3.NfsFh3, off uint64, count uint32) nfsv3.Read3res {
	s.t.Helper()
	return do(s, procRead, &nfsv3.Read3args{File: file, Offset: off, Count: count}, nfsv3.ReadRead3res)
}

// getattr returns the attributes, or fails the test.
func (s *server) getattr(h nfsv3.NfsFh3) nfsv3.Fattr3 {
	s.t.Helper()
	res := do(s, procGetAttr, &nfsv3.Getattr3args{Object: h}, nfsv3.ReadGetattr3res)
	success, ok := res.(*nfsv3.Getattr3res_NFS3_OK)
	if !ok {
		s.t.Fatalf("GETATTR: got status %d, want OK", res.GetStatus())
	}
	return success.Resok.ObjAttributes
}

func (s *server) setattr(h nfsv3.NfsFh3, a attrs, guard *nfsv3.Nfstime3) nfsv3.Setattr3res {
	s.t.Helper()
	args := &nfsv3.Setattr3args{Object: h, NewAttributes: a.sattr(), Guard: &nfsv3.Sattrguard3_FALSE{}}
	if guard != nil {
		args.Guard = &nfsv3.Sattrguard3_TRUE{ObjCtime: *guard}
	}
	return do(s, procSetAttr, args, nfsv3.ReadSetattr3res)
}

// as runs fn with other AUTH_SYS credentials.
func (s *server) as(uid, gid uint32, fn func()) {
	before := s.auth
	s.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: uid, GID: gid}
	defer func() { s.auth = before }()
	fn()
}

// wantStatus checks a status.
func wantStatus(t testing.TB, what string, got interface{ GetStatus() nfsv3.Nfsstat3 }, want status) {
	t.Helper()
	if uint32(got.GetStatus()) != uint32(want) {
		t.Errorf("%s: status %d, want %d", what, got.GetStatus(), want)
	}
}

// wantWcc checks that wcc_data has both before and after attributes, and that their ctimes differ
// if and only if changed is set.
func wantWcc(t testing.TB, what string, w nfsv3.WccData, changed bool) {
	t.Helper()
	before, hasBefore := w.Before.(*nfsv3.PreOpAttr_TRUE)
	after, hasAfter := w.After.(*nfsv3.PostOpAttr_TRUE)
	if !hasBefore || !hasAfter {
		t.Errorf("%s: wcc_data has attributes before: %t, and after: %t; want both", what, hasBefore, hasAfter)
		return
	}

	if got := before.Attributes.Ctime != after.Attributes.Ctime; got != changed {
		t.Errorf("%s: ctime changed: %v, want %v", what, got, changed)
	}
}
