package nfs4

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/rpc/rpctest"
	"holdfast/internal/wire/xdr"
)

// fuzzServer returns a server with a client, a file and a directory. It is deterministic, so seeds
// can contain its session ID and handles.
func fuzzServer(t testing.TB) (*client, []byte) {
	s := newServer(t)
	c := s.newClient("fuzz")
	fh := c.create("f", "content")
	_, _ = xattrCall{op: opnumSetXattr, name: "a", value: "before"}.do(c, fh)
	c.ok(putfh(c.data()), mkdir("d", 0o755))
	return c, fh
}

// fuzzSeeds are the argument bytes of compounds that reach every operation.
func fuzzSeeds(t testing.TB) [][]byte {
	client, fh := fuzzServer(t)
	dir := client.data()

	var seeds [][]byte
	alone := func(ops ...nfsv4.NfsArgop4) { seeds = append(seeds, encodeCompound(t, 2, ops)) }
	inSession := func(ops ...nfsv4.NfsArgop4) {
		// Each seed runs on a server of its own, so all have the same sequence number.
		alone(append([]nfsv4.NfsArgop4{client.peekSequence()}, ops...)...)
	}

	all := attrsSupported42.without(attrsWriteOnly)
	getAll := &nfsv4.NfsArgop4_OP_GETATTR{Opgetattr: nfsv4.Getattr4args{AttrRequest: all[:]}}
	sid := nfsv4.Stateid4{}
	current := nfsv4.Stateid4{Seqid: 1}

	alone(exchangeID("other", [8]byte{2}, 0))
	alone(createSession(client.id, 2))
	alone(destroySessionOp(client.session))
	alone(bindConnOp(client.session, bindBackOrBoth))
	alone(destroyClientOp(client.id))

	inSession(putrootfh(), getfh(), getAll, lookup("data"), lookupp())
	inSession(putfh(fh), getAll, read(sid, 0, 100), &nfsv4.NfsArgop4_OP_COMMIT{}, &nfsv4.NfsArgop4_OP_SEEK{},
		&nfsv4.NfsArgop4_OP_IO_ADVISE{})
	inSession(putfh(dir), readdirOp(0, 1000, 4000, attrType, attrFilehandle, attrRdattrError),
		&nfsv4.NfsArgop4_OP_ACCESS{Opaccess: nfsv4.Access4args{Access: 63}})
	inSession(putfh(dir), savefh(), open("o", "new", 3, 0, exclusive41(1, modeAttr(0o600))),
		write(current, 0, "data"), lock(4, 0, 10, current, "l"), locku(0, 5, current),
		&nfsv4.NfsArgop4_OP_RESTOREFH{}, rename("new", "old"), remove("old"))
	inSession(putfh(dir), open("o", "f", 3, 0, unchecked(sizeAttr(0))), closeOp(current))
	inSession(putfh(fh), setattr(sid, modeAttr(0o600)), setattr(sid, sizeAttr(9)), savefh(), putfh(dir), link("l"),
		remove("f"))
	inSession(putfh(dir), mkdir("e", 0o700), putfh(dir),
		&nfsv4.NfsArgop4_OP_CREATE{
			Opcreate: nfsv4.Create4args{Objtype: &nfsv4.Createtype4_NF4LNK{Linkdata: []byte("f")}, Objname: "s"},
		}, &nfsv4.NfsArgop4_OP_READLINK{})
	inSession(putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{Opallocate: nfsv4.Allocate4args{AaLength: 100}},
		&nfsv4.NfsArgop4_OP_DEALLOCATE{Opdeallocate: nfsv4.Deallocate4args{DaLength: 3}})
	inSession(putfh(fh), readPlusOp(0, 100), savefh(), cloneOp(0, 4096, 0), copyOp(0, 8192, 4096))
	inSession(testStateidOp(sid), &nfsv4.NfsArgop4_OP_FREE_STATEID{})
	inSession(&nfsv4.NfsArgop4_OP_BACKCHANNEL_CTL{
		OpbackchannelCtl: nfsv4.BackchannelCtl4args{
			BcaSecParms: []nfsv4.CallbackSecParms4{&nfsv4.CallbackSecParms4_AUTH_NONE{}},
		},
	})
	inSession(putfh(dir), &nfsv4.NfsArgop4_OP_SECINFO{Opsecinfo: nfsv4.Secinfo4args{Name: "f"}}, putfh(dir),
		&nfsv4.NfsArgop4_OP_GET_DIR_DELEGATION{}, &nfsv4.NfsArgop4_OP_SECINFO_NO_NAME{})
	inSession(putfh(fh), &nfsv4.NfsArgop4_OP_VERIFY{Opverify: nfsv4.Verify4args{ObjAttributes: sizeAttr(7)}},
		&nfsv4.NfsArgop4_OP_NVERIFY{Opnverify: nfsv4.Nverify4args{ObjAttributes: sizeAttr(8)}})
	inSession(putfh(fh), &nfsv4.NfsArgop4_OP_LOCKT{Oplockt: nfsv4.Lockt4args{Locktype: 1, Length: 1}},
		&nfsv4.NfsArgop4_OP_DELEGRETURN{})

	for _, x := range []xattrCall{
		{op: opnumSetXattr, name: "b", value: "value"},
		{op: opnumGetXattr, name: "a"},
		{op: opnumListXattrs, count: 100},
		{op: opnumRemoveXattr, name: "a"},
	} {
		client.seq++
		seeds = append(seeds, x.compound(client, fh))
		client.seq--
	}
	return seeds
}

// FuzzCompound executes arbitrary arguments on two replicas. It checks that nothing panics, that
// both produce the same reply and state, that the reply is bounded and go-xdr can decode it, and
// that compounds that Mutates classifies as read-only change nothing.
func FuzzCompound(f *testing.F) {
	for _, seed := range fuzzSeeds(f) {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, args []byte) {
		var replies [2][]byte
		var sums [2][32]byte
		for i := range replies {
			replica, _ := fuzzServer(t)
			before := replica.checksum()
			req := volume.Request{Client: testClient, Time: replica.now, Rules: replica.rules}
			if err := rpc.ParseCall(replica.record(procCompound, args), &req.Call); err != nil {
				t.Fatal(err)
			}

			mutates := replica.program.Mutates(&req)
			leader := NewLeader(replica.program, replica.volume, 0)
			if reply, done := leader.Admit(nil, &req, summarize(&req), mutates, 1); done && len(reply) == 0 {
				t.Error("Admit has refused the request with an empty reply, want an RPC record")
			}
			replica.volume.View(func(tx *volume.Tx) { replica.program.Changes(tx, &req, func(*schema.Inode) {}) })

			replies[i] = replica.execute(args)
			sums[i] = replica.checksum()
			if !mutates && sums[i] != before {
				t.Error("a compound that was not logged changed the state")
			}
		}

		if !bytes.Equal(replies[0], replies[1]) || sums[0] != sums[1] {
			t.Fatalf("want equal replicas, got the checksums %x and %x, and the replies\n%x\n%x",
				sums[0], sums[1], replies[0], replies[1])
		}
		if !hasXattrs(args) {
			checkFuzzReply(t, replies[0])
		}
	})
}

// checksum is a digest of the replica's metadata, which holds small files and the protocol state
// too.
func (s *server) checksum() (sum [32]byte) {
	s.t.Helper()
	snap, err := s.store.SnapshotMeta()
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() {
		if err := snap.Close(); err != nil {
			s.t.Error(err)
		}
	}()

	digest := sha256.New()
	add := func(key, value []byte) bool {
		fmt.Fprintf(digest, "%x=%x,", key, value)
		return true
	}
	if err := snap.Scan([]byte{0}, []byte{0xff}, add); err != nil {
		s.t.Fatal(err)
	}
	digest.Sum(sum[:0])
	return sum
}

// execute is raw without its checks: it returns the whole reply record.
func (s *server) execute(args []byte) []byte {
	record := s.record(procCompound, args)
	req := volume.Request{Client: testClient, Time: s.now, Rules: s.rules}
	if err := rpc.ParseCall(record, &req.Call); err != nil {
		s.t.Fatal(err)
	}

	if s.program.Mutates(&req) {
		return s.apply(&volume.Entry{
			Kind:   volume.EntryCall,
			Client: testClient,
			Rules:  s.rules,
			Random: 42,
			Call:   rpctest.MustParse(record),
		})
	}

	var e xdr.Encoder
	_ = s.volume.Read(&req, &e) // the caller judges the reply
	return e.Bytes()
}

// checkFuzzReply checks that a reply is bounded, reports no server fault, and survives a round trip
// through go-xdr.
func checkFuzzReply(t *testing.T, reply []byte) {
	const maxBytes = 1<<20 + 8192
	if len(reply) > maxBytes {
		t.Errorf("got a reply of %d bytes, want at most %d", len(reply), maxBytes)
	}

	_, results, err := rpc.ParseReply(reply)
	if err != nil {
		return // GARBAGE_ARGS
	}

	var res nfsv4.Compound4res
	r := bytes.NewReader(results)
	if _, err := res.ReadFrom(r); err != nil {
		if strings.Contains(err.Error(), "UTF-8") { // go-xdr requires UTF-8 names and tags; this server does not
			return
		}
		t.Fatalf("go-xdr cannot read the reply %x: %v", results, err)
	}
	if r.Len() != 0 {
		t.Fatalf("got %d bytes after the reply %x, want none", r.Len(), results)
	}

	for _, op := range res.Resarray {
		if statusOf(t, op) == nfsstatus.ErrServerFault {
			t.Fatalf("got NFS4ERR_SERVERFAULT in %x, want any other status", results)
		}
	}

	var again bytes.Buffer
	if _, err := res.WriteTo(&again); err != nil || !bytes.Equal(again.Bytes(), results) {
		t.Fatalf("go-xdr writes the reply as\n%x (%v), want\n%x", again.Bytes(), err, results)
	}
}

// Every seed must succeed, so that the fuzzer starts past the validation checks.
func TestFuzzSeedsRun(t *testing.T) {
	seen := map[uint32]bool{}
	for _, seed := range fuzzSeeds(t) {
		c, _ := fuzzServer(t)
		_, results, err := rpc.ParseReply(c.execute(seed))
		if err != nil {
			t.Fatal(err)
		}

		if hasXattrs(seed) {
			if st := binary.BigEndian.Uint32(results); st != 0 {
				t.Errorf("a seed with extended attributes: got status %d, want NFS4_OK", st)
			}
			continue
		}
		for _, r := range c.decode(results).Resarray {
			seen[uint32(r.GetResop())] = true
		}
	}

	const reclaimComplete = 58
	exempt := []int{opnumPutPubFH, opnumOpenDowngrade, reclaimComplete}
	for op := range opTable {
		info := opTable[op]
		implemented := info.run != nil && info.flags&opRefused == 0
		needsSeed := implemented && op < opnumGetXattr && !slices.Contains(exempt, op)
		if needsSeed && !seen[uint32(op)] {
			t.Errorf("no seed reaches %s", info.name)
		}
	}
}
