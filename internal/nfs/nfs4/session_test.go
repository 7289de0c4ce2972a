package nfs4

import (
	"bytes"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

func TestMountLikeLinux(t *testing.T) {
	s := newServer(t)
	c := s.newClient("linux")

	res := c.ok(putrootfh(), getfh(), getattr(attrSupportedAttrs, attrType, attrFSID, attrLeaseTime))
	if len(fhOf(res[1])) != schema.HandleBytes {
		t.Errorf("got the root handle %x, want %d bytes", fhOf(res[1]), schema.HandleBytes)
	}
	c.ok(putrootfh(), &nfsv4.NfsArgop4_OP_SECINFO_NO_NAME{})

	fh := c.create("f", "hello")
	if got, eof := dataOf(c.ok(putfh(fh), read(nfsv4.Stateid4{}, 0, 100))[1]); got != "hello" || !eof {
		t.Errorf(`READ: got %q, eof %v; want "hello", true`, got, eof)
	}
}

// A retry of a mutating request gets the recorded reply, byte for byte, and changes nothing, even
// after the replica has restarted.
func TestExactlyOnce(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	dir := c.data()

	args := encodeCompound(t, 2, []nfsv4.NfsArgop4{c.sequence(), putfh(dir), mkdir("d", 0o755), getfh()})
	first := s.raw(args)
	if st := nfsstatus.Status(s.decode(first).Status); st != nfsstatus.OK {
		t.Fatalf("the first request: got %v, want NFS4_OK", st)
	}

	count := func() int { return len(entriesOf(c.ok(putfh(dir), readdirOp(0, 8192, 8192))[1])) }
	if again := s.raw(args); !bytes.Equal(again, first) {
		t.Errorf("retry: got\n%x, want the first reply\n%x", again, first)
	}

	s.open()
	if again := s.raw(args); !bytes.Equal(again, first) {
		t.Errorf("retry after a restart: got\n%x, want the first reply\n%x", again, first)
	}
	if n := count(); n != 1 {
		t.Errorf("%d entries, want 1", n)
	}

	// The same sequence number with different operations is not a retry (RFC 8881 section
	// 2.10.6.1.3.1).
	c.seq -= 2
	c.want(nfsstatus.ErrSeqFalseRetry, putfh(dir), mkdir("e", 0o755), getfh())
}

func TestCompoundRules(t *testing.T) {
	server := newServer(t)
	client := server.newClient("a")

	seq := func() nfsv4.NfsArgop4 { return client.sequence() }
	badSession := &nfsv4.NfsArgop4_OP_SEQUENCE{Opsequence: nfsv4.Sequence4args{SaSequenceid: 1}}
	badSlot := &nfsv4.NfsArgop4_OP_SEQUENCE{
		Opsequence: nfsv4.Sequence4args{SaSessionid: client.session, SaSequenceid: 1, SaSlotid: 64},
	}
	destroy := destroySessionOp(client.session)
	bind := bindConnOp(client.session, bindForeOrBoth)
	many := []nfsv4.NfsArgop4{seq()}
	for range 16 {
		many = append(many, putrootfh())
	}

	for _, tc := range []struct {
		name    string
		minor   uint32
		ops     []nfsv4.NfsArgop4
		want    nfsstatus.Status
		results int
	}{
		{"minor 0", 0, []nfsv4.NfsArgop4{putrootfh()}, nfsstatus.OK, 1},
		{"SEQUENCE in minor 0", 0, []nfsv4.NfsArgop4{seq()}, nfsstatus.ErrOpIllegal, 1},
		{"minor 3", 3, []nfsv4.NfsArgop4{seq()}, nfsstatus.ErrMinorVersMismatch, 0},
		{"no operations", 2, nil, nfsstatus.OK, 0},
		{"no SEQUENCE", 2, []nfsv4.NfsArgop4{putrootfh()}, nfsstatus.ErrOpNotInSession, 1},
		{"mutating, no SEQUENCE", 2, []nfsv4.NfsArgop4{remove("x")}, nfsstatus.ErrOpNotInSession, 1},
		{"second SEQUENCE", 2, []nfsv4.NfsArgop4{seq(), putrootfh(), seq()}, nfsstatus.ErrSequencePos, 3},
		{
			"EXCHANGE_ID not alone",
			2,
			[]nfsv4.NfsArgop4{exchangeID("b", [8]byte{}, 0), putrootfh()},
			nfsstatus.ErrNotOnlyOp,
			1,
		},
		{"CREATE_SESSION not alone", 2, []nfsv4.NfsArgop4{createSession(1, 1), putrootfh()}, nfsstatus.ErrNotOnlyOp, 1},
		{"DESTROY_SESSION not alone", 2, []nfsv4.NfsArgop4{destroy, putrootfh()}, nfsstatus.ErrNotOnlyOp, 1},
		{
			"DESTROY_SESSION of its own not last",
			2,
			[]nfsv4.NfsArgop4{seq(), destroy, putrootfh()},
			nfsstatus.ErrNotOnlyOp,
			2,
		},
		{"BIND_CONN_TO_SESSION after SEQUENCE", 2, []nfsv4.NfsArgop4{seq(), bind}, nfsstatus.ErrNotOnlyOp, 2},
		{"BIND_CONN_TO_SESSION", 2, []nfsv4.NfsArgop4{bind}, nfsstatus.OK, 1},
		{"unknown session", 2, []nfsv4.NfsArgop4{badSession, putrootfh()}, nfsstatus.ErrBadSession, 1},
		{"slot out of range", 2, []nfsv4.NfsArgop4{badSlot, putrootfh()}, nfsstatus.ErrBadSlot, 1},
		{"too many operations", 2, many, nfsstatus.ErrTooManyOps, 1},
		{"4.2 operation in 4.1", 1, []nfsv4.NfsArgop4{seq(), &nfsv4.NfsArgop4_OP_SEEK{}}, nfsstatus.ErrOpIllegal, 2},
		{"operation of 4.0", 2, []nfsv4.NfsArgop4{seq(), &nfsv4.NfsArgop4_OP_RENEW{}}, nfsstatus.ErrNotSupp, 2},
		{"offload", 2, []nfsv4.NfsArgop4{seq(), &nfsv4.NfsArgop4_OP_OFFLOAD_STATUS{}}, nfsstatus.ErrNotSupp, 2},
		{
			"layout",
			2,
			[]nfsv4.NfsArgop4{
				seq(),
				&nfsv4.NfsArgop4_OP_LAYOUTGET{Oplayoutget: nfsv4.Layoutget4args{LogaIomode: 1, LogaLayoutType: 1}},
			},
			nfsstatus.ErrLayoutUnavailable,
			2,
		},
		{"illegal", 2, []nfsv4.NfsArgop4{seq(), &nfsv4.NfsArgop4_OP_ILLEGAL{}}, nfsstatus.ErrOpIllegal, 2},
		{"no filehandle", 2, []nfsv4.NfsArgop4{seq(), getfh()}, nfsstatus.ErrNoFileHandle, 2},
		{"nothing saved", 2, []nfsv4.NfsArgop4{seq(), &nfsv4.NfsArgop4_OP_RESTOREFH{}}, nfsstatus.ErrRestoreFH, 2},
		{"own client id", 2, []nfsv4.NfsArgop4{seq(), destroyClientOp(client.id)}, nfsstatus.ErrClientIDBusy, 2},
		{
			"DELEGRETURN",
			2,
			[]nfsv4.NfsArgop4{seq(), putrootfh(), &nfsv4.NfsArgop4_OP_DELEGRETURN{}},
			nfsstatus.ErrBadStateID,
			3,
		},
		{
			"GET_DIR_DELEGATION",
			2,
			[]nfsv4.NfsArgop4{seq(), putrootfh(), &nfsv4.NfsArgop4_OP_GET_DIR_DELEGATION{}},
			nfsstatus.OK,
			3,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			res := server.compound(tc.minor, tc.ops...)
			if nfsstatus.Status(res.Status) != tc.want || len(res.Resarray) != tc.results {
				t.Fatalf("status %d, %d results; want %d, %d", res.Status, len(res.Resarray), tc.want, tc.results)
			}
			if tc.results > 0 && statusOf(t, res.Resarray[tc.results-1]) != tc.want {
				t.Errorf("last result: got %v, want %v", statusOf(t, res.Resarray[tc.results-1]), tc.want)
			}
		})
	}
}

func TestMalformedOperation(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	args := encodeCompound(t, 2, []nfsv4.NfsArgop4{c.sequence(), putrootfh(), remove("some name")})
	res := s.decode(s.raw(args[:len(args)-4]))
	if nfsstatus.Status(res.Status) != nfsstatus.ErrBadXDR || len(res.Resarray) != 3 {
		t.Errorf("status %d, %d results; want NFS4ERR_BADXDR and 3", res.Status, len(res.Resarray))
	}
}

func TestCreateSessionReplay(t *testing.T) {
	s := newServer(t)
	exchanged := exchangeIDOf(s.compound(2, exchangeID("a", [8]byte{1}, 0)).Resarray[0])

	args := encodeCompound(t, 2, []nfsv4.NfsArgop4{createSession(exchanged.EirClientid, exchanged.EirSequenceid)})
	first := s.raw(args)
	if again := s.raw(args); !bytes.Equal(first, again) {
		t.Errorf("retry of CREATE_SESSION: got\n%x, want the first reply\n%x", again, first)
	}

	bad := createSession(exchanged.EirClientid, exchanged.EirSequenceid+1).(*nfsv4.NfsArgop4_OP_CREATE_SESSION)
	bad.OpcreateSession.CsaFlags = 1 << 20
	for range 2 { // an error is recorded and replayed as well
		if st := nfsstatus.Status(s.compound(2, bad).Status); st != nfsstatus.ErrInval {
			t.Errorf("unknown flag: status %d, want NFS4ERR_INVAL", st)
		}
	}

	if st := s.compoundStatus(2, createSession(exchanged.EirClientid, exchanged.EirSequenceid+2)); st != nfsstatus.OK {
		t.Errorf("next session: got %v, want NFS4_OK", st)
	}
}

func TestExchangeIDIsConsistent(t *testing.T) {
	args := encodeCompound(t, 2, []nfsv4.NfsArgop4{exchangeID("a", [8]byte{1}, 0)})
	a := newServer(t).raw(args)
	b := newServer(t).raw(args)
	if !bytes.Equal(a, b) {
		t.Errorf("want the same reply from two replicas, got\n%x\n%x", a, b)
	}

	s := newServer(t)
	if st := nfsstatus.Status(s.compound(2, exchangeID("a", [8]byte{1}, 1<<31)).Status); st != nfsstatus.ErrInval {
		t.Errorf("CONFIRMED_R in a request: status %d, want NFS4ERR_INVAL", st)
	}
}

func TestReplyLimits(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", string(make([]byte, 8192)))

	// A reply that the client wants cached must fit in the cache (ca_maxresponsesize_cached is
	// 4096). No operation runs after the one that exceeds the limit.
	c.want(nfsstatus.ErrRepTooBigToCache, putfh(fh), read(nfsv4.Stateid4{}, 0, 8192))
	c.want(nfsstatus.ErrRepTooBigToCache, putfh(fh), read(nfsv4.Stateid4{}, 0, 8192),
		setattr(nfsv4.Stateid4{}, modeAttr(0o600)))
	c.cache = false
	c.ok(putfh(fh), read(nfsv4.Stateid4{}, 0, 8192), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))

	// Many results of 64 KiB that exceed ca_maxresponsesize together.
	big := c.create("big", string(make([]byte, 1<<20)))
	ops := []nfsv4.NfsArgop4{putfh(big)}
	for range 3 {
		ops = append(ops, read(nfsv4.Stateid4{}, 0, 1<<20))
	}
	c.want(nfsstatus.ErrRepTooBig, ops...)
}

func TestDestroy(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")

	destroyClient := destroyClientOp(c.id)
	if st := nfsstatus.Status(s.compound(2, destroyClient).Status); st != nfsstatus.ErrClientIDBusy {
		t.Errorf("DESTROY_CLIENTID with a session: status %d, want NFS4ERR_CLIENTID_BUSY", st)
	}

	c.ok(destroySessionOp(c.session))
	if st := nfsstatus.Status(c.do(putrootfh()).Status); st != nfsstatus.ErrBadSession {
		t.Errorf("after DESTROY_SESSION: status %d, want NFS4ERR_BADSESSION", st)
	}

	if st := nfsstatus.Status(s.compound(2, destroyClient).Status); st != nfsstatus.OK {
		t.Errorf("DESTROY_CLIENTID without a session: got %v, want NFS4_OK", st)
	}
}

// A client whose lease has expired loses its opens, and files that only it kept alive are deleted.
func TestExpireCommand(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	res := c.ok(putfh(c.data()), open("o", "f", 3, 0, unchecked(nfsv4.Fattr4{})), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid
	c.ok(putfh(c.data()), remove("f"))
	c.ok(putfh(fh), write(sid, 0, "still here"))

	expire := commandEntry(ExpireCommand(locks.ClientID(c.id)))
	s.apply(expire)
	if st := nfsstatus.Status(c.do(putrootfh()).Status); st != nfsstatus.ErrBadSession {
		t.Errorf("session of an expired client: status %d, want NFS4ERR_BADSESSION", st)
	}
	s.newClient("b").want(nfsstatus.ErrStale, putfh(fh))
	s.apply(expire) // once more, too late: ignored
}
