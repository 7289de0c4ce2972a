package nfs4

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/nfs3"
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

// server is one replica whose requests come straight from the test. Compounds are encoded and
// replies decoded with go-xdr, an implementation that shares nothing with ours.
type server struct {
	from    netip.AddrPort // the client's address; testClient by default
	t       testing.TB
	store   store.Store
	program *Program
	volume  *volume.Volume
	now     int64
	rules   []exportfs.Rule
	auth    rpc.Auth
	calls   uint32 // added to the XID
	flags   uint32
	full    bool
	random  uint64 // the entries' random number; 0 means arbitrary
	// delegate is the leader's decision on whether to delegate.
	delegate bool
	// logged sends read-only requests through the log too.
	logged bool
	// numbers, if set, maps the user and group names that the leader knows to IDs.
	numbers func(name string, group bool) (uint32, bool)
	// audited has the records for the audit log that the leader has been given.
	audited []schema.AuditRecord
}

const (
	testVolume = 7
	testDir    = "/data"
)

// testXID is the XID of a server's first call.
const testXID = 77

var rootAuth = rpc.Auth{Flavor: rpc.AuthSys, Machine: "test"}

// newServer returns a server with one export, /data, that squashes no users.
func newServer(t testing.TB) *server {
	return newServerWithSecret(t, schema.Secret{1})
}

func newServerWithSecret(t testing.TB, secret schema.Secret) *server {
	t.Helper()
	s := &server{t: t, store: store.NewMem(), now: 1_700_000_000e9, auth: rootAuth}
	s.open()
	s.apply(&volume.Entry{Kind: volume.EntryVersion, Payload: volume.VersionPayload(clusterversion.Newest, secret)})
	s.setExports(schema.ExportSpec{Path: testDir, Mode: 0o777})
	return s
}

// open loads the replica from its store, as after a restart.
func (s *server) open() {
	s.t.Helper()
	replies := nfs3.New()
	s.program = New(Config{Replies: replies})
	audit := func(records []schema.AuditRecord) { s.audited = append(s.audited, records...) }

	vol, err := volume.Open(volume.Config{
		ID:       testVolume,
		Name:     "test",
		Store:    s.store,
		Programs: []volume.Program{s.program, replies},
		OnAudit:  audit,
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.volume = vol
}

// setExports replaces the exports, and admits the client to all of them without squashing.
func (s *server) setExports(specs ...schema.ExportSpec) {
	s.t.Helper()
	s.apply(&volume.Entry{Kind: volume.EntryExports, Payload: schema.EncodeExports(specs)})

	s.rules = nil
	for _, spec := range specs {
		s.rules = append(s.rules, exportfs.Rule{
			Export:  exportfs.ID(spec.Path),
			Squash:  exportfs.SquashNone,
			AnonUID: 65534,
			AnonGID: 65534,
		})
	}
}

// apply advances the time by a second, applies e as the next log entry, and returns the reply.
func (s *server) apply(e *volume.Entry) []byte {
	s.t.Helper()
	s.now += 1e9
	e.Time = s.now

	entry := e.Encode()
	defer clear(entry) // a node reuses the entry's memory
	reply, err := s.volume.Apply(s.volume.Applied()+1, entry)
	if err != nil {
		s.t.Fatal(err)
	}
	return reply
}

var testClient = netip.MustParseAddrPort("192.0.2.1:700")

// record is the RPC record of a call to NFS version 4.
func (s *server) record(proc uint32, args []byte) []byte {
	// A Kerberos credential is not encoded: raw adds it to the parsed call.
	auth := &s.auth
	if auth.Principal != "" {
		auth = new(rpc.Auth)
	}

	var e xdr.Encoder
	rpc.AppendCall(&e, testXID+s.calls, rpc.ProgNFS, 4, proc, auth)
	e.Raw(args)
	return e.Bytes()
}

// raw executes the arguments of a COMPOUND as the node would: logged if Mutates says so. It returns
// the results.
func (s *server) raw(args []byte) []byte {
	s.t.Helper()
	record := s.record(procCompound, args)
	req := volume.Request{Client: testClient, Time: s.now, Rules: s.rules}
	if err := rpc.ParseCall(record, &req.Call); err != nil {
		s.t.Fatal(err)
	}

	logged := rpctest.MustParse(record)
	if s.auth.Principal != "" { // as if package gss had verified the call
		req.Call.Auth = s.auth
		logged.Auth = s.auth
	}

	summary := s.summarizeWithNotes(&req)

	var reply []byte
	if s.logged || summary.Mutates {
		reply = s.apply(&volume.Entry{
			Kind:   volume.EntryCall,
			Client: cmp.Or(s.from, testClient),
			Rules:  s.rules,
			Room:   txn.Room{Full: s.full},
			Random: cmp.Or(s.random, 42),
			Call:   logged,
			Notes:  summary.Notes.Encode(),
		})
	} else {
		var e xdr.Encoder
		_ = s.volume.Read(&req, &e) // the reply is checked below
		s.audited = append(s.audited, req.Audit...)
		reply = e.Bytes()
	}

	xid, results, err := rpc.ParseReply(reply)
	if err != nil || xid != testXID+s.calls {
		s.t.Fatalf("reply %x: got XID %d and error %v, want XID %d and no error", reply, xid, err, testXID+s.calls)
	}
	return results
}

// summarizeWithNotes returns the summary of req, with the notes that a leader would add.
func (s *server) summarizeWithNotes(req *volume.Request) *Summary {
	summary := summarize(req)
	summary.Notes.SeqFlags = s.flags
	summary.Notes.Delegate = s.delegate

	if s.numbers != nil {
		summary.Notes.Owners.LookUp = func(o Owner) string {
			if id, known := s.numbers(o.Text, o.Group); known {
				return fmt.Sprint(id)
			}
			return ""
		}
		summary.MapOwners()
	}

	if summary.Operation == opnumCopy {
		s.volume.Peek(func(tx *volume.Tx) { summary.Notes.source = s.program.readCopySource(tx, req, MaxIOBytes) })
	}
	return summary
}

// compound executes ops and decodes the reply, which must be exactly one COMPOUND4res.
func (s *server) compound(minor uint32, ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	s.t.Helper()
	return s.decode(s.raw(encodeCompound(s.t, minor, ops)))
}

// compoundStatus executes ops and returns only the status of the compound.
func (s *server) compoundStatus(minor uint32, ops ...nfsv4.NfsArgop4) nfsstatus.Status {
	s.t.Helper()
	return nfsstatus.Status(s.compound(minor, ops...).Status)
}

func encodeCompound(t testing.TB, minor uint32, ops []nfsv4.NfsArgop4) []byte {
	t.Helper()
	args := nfsv4.Compound4args{Tag: "tag", Minorversion: minor, Argarray: ops}
	var b bytes.Buffer
	if _, err := args.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func (s *server) decode(results []byte) *nfsv4.Compound4res {
	s.t.Helper()
	var res nfsv4.Compound4res
	r := bytes.NewReader(results)
	if _, err := res.ReadFrom(r); err != nil || r.Len() != 0 {
		s.t.Fatalf("decoding the reply %x: got error %v and %d bytes left, want neither", results, err, r.Len())
	}

	if res.Tag != "tag" {
		s.t.Errorf("got the tag %q, want %q", res.Tag, "tag")
	}
	return &res
}

// statusOf returns the status of one result.
func statusOf(t testing.TB, r nfsv4.NfsResop4) nfsstatus.Status {
	t.Helper()
	var b bytes.Buffer
	if _, err := r.WriteTo(&b); err != nil {
		t.Fatal(err)
	}

	// In every result, the status follows the operation number.
	return nfsstatus.Status(binary.BigEndian.Uint32(b.Bytes()[4:]))
}

// client is a client with one session.
type client struct {
	*server
	minor   uint32
	id      uint64
	session [16]byte
	seq     uint32 // the last sequence number used on slot 0
	cache   bool   // whether SEQUENCE asks the server to cache the reply
}

func (s *server) newClient(owner string) *client {
	s.t.Helper()
	return s.newClientMinor(owner, 2)
}

func (s *server) newClientMinor(owner string, minor uint32) *client {
	s.t.Helper()
	res := s.compound(minor, exchangeID(owner, [8]byte{1}, 0))
	exchanged := exchangeIDOf(res.Resarray[0])
	c := &client{server: s, minor: minor, id: exchanged.EirClientid, cache: true}

	res = s.compound(minor, createSession(c.id, exchanged.EirSequenceid))
	c.session = sessionOf(res.Resarray[0])
	c.ok(&nfsv4.NfsArgop4_OP_RECLAIM_COMPLETE{})
	return c
}

// sequence returns the SEQUENCE of the next request, and uses up its sequence number.
func (c *client) sequence() *nfsv4.NfsArgop4_OP_SEQUENCE {
	c.seq++
	return &nfsv4.NfsArgop4_OP_SEQUENCE{
		Opsequence: nfsv4.Sequence4args{SaSessionid: c.session, SaSequenceid: c.seq, SaCachethis: c.cache},
	}
}

// peekSequence is sequence for a request that this server will not execute: the number stays
// unused.
func (c *client) peekSequence() *nfsv4.NfsArgop4_OP_SEQUENCE {
	op := c.sequence()
	c.seq--
	return op
}

// do executes ops in the session and returns the whole reply.
func (c *client) do(ops ...nfsv4.NfsArgop4) *nfsv4.Compound4res {
	c.t.Helper()
	return c.compound(c.minor, append([]nfsv4.NfsArgop4{c.sequence()}, ops...)...)
}

// ok is do for compounds that must succeed; it returns the results without SEQUENCE's.
func (c *client) ok(ops ...nfsv4.NfsArgop4) []nfsv4.NfsResop4 {
	c.t.Helper()
	return c.want(nfsstatus.OK, ops...)
}

// want is do for compounds whose last result must have the given status.
func (c *client) want(status nfsstatus.Status, ops ...nfsv4.NfsArgop4) []nfsv4.NfsResop4 {
	c.t.Helper()
	res := c.do(ops...)
	if nfsstatus.Status(res.Status) != status {
		c.t.Fatalf("compound of %d operations: got %v after %d results, want %v",
			len(ops)+1, nfsstatus.Status(res.Status), len(res.Resarray), status)
	}

	if got := statusOf(c.t, res.Resarray[len(res.Resarray)-1]); got != status {
		c.t.Fatalf("last result: got %v, want the compound's %v", got, status)
	}
	if status == nfsstatus.OK && len(res.Resarray) != len(ops)+1 {
		c.t.Fatalf("got %d results, want %d, one for each operation", len(res.Resarray), len(ops)+1)
	}

	return res.Resarray[1:]
}

// Operations.

func exchangeID(owner string, verifier [8]byte, flags uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_EXCHANGE_ID{OpexchangeId: nfsv4.ExchangeId4args{
		EiaClientowner:  nfsv4.ClientOwner4{CoVerifier: verifier, CoOwnerid: []byte(owner)},
		EiaFlags:        flags,
		EiaStateProtect: &nfsv4.StateProtect4A_SP4_NONE{},
		EiaClientImplId: []nfsv4.NfsImplId4{{NiiDomain: "example.org", NiiName: "test"}},
	}}
}

func channel() nfsv4.ChannelAttrs4 {
	return nfsv4.ChannelAttrs4{
		CaMaxrequestsize:        1 << 21,
		CaMaxresponsesize:       1 << 21,
		CaMaxresponsesizeCached: 4096,
		CaMaxoperations:         16,
		CaMaxrequests:           64,
	}
}

func createSession(id uint64, seq uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CREATE_SESSION{OpcreateSession: nfsv4.CreateSession4args{
		CsaClientid:      id,
		CsaSequence:      seq,
		CsaFlags:         3, // PERSIST, CONN_BACK_CHAN
		CsaForeChanAttrs: channel(),
		CsaBackChanAttrs: channel(),
		CsaCbProgram:     0x40000000,
		CsaSecParms:      []nfsv4.CallbackSecParms4{&nfsv4.CallbackSecParms4_AUTH_SYS{}},
	}}
}

func bindConnOp(session [16]byte, direction nfsv4.ChannelDirFromClient4) nfsv4.NfsArgop4 {
	args := nfsv4.BindConnToSession4args{BctsaSessid: session, BctsaDir: direction}
	return &nfsv4.NfsArgop4_OP_BIND_CONN_TO_SESSION{OpbindConnToSession: args}
}

func destroySessionOp(session [16]byte) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_DESTROY_SESSION{OpdestroySession: nfsv4.DestroySession4args{DsaSessionid: session}}
}

func destroyClientOp(id uint64) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_DESTROY_CLIENTID{OpdestroyClientid: nfsv4.DestroyClientid4args{DcaClientid: id}}
}

func testStateidOp(sids ...nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_TEST_STATEID{OptestStateid: nfsv4.TestStateid4args{TsStateids: sids}}
}

func putrootfh() nfsv4.NfsArgop4 { return &nfsv4.NfsArgop4_OP_PUTROOTFH{} }
func getfh() nfsv4.NfsArgop4     { return &nfsv4.NfsArgop4_OP_GETFH{} }
func savefh() nfsv4.NfsArgop4    { return &nfsv4.NfsArgop4_OP_SAVEFH{} }
func lookupp() nfsv4.NfsArgop4   { return &nfsv4.NfsArgop4_OP_LOOKUPP{} }

func putfh(fh []byte) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_PUTFH{Opputfh: nfsv4.Putfh4args{Object: fh}}
}

func lookup(name string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LOOKUP{Oplookup: nfsv4.Lookup4args{Objname: name}}
}

func remove(name string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_REMOVE{Opremove: nfsv4.Remove4args{Target: name}}
}

func rename(from, to string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_RENAME{Oprename: nfsv4.Rename4args{Oldname: from, Newname: to}}
}

func getattr(attrs ...uint) nfsv4.NfsArgop4 {
	b := bitmapOf(attrs...)
	return &nfsv4.NfsArgop4_OP_GETATTR{Opgetattr: nfsv4.Getattr4args{AttrRequest: b[:]}}
}

func mkdir(name string, mode uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CREATE{
		Opcreate: nfsv4.Create4args{Objtype: &nfsv4.Createtype4_NF4DIR{}, Objname: name, Createattrs: modeAttr(mode)},
	}
}

func modeAttr(mode uint32) nfsv4.Fattr4 {
	return nfsv4.Fattr4{Attrmask: []uint32{0, 1 << (attrMode - 32)}, AttrVals: binary.BigEndian.AppendUint32(nil, mode)}
}

func sizeAttr(size uint64) nfsv4.Fattr4 {
	return nfsv4.Fattr4{Attrmask: []uint32{1 << attrSize}, AttrVals: binary.BigEndian.AppendUint64(nil, size)}
}

func setattr(sid nfsv4.Stateid4, attrs nfsv4.Fattr4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_SETATTR{Opsetattr: nfsv4.Setattr4args{Stateid: sid, ObjAttributes: attrs}}
}

// open returns an OPEN by name. In access and deny, 1 is reading, 2 is writing and 3 is both.
func open(owner, name string, access, deny uint32, how nfsv4.Openflag4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_OPEN{Opopen: nfsv4.Open4args{
		ShareAccess: access,
		ShareDeny:   deny,
		Owner:       nfsv4.StateOwner4{Owner: []byte(owner)},
		Openhow:     how,
		Claim:       &nfsv4.OpenClaim4_CLAIM_NULL{File: name},
	}}
}

func noCreate() nfsv4.Openflag4 { return &nfsv4.Openflag4_default{} }

func unchecked(attrs nfsv4.Fattr4) nfsv4.Openflag4 {
	return &nfsv4.Openflag4_OPEN4_CREATE{How: &nfsv4.Createhow4_UNCHECKED4{Createattrs: attrs}}
}

func guarded(attrs nfsv4.Fattr4) nfsv4.Openflag4 {
	return &nfsv4.Openflag4_OPEN4_CREATE{How: &nfsv4.Createhow4_GUARDED4{Createattrs: attrs}}
}

func exclusive(verifier byte) nfsv4.Openflag4 {
	return &nfsv4.Openflag4_OPEN4_CREATE{How: &nfsv4.Createhow4_EXCLUSIVE4{Createverf: [8]byte{verifier}}}
}

func exclusive41(verifier byte, attrs nfsv4.Fattr4) nfsv4.Openflag4 {
	return &nfsv4.Openflag4_OPEN4_CREATE{
		How: &nfsv4.Createhow4_EXCLUSIVE4_1{
			ChCreateboth: nfsv4.Creatverfattr{CvaVerf: [8]byte{verifier}, CvaAttrs: attrs},
		},
	}
}

func closeOp(sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_CLOSE{Opclose: nfsv4.Close4args{OpenStateid: sid}}
}

func read(sid nfsv4.Stateid4, off uint64, count uint32) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_READ{Opread: nfsv4.Read4args{Stateid: sid, Offset: off, Count: count}}
}

func write(sid nfsv4.Stateid4, off uint64, data string) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_WRITE{Opwrite: nfsv4.Write4args{Stateid: sid, Offset: off, Data: []byte(data)}}
}

// lock returns the first LOCK of an owner, under the open sid. Type 1 is a read lock and 2 is a
// write lock; 3 and 4 are their blocking forms.
func lock(typ nfsv4.NfsLockType4, off, length uint64, sid nfsv4.Stateid4, owner string) nfsv4.NfsArgop4 {
	locker := &nfsv4.Locker4_TRUE{
		OpenOwner: nfsv4.OpenToLockOwner4{OpenStateid: sid, LockOwner: nfsv4.StateOwner4{Owner: []byte(owner)}},
	}
	return &nfsv4.NfsArgop4_OP_LOCK{Oplock: nfsv4.Lock4args{Locktype: typ, Offset: off, Length: length, Locker: locker}}
}

func locku(off, length uint64, sid nfsv4.Stateid4) nfsv4.NfsArgop4 {
	return &nfsv4.NfsArgop4_OP_LOCKU{
		Oplocku: nfsv4.Locku4args{Locktype: 2, Offset: off, Length: length, LockStateid: sid},
	}
}

func readdirOp(cookie uint64, dircount, maxcount uint32, attrs ...uint) nfsv4.NfsArgop4 {
	b := bitmapOf(attrs...)
	return &nfsv4.NfsArgop4_OP_READDIR{
		Opreaddir: nfsv4.Readdir4args{Cookie: cookie, Dircount: dircount, Maxcount: maxcount, AttrRequest: b[:]},
	}
}

// Results. These functions panic unless the result is a success of their operation.

func exchangeIDOf(r nfsv4.NfsResop4) nfsv4.ExchangeId4resok {
	return r.(*nfsv4.NfsResop4_OP_EXCHANGE_ID).OpexchangeId.(*nfsv4.ExchangeId4res_NFS4_OK).EirResok4
}

func sessionOf(r nfsv4.NfsResop4) [16]byte {
	result := r.(*nfsv4.NfsResop4_OP_CREATE_SESSION).OpcreateSession
	return result.(*nfsv4.CreateSession4res_NFS4_OK).CsrResok4.CsrSessionid
}

func sequenceOf(r nfsv4.NfsResop4) nfsv4.Sequence4resok {
	return r.(*nfsv4.NfsResop4_OP_SEQUENCE).Opsequence.(*nfsv4.Sequence4res_NFS4_OK).SrResok4
}

func statusCodesOf(r nfsv4.NfsResop4) []nfsv4.Nfsstat4 {
	result := r.(*nfsv4.NfsResop4_OP_TEST_STATEID).OptestStateid
	return result.(*nfsv4.TestStateid4res_NFS4_OK).TsrResok4.TsrStatusCodes
}

func accessOf(r nfsv4.NfsResop4) nfsv4.Access4resok {
	return r.(*nfsv4.NfsResop4_OP_ACCESS).Opaccess.(*nfsv4.Access4res_NFS4_OK).Resok4
}

func flavorsOf(r nfsv4.NfsResop4) []nfsv4.Secinfo4 {
	return r.(*nfsv4.NfsResop4_OP_SECINFO).Opsecinfo.(*nfsv4.Secinfo4res_NFS4_OK).Resok4
}

func fhOf(r nfsv4.NfsResop4) []byte {
	return r.(*nfsv4.NfsResop4_OP_GETFH).Opgetfh.(*nfsv4.Getfh4res_NFS4_OK).Resok4.Object
}

func openOf(r nfsv4.NfsResop4) *nfsv4.Open4resok {
	return &r.(*nfsv4.NfsResop4_OP_OPEN).Opopen.(*nfsv4.Open4res_NFS4_OK).Resok4
}

func attrsOf(r nfsv4.NfsResop4) nfsv4.Fattr4 {
	return r.(*nfsv4.NfsResop4_OP_GETATTR).Opgetattr.(*nfsv4.Getattr4res_NFS4_OK).Resok4.ObjAttributes
}

func dataOf(r nfsv4.NfsResop4) (data string, eof bool) {
	result := r.(*nfsv4.NfsResop4_OP_READ).Opread.(*nfsv4.Read4res_NFS4_OK).Resok4
	return string(result.Data), result.Eof
}

func lockOf(r nfsv4.NfsResop4) nfsv4.Stateid4 {
	return r.(*nfsv4.NfsResop4_OP_LOCK).Oplock.(*nfsv4.Lock4res_NFS4_OK).Resok4.LockStateid
}

// uintAttr returns the value of the only attribute of f, a 32 or 64 bit number.
func uintAttr(t testing.TB, f nfsv4.Fattr4) uint64 {
	t.Helper()
	switch len(f.AttrVals) {
	case 4:
		return uint64(binary.BigEndian.Uint32(f.AttrVals))
	case 8:
		return binary.BigEndian.Uint64(f.AttrVals)
	}
	t.Fatalf("got the attribute values %x, want 4 or 8 bytes", f.AttrVals)
	return 0
}

// data is the filehandle of the export.
func (c *client) data() []byte {
	c.t.Helper()
	return fhOf(c.ok(putrootfh(), lookup("data"), getfh())[2])
}

// create creates a file in /data with content and returns its handle.
func (c *client) create(name, content string) []byte {
	c.t.Helper()
	res := c.ok(putfh(c.data()), open("creator", name, 2, 0, unchecked(modeAttr(0o644))), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid

	if content != "" {
		c.ok(putfh(fh), write(sid, 0, content))
	}
	c.ok(putfh(fh), closeOp(sid))
	return fh
}

func entriesOf(r nfsv4.NfsResop4) []nfsv4.Entry4 {
	listing := r.(*nfsv4.NfsResop4_OP_READDIR).Opreaddir.(*nfsv4.Readdir4res_NFS4_OK).Resok4.Reply
	var entries []nfsv4.Entry4
	for entry := listing.Entries; entry != nil; entry = entry.Nextentry {
		entries = append(entries, *entry)
	}
	return entries
}

// commandEntry is an EntryCommand for this program.
func commandEntry(command []byte) *volume.Entry {
	payload := binary.BigEndian.AppendUint32(nil, rpc.ProgNFS)
	payload = binary.BigEndian.AppendUint32(payload, 4)
	return &volume.Entry{Kind: volume.EntryCommand, Payload: append(payload, command...)}
}

func summarize(req *volume.Request) *Summary {
	s := new(Summary)
	s.Decode(req)
	return s
}
