package gateway

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/netip"
	"sync"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/mount"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/nlm"
	"holdfast/internal/nfs/rquota"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	testVolume = 7
	testNode   = 3
	testExport = "/data"
)

var errRefused = errors.New("raft refuses")

// fakeRaft holds proposed entries until the test applies them.
type fakeRaft struct {
	mu sync.Mutex
	// serving reports whether ServingTerm returns a term. Tests use it to lose the lease in the
	// middle of a request.
	serving func() bool
	term    uint64 // the serving term
	entries [][]byte
	// refuse, if set, is called instead of accepting the entry.
	refuse func() error
	// applied, if set, gets each entry at once.
	applied func(entry []byte)
}

func (r *fakeRaft) ServingTerm() uint64 {
	if !r.serving() {
		return 0
	}
	return r.term
}

func (r *fakeRaft) Propose(entry []byte) error {
	if r.refuse != nil {
		return r.refuse()
	}
	if r.applied != nil {
		r.applied(entry)
		return nil
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.entries = append(r.entries, entry)
	return nil
}

// fakeClock advances by a microsecond each time it is read.
type fakeClock struct{ now int64 }

func (c *fakeClock) WallNS() int64 {
	c.now += 1000
	return 1_700_000_000e9 + c.now
}
func (c *fakeClock) MonotonicNS() int64 {
	c.now += 1000
	return c.now
}
func (c *fakeClock) Random() uint64 { return 1<<63 | 1<<47 | 41 }

// fakeConn records replies.
type fakeConn struct {
	addr      netip.AddrPort
	transport exportfs.Transport
	replies   [][]byte
	queued    [][]byte
}

func (c *fakeConn) Queue(record []byte) error {
	c.queued = append(c.queued, record)
	return nil
}

func (c *fakeConn) Flush() {
	c.replies = append(c.replies, c.queued...)
	c.queued = nil
}

func (c *fakeConn) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("no back channel")
}
func (c *fakeConn) Transport() exportfs.Transport { return c.transport }
func (c *fakeConn) Reply(record []byte)           { c.replies = append(c.replies, record) }
func (c *fakeConn) RemoteAddr() netip.AddrPort    { return c.addr }

// corruptStore fails all reads once it is marked corrupt.
type corruptStore struct {
	store.Store
	corrupt bool
}

func (s *corruptStore) Get(key []byte) ([]byte, error) {
	if s.corrupt {
		return nil, store.ErrUnreadable
	}
	return s.Store.Get(key)
}

// harness is a gateway over a real volume with an in-memory store. The test controls Raft, the
// clock and the connections.
type harness struct {
	noDelegations bool
	// onlyOld restricts delegations to old files.
	onlyOld bool
	// secure makes the leader believe that the export admits only privileged ports.
	secure bool

	t      testing.TB
	g      *Gateway
	raft   *fakeRaft
	clock  *fakeClock
	volume *volume.Volume
	store  *corruptStore
	conn   *fakeConn
	rules  []exportfs.Rule
	full   bool
	auth   rpc.Auth
	index  uint64
	xid    uint32
	// fh is the NFSv3 handle of the export's root. Handles are the same in all versions.
	fh []byte
}

// newHarness returns a leading gateway whose volume has one export, which the client may write.
func newHarness(t testing.TB) *harness {
	t.Helper()
	return newHarnessAt(t, clusterversion.Newest)
}

// newHarnessAt is like newHarness, with a given cluster version.
func newHarnessAt(t testing.TB, version uint32) *harness {
	t.Helper()
	h := &harness{
		t:     t,
		auth:  rpc.Auth{Flavor: rpc.AuthSys, Machine: "test"},
		clock: &fakeClock{},
		raft:  &fakeRaft{serving: func() bool { return true }, term: 1},
		conn:  &fakeConn{addr: netip.MustParseAddrPort("192.0.2.1:700")},
	}

	program3 := nfs3.New()
	program4 := nfs4.New(nfs4.Config{
		Replies: program3, Delegates: func(uint32) bool { return !h.noDelegations && !h.onlyOld },
		DelegatesOld:     func(uint32) bool { return h.onlyOld },
		CouldDelegateOld: func(uint32) bool { return h.noDelegations && !h.onlyOld },
		Rule: func(client netip.AddrPort, export uint32) (exportfs.Rule, bool) {
			refusesPort := h.secure && !exportfs.IsPrivilegedPort(client.Port())
			return h.rules[0], h.rules[0].Export == export && !refusesPort
		},
	})
	programs := []volume.Program{
		program4,
		program3,
		program3.ACL(),
		mount.New(nil),
		nlm.New(program3, program4.LockManager()),
		rquota.Program{Version: rquota.ExtendedVersion},
	}

	var err error
	h.store = &corruptStore{Store: store.NewMem()}
	h.volume, err = volume.Open(volume.Config{ID: testVolume, Name: "test", Store: h.store, Programs: programs})
	if err != nil {
		t.Fatal(err)
	}

	h.rules = []exportfs.Rule{{Export: exportfs.ID(testExport), Squash: exportfs.SquashNone}}
	h.g = New(Config{
		Volume:   h.volume,
		Raft:     h.raft,
		NFS4:     program4,
		Programs: programs,
		Clock:    h.clock,
		Node:     testNode,
		Rules:    func(netip.AddrPort) []exportfs.Rule { return h.rules },
		Budget:   func() Budget { return Budget{Room: txn.Room{Full: h.full}} },
	})

	h.g.Lead(1, h.g.NewLeader())
	h.must(h.g.Command(volume.EntryVersion, netip.AddrPort{},
		volume.VersionPayload(version, schema.Secret{1})))
	h.setExports(schema.ExportSpec{Path: testExport, Mode: 0o777})

	root := h.volume.Exports()[0].Root
	h.volume.View(func(tx *volume.Tx) {
		inode, status := tx.Inode(root, 0)
		if status != nfsstatus.OK {
			t.Fatalf("reading the export's root: got %v, want OK", status)
		}
		h.fh = tx.Handles().Append(nil, schema.Handle{Export: exportfs.ID(testExport), Ino: root, Gen: inode.Gen})
	})
	return h
}

func (h *harness) must(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

// applyAll applies the proposed entries as the apply worker does, and returns their number.
func (h *harness) applyAll() int {
	h.t.Helper()
	entries := h.raft.entries
	h.raft.entries = nil
	for _, entry := range entries {
		h.applyEntry(entry)
	}
	return len(entries)
}

func (h *harness) applyEntry(entry []byte) {
	h.t.Helper()
	h.index++
	reply, err := h.volume.Apply(h.index, entry)
	if err != nil {
		h.t.Fatal(err)
	}
	h.g.Applied(entry, reply, false)
}

// call returns an NFSv3 record with a new XID.
func (h *harness) call(proc uint32, args func(e *xdr.Encoder)) []byte {
	h.xid++
	return h.record(3, proc, h.xid, args)
}

func (h *harness) record(vers, proc, xid uint32, args func(e *xdr.Encoder)) []byte {
	var e xdr.Encoder
	rpc.AppendCall(&e, xid, rpc.ProgNFS, vers, proc, &h.auth)
	args(&e)
	return e.Bytes()
}

func (h *harness) getattr() []byte {
	return h.call(proc3GetAttr, func(e *xdr.Encoder) { e.Opaque(h.fh) })
}

// own sets the owner, group and mode of the exported directory.
func (h *harness) own(uid, gid, mode uint32) {
	h.t.Helper()
	_, err := h.propose(h.call(proc3SetAttr, func(e *xdr.Encoder) {
		e.Opaque(h.fh)
		for _, v := range []uint32{1, mode, 1, uid, 1, gid, 0, 0, 0, 0} { // sattr3, and no guard
			e.Uint32(v)
		}
	}))
	h.must(err)

	h.applyAll()
	if status := h.status(h.lastReply()); status != statusOK {
		h.t.Fatalf("SETATTR: got status %d, want OK", status)
	}
}

func (h *harness) mkdir(name string) []byte {
	return h.call(proc3Mkdir, func(e *xdr.Encoder) {
		e.Opaque(h.fh)
		e.String(name)
		for range 6 { // sattr3 that sets nothing
			e.Uint32(0)
		}
	})
}

// decode is Decode for a record that must be a request.
func (h *harness) decode(record []byte, mutates bool) *Request {
	h.t.Helper()

	req := new(Request)
	reply, err := h.g.Decode(h.conn, record, req)
	if err != nil || reply != nil {
		h.t.Fatalf("Decode returned the reply %x and error %v, want neither", reply, err)
	}
	if req.Mutates != mutates {
		h.t.Fatalf("Mutates is %t, want %t", req.Mutates, mutates)
	}
	return req
}

// propose proposes a record in a buffer with headroom for it, and counts the calls of done.
func (h *harness) propose(record []byte) (done *int, err error) {
	h.t.Helper()
	off := volume.HeadroomBytes(len(h.rules))
	buf := append(make([]byte, off), record...)
	done = new(int)
	req := h.decode(buf[off:], true /* mutates */)
	return done, h.g.Propose(h.conn, req, buf, func([]byte) { *done++ })
}

// status returns the first word of an accepted reply's results, which is a status in every
// procedure that the tests call.
func (h *harness) status(reply []byte) uint32 {
	h.t.Helper()
	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		h.t.Fatalf("reply %x: %v", reply, err)
	}

	d := xdr.NewDecoder(results)
	status := d.Uint32()
	if d.Err() != nil {
		h.t.Fatalf("the reply has no status: %v", d.Err())
	}
	return status
}

// lastReply returns the one reply that was sent since the last call.
func (h *harness) lastReply() []byte {
	h.t.Helper()
	if len(h.conn.replies) != 1 {
		h.t.Fatalf("%d replies were sent, want 1", len(h.conn.replies))
	}

	reply := h.conn.replies[0]
	h.conn.replies = nil
	return reply
}

// session4 is a version 4.1 client's session.
type session4 struct {
	*harness
	id  [16]byte
	seq uint32
}

func encode(t testing.TB, args io.WriterTo) []byte {
	t.Helper()
	var b bytes.Buffer
	if _, err := args.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// compound returns the record of a compound.
func (h *harness) compound(ops ...nfsv4.NfsArgop4) []byte {
	h.t.Helper()
	h.xid++
	args := encode(h.t, &nfsv4.Compound4args{Minorversion: 1, Argarray: ops})
	return h.record(4, 1, h.xid, func(e *xdr.Encoder) { e.Raw(args) })
}

// log proposes a compound, applies it, and decodes its reply, which must be a success.
func (h *harness) log(record []byte) *nfsv4.Compound4res {
	h.t.Helper()
	done, err := h.propose(record)
	h.must(err)
	h.applyAll()

	if *done != 1 {
		h.t.Fatalf("done was called %d times, want once", *done)
	}
	return h.result(h.lastReply())
}

// result decodes the reply to a compound, which must be a success.
func (h *harness) result(reply []byte) *nfsv4.Compound4res {
	h.t.Helper()
	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		h.t.Fatal(err)
	}

	var res nfsv4.Compound4res
	if _, err := res.ReadFrom(bytes.NewReader(results)); err != nil {
		h.t.Fatalf("reply %x: %v", results, err)
	}
	if res.Status != nfsv4.NFS4_OK {
		h.t.Fatalf("COMPOUND: got status %d, want NFS4_OK", res.Status)
	}
	return &res
}

func (h *harness) newClient(owner string) nfsv4.ExchangeId4resok {
	h.t.Helper()
	res := h.log(h.compound(&nfsv4.NfsArgop4_OP_EXCHANGE_ID{OpexchangeId: nfsv4.ExchangeId4args{
		EiaClientowner: nfsv4.ClientOwner4{CoOwnerid: []byte(owner)}, EiaStateProtect: &nfsv4.StateProtect4A_SP4_NONE{},
	}}))
	return res.Resarray[0].(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
}

func (h *harness) newSession() *session4 { return h.newSessionOf("owner") }

func (h *harness) newSessionOf(owner string) *session4 { return h.newSessionWith(owner, 0) }

// newCallableSession returns a session with a back channel, which can get delegations.
func (h *harness) newCallableSession(owner string) *session4 {
	return h.newSessionWith(owner, nfsv4.CREATE_SESSION4_FLAG_CONN_BACK_CHAN)
}

func (h *harness) newSessionWith(owner string, flags uint32) *session4 {
	h.t.Helper()
	client := h.newClient(owner)

	channel := nfsv4.ChannelAttrs4{
		CaMaxrequestsize:        1 << 20,
		CaMaxresponsesize:       1 << 20,
		CaMaxresponsesizeCached: 4096,
		CaMaxoperations:         16,
		CaMaxrequests:           8,
	}
	res := h.log(h.compound(&nfsv4.NfsArgop4_OP_CREATE_SESSION{OpcreateSession: nfsv4.CreateSession4args{
		CsaClientid:      client.EirClientid,
		CsaSequence:      client.EirSequenceid,
		CsaForeChanAttrs: channel,
		CsaBackChanAttrs: channel,
		CsaCbProgram:     1 << 30,
		CsaFlags:         flags,
		CsaSecParms:      []nfsv4.CallbackSecParms4{&nfsv4.CallbackSecParms4_AUTH_NONE{}},
	}}))
	created := res.Resarray[0].(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession.(*nfsv4.CreateSession4res_NFS4_OK)

	s := &session4{harness: h, id: created.CsrResok4.CsrSessionid}
	h.log(s.next(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{}))
	return s
}

// next returns a compound with the slot's next sequence number; same reuses the last number.
func (s *session4) next(ops ...nfsv4.NfsArgop4) []byte {
	s.seq++
	return s.same(ops...)
}

func (s *session4) same(ops ...nfsv4.NfsArgop4) []byte {
	s.t.Helper()
	seq := &nfsv4.NfsArgop4_OP_SEQUENCE{
		Opsequence: nfsv4.Sequence4args{SaSessionid: s.id, SaSequenceid: s.seq, SaCachethis: true},
	}
	return s.compound(append([]nfsv4.NfsArgop4{seq}, ops...)...)
}

func (s *session4) putfh() nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_PUTFH{Opputfh: nfsv4.Putfh4args{Object: s.fh}}
}

func getattr4() nfsv4.NfsArgop4 {
	attributes := []uint32{
		1<<nfsv4.FATTR4_TYPE | 1<<nfsv4.FATTR4_CHANGE | 1<<nfsv4.FATTR4_SIZE | 1<<nfsv4.FATTR4_FILEID,
		1 << (nfsv4.FATTR4_MODE - 32),
	}
	return &nfsv4.NfsArgop4_OP_GETATTR{Opgetattr: nfsv4.Getattr4args{AttrRequest: attributes}}
}

func mkdir4(name string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CREATE{Opcreate: nfsv4.Create4args{Objtype: &nfsv4.Createtype4_NF4DIR{}, Objname: name}}
}
