package nlm

import (
	"bytes"
	"context"
	"io"
	"net/netip"
	"testing"
	"time"

	"github.com/buildbarn/go-xdr/pkg/protocols/nlm"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/platform/platformtest"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

const (
	testVolume = 7
	testExport = "/data"
)

// server is a volume whose log entries come directly from the test. Calls are encoded and replies
// decoded with go-xdr, which shares no code with this package.
type server struct {
	ctx       context.Context
	t         *testing.T
	p         *Program
	m         *Monitor
	v         *volume.Volume
	rule      exportfs.Rule
	client    netip.AddrPort
	auth      rpc.Auth
	transport exportfs.Transport
	root      []byte // of the export
	fh        []byte // of a file

	mu    wait.Mutex // held while the volume waits in virtual time
	index uint64
	later time.Duration // added to the clock
	xid   uint32
}

// newServer returns a server with one export, which holds one file.
func newServer(t *testing.T) *server {
	program3 := nfs3.New()
	program4 := nfs4.New(nfs4.Config{Replies: program3})
	server := &server{
		ctx:    platformtest.Local(t),
		t:      t,
		p:      New(program3, program4.LockManager()),
		m:      NewMonitor(program4.LockManager()),
		auth:   rpc.Auth{Flavor: rpc.AuthSys},
		client: netip.MustParseAddrPort("127.0.0.1:700"),
	}
	var err error
	server.v, err = volume.Open(volume.Config{
		ID:       testVolume,
		Name:     "test",
		Store:    store.NewMem(),
		Programs: []volume.Program{program4, program3, program3.ACL(), server.p, server.m},
	})
	if err != nil {
		t.Fatal(err)
	}

	server.rule = exportfs.Rule{Export: exportfs.ID(testExport), Squash: exportfs.SquashNone}
	server.apply(&volume.Entry{
		Kind:    volume.EntryVersion,
		Payload: volume.VersionPayload(clusterversion.Newest, schema.Secret{1}),
	})
	server.apply(&volume.Entry{
		Kind:    volume.EntryExports,
		Payload: schema.EncodeExports([]schema.ExportSpec{{Path: testExport, Mode: 0o777}}),
	})
	server.v.View(func(tx *volume.Tx) {
		export := tx.Exports()[0]
		root, _ := tx.Inode(export.Root, 0)
		server.root = tx.Handles().Append(nil, schema.Handle{
			Export: server.rule.Export,
			Ino:    export.Root,
			Gen:    root.Gen,
		})
	})

	e := xdr.NewEncoder(nil)
	e.Opaque(server.root)
	e.String("file")
	for range 7 { // UNCHECKED, and a sattr3 that sets nothing
		e.Uint32(0)
	}

	const procCreate = 8
	d := xdr.NewDecoder(server.log(rpc.ProgNFS, 3, procCreate, e.Bytes()))
	if st := d.Uint32(); st != 0 || !d.Bool() {
		t.Fatalf("CREATE: got status %d, want OK with a handle", st)
	}
	server.fh = d.Opaque(64)
	return server
}

// remove removes the file.
func (s *server) remove() {
	s.t.Helper()
	e := xdr.NewEncoder(nil)
	e.Opaque(s.root)
	e.String("file")

	const procRemove = 12
	results := s.log(rpc.ProgNFS, 3, procRemove, e.Bytes())
	if st := xdr.NewDecoder(results).Uint32(); st != 0 {
		s.t.Fatalf("REMOVE: got status %d, want OK", st)
	}
}

// ino is the file's number.
func (s *server) ino() schema.Ino {
	ino, ok := schema.HandleInode(s.fh)
	if !ok {
		s.t.Fatal("the handle names no inode")
	}
	return ino
}

func (s *server) apply(e *volume.Entry) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.index++
	e.Time = int64(s.index)*1e9 + int64(s.later)
	entry := e.Encode()
	defer clear(entry) // a node reuses the entry's memory
	reply, err := s.v.Apply(s.index, entry)
	if err != nil {
		s.t.Error(err)
	}
	return reply
}

// log sends a call through the log and returns its results.
func (s *server) log(prog, vers, proc uint32, args []byte) []byte {
	s.t.Helper()
	s.xid++
	return s.again(prog, vers, proc, args)
}

// again repeats the last call.
func (s *server) again(prog, vers, proc uint32, args []byte) []byte {
	s.t.Helper()
	e := xdr.NewEncoder(nil)
	rpc.AppendCall(e, s.xid, prog, vers, proc, &s.auth)
	e.Raw(args)
	reply := s.apply(&volume.Entry{
		Kind:      volume.EntryCall,
		Client:    s.client,
		Transport: s.transport,
		Rules:     []exportfs.Rule{s.rule},
		Call:      rpctest.MustParse(e.Bytes()),
	})

	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		s.t.Fatalf("procedure %d: %v", proc, err)
	}
	return results
}

// read executes a call that does not mutate.
func (s *server) read(proc uint32, args []byte) []byte {
	s.t.Helper()
	req := volume.Request{
		Client: s.client,
		Rules:  []exportfs.Rule{s.rule},
		Call:   rpc.Call{Prog: rpc.ProgNLM, Vers: Version, Proc: proc, Auth: s.auth, Args: args},
	}
	if s.p.Mutates(&req) {
		s.t.Fatalf("Mutates is true for procedure %d, want false", proc)
	}

	e := xdr.NewEncoder(nil)
	if err := s.v.Read(&req, e); err != nil {
		s.t.Fatal(err)
	}

	_, results, err := rpc.ParseReply(e.Bytes())
	if err != nil {
		s.t.Fatal(err)
	}
	return results
}

func encode(t testing.TB, args io.WriterTo) []byte {
	t.Helper()
	var b bytes.Buffer
	if _, err := args.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// lock returns a whole-file lock for a process on a host.
func (s *server) lock(host string, svid int32) nlm.Nlm4Lock {
	return nlm.Nlm4Lock{CallerName: host, Fh: s.fh, Oh: []byte(host), Svid: svid}
}

// result returns the status in an nlm4_res.
func (s *server) result(results []byte) nlm.Nlm4Stats {
	s.t.Helper()
	var res nlm.Nlm4Res
	n, err := res.ReadFrom(bytes.NewReader(results))
	if err != nil || int(n) != len(results) || string(res.Cookie) != "cookie" {
		s.t.Fatalf("the results %x decode to %+v, %v; want the call's cookie and no bytes left over", results, res, err)
	}
	return res.Stat.Stat
}

// locks asks for an exclusive lock.
func (s *server) locks(host string, svid int32, block bool) nlm.Nlm4Stats {
	s.t.Helper()
	args := &nlm.Nlm4Lockargs{
		Cookie:    []byte("cookie"),
		Block:     block,
		Exclusive: true,
		Alock:     s.lock(host, svid),
		State:     3,
	}
	return s.result(s.log(rpc.ProgNLM, Version, procLock, encode(s.t, args)))
}

// reads asks for a shared lock, and waits for it.
func (s *server) reads(host string, svid int32) nlm.Nlm4Stats {
	s.t.Helper()
	args := &nlm.Nlm4Lockargs{Cookie: []byte("cookie"), Block: true, Alock: s.lock(host, svid), State: 3}
	return s.result(s.log(rpc.ProgNLM, Version, procLock, encode(s.t, args)))
}

func (s *server) unlocks(host string, svid int32) nlm.Nlm4Stats {
	s.t.Helper()
	args := &nlm.Nlm4Unlockargs{Cookie: []byte("cookie"), Alock: s.lock(host, svid)}
	return s.result(s.log(rpc.ProgNLM, Version, procUnlock, encode(s.t, args)))
}

// readStat returns the accept status of a call without arguments.
func readStat(s *server, proc uint32) rpc.AcceptStat {
	var stat rpc.AcceptStat
	s.v.View(func(tx *volume.Tx) {
		stat = s.p.Execute(tx, &volume.Request{Call: rpc.Call{Proc: proc}}, xdr.NewEncoder(nil))
	})
	return stat
}
