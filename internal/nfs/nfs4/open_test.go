package nfs4

import (
	"encoding/binary"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func TestOpenCreateModes(t *testing.T) {
	server := newServer(t)
	client := server.newClient("a")
	dir := client.data()
	client.create("existing", "content")
	mode := modeAttr(0o640)

	for _, tc := range []struct {
		name, file string
		how        nfsv4.Openflag4
		want       nfsstatus.Status
	}{
		{"no create, missing", "missing", noCreate(), nfsstatus.ErrNoEnt},
		{"no create, existing", "existing", noCreate(), nfsstatus.OK},
		{"unchecked, existing", "existing", unchecked(mode), nfsstatus.OK},
		{"unchecked, new", "new1", unchecked(mode), nfsstatus.OK},
		{"guarded, existing", "existing", guarded(mode), nfsstatus.ErrExist},
		{"guarded, new", "new2", guarded(mode), nfsstatus.OK},
		{"exclusive4, existing", "existing", exclusive(1), nfsstatus.ErrExist},
		{"exclusive4, new", "new3", exclusive(1), nfsstatus.OK},
		{"exclusive4, again", "new3", exclusive(1), nfsstatus.OK},
		{"exclusive4, other verifier", "new3", exclusive(2), nfsstatus.ErrExist},
		{"exclusive4_1, new", "new4", exclusive41(1, mode), nfsstatus.OK},
		{"exclusive4_1, again", "new4", exclusive41(1, mode), nfsstatus.OK},
		{"exclusive4_1, other verifier", "new4", exclusive41(2, mode), nfsstatus.ErrExist},
		{"empty name", "", unchecked(mode), nfsstatus.ErrInval},
		{"dot", ".", unchecked(mode), nfsstatus.ErrBadName},
		{"slash", "a/b", unchecked(mode), nfsstatus.ErrBadChar},
		{"long name", string(make([]byte, 256)), unchecked(mode), nfsstatus.ErrNameTooLong},
		{
			"read-only attribute",
			"new5",
			unchecked(nfsv4.Fattr4{Attrmask: []uint32{1 << attrChange}, AttrVals: make([]byte, 8)}),
			nfsstatus.ErrInval,
		},
		{
			"unknown attribute",
			"new5",
			unchecked(nfsv4.Fattr4{Attrmask: []uint32{1 << 14}, AttrVals: make([]byte, 4)}),
			nfsstatus.ErrAttrNotSupp,
		},
		{"truncated attribute", "new5", unchecked(nfsv4.Fattr4{Attrmask: mode.Attrmask}), nfsstatus.ErrBadXDR},
	} {
		t.Run(tc.name, func(t *testing.T) {
			client.t = t
			server.t = t
			client.want(tc.want, putfh(dir), open("o", tc.file, 3, 0, tc.how))
		})
	}
	server.t = t
}

func TestOpenResult(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	dir := client.data()

	res := client.ok(putfh(dir), getattr(attrChange),
		open("o", "f", 1|wantNoDeleg, 0, exclusive41(1, modeAttr(0o4640))),
		getattr(attrMode), savefh(), putfh(dir), getattr(attrChange))
	opened := openOf(res[2])
	if opened.Stateid.Seqid != 1 || !opened.Cinfo.Atomic || opened.Rflags != openResultFlags {
		t.Errorf("OPEN: got %+v, want seqid 1, an atomic change and the flags %d", opened, openResultFlags)
	}

	before := uintAttr(t, attrsOf(res[1]))
	after := uintAttr(t, attrsOf(res[6]))
	if opened.Cinfo.Before != before || opened.Cinfo.After != after || before == after {
		t.Errorf("got change_info %+v, want the directory's %d and %d, which must differ", opened.Cinfo, before, after)
	}

	if len(opened.Attrset) != 2 || opened.Attrset[1] != 1<<(attrMode-32) {
		t.Errorf("attrset %x, want mode", opened.Attrset)
	}
	if mode := uintAttr(t, attrsOf(res[3])); mode != 0o4640 {
		t.Errorf("mode %o, want 4640", mode)
	}

	none, isNone := opened.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE_EXT)
	if !isNone || none.OdWhynone.GetOndWhy() != whyNotWanted {
		t.Errorf("delegation %#v, want none because none was wanted", opened.Delegation)
	}

	plain := openOf(client.ok(putfh(dir), open("o", "f", 1, 0, noCreate()))[1])
	_, isNone = plain.Delegation.(*nfsv4.OpenDelegation4_OPEN_DELEGATE_NONE)
	if !isNone || plain.Stateid.Other != opened.Stateid.Other || plain.Stateid.Seqid != 2 {
		t.Errorf("second open %+v, want the same state with seqid 2 and no delegation", plain)
	}
}

func TestOpenTruncates(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "content")
	dir := c.data()
	size := func() uint64 { return uintAttr(t, attrsOf(c.ok(putfh(fh), getattr(attrSize))[1])) }

	sid := openOf(c.ok(putfh(dir), open("o", "f", 2, 0, unchecked(sizeAttr(3))))[1]).Stateid
	c.ok(putfh(fh), closeOp(sid))
	if size() != 7 {
		t.Errorf("size %d after UNCHECKED with a size that is not zero, want 7", size())
	}

	// A conflicting share reservation prevents the truncation.
	c.ok(putfh(dir), open("denier", "f", 1, 2, noCreate()))
	c.want(nfsstatus.ErrShareDenied, putfh(dir), open("o", "f", 2, 0, unchecked(sizeAttr(0))))
	c.want(nfsstatus.ErrShareDenied, putfh(dir), open("o", "f", 1, 0, unchecked(sizeAttr(0))))
	if size() != 7 {
		t.Errorf("size %d after a denied open, want 7", size())
	}
}

func TestOpenClaims(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	fh := client.create("f", "content")
	claim := func(cl nfsv4.OpenClaim4) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_OPEN{
			Opopen: nfsv4.Open4args{
				ShareAccess: 1,
				Owner:       nfsv4.StateOwner4{Owner: []byte("o")},
				Openhow:     noCreate(),
				Claim:       cl,
			},
		}
	}

	// the current stateid
	res := client.ok(putfh(fh), claim(&nfsv4.OpenClaim4_CLAIM_FH{}), read(nfsv4.Stateid4{Seqid: 1}, 0, 100))
	if got, _ := dataOf(res[2]); got != "content" {
		t.Errorf(`READ under the current stateid: got %q, want "content"`, got)
	}

	client.want(nfsstatus.ErrNoGrace, putfh(fh), claim(&nfsv4.OpenClaim4_CLAIM_PREVIOUS{}))
	client.want(nfsstatus.ErrBadStateID, putfh(fh), claim(&nfsv4.OpenClaim4_CLAIM_DELEG_CUR_FH{}))
	client.want(nfsstatus.ErrNotSupp, putfh(fh), claim(&nfsv4.OpenClaim4_CLAIM_DELEG_PREV_FH{}))
	client.want(nfsstatus.ErrBadStateID, putfh(client.data()), claim(&nfsv4.OpenClaim4_CLAIM_DELEGATE_CUR{
		DelegateCurInfo: nfsv4.OpenClaimDelegateCur4{File: "f"},
	}))
	client.want(nfsstatus.ErrNotSupp, putfh(client.data()),
		claim(&nfsv4.OpenClaim4_CLAIM_DELEGATE_PREV{FileDelegatePrev: "f"}))
	client.want(nfsstatus.ErrIsDir, putfh(client.data()), claim(&nfsv4.OpenClaim4_CLAIM_FH{}))
	client.want(nfsstatus.ErrBadStateID, putfh(fh), read(nfsv4.Stateid4{Seqid: 1}, 0, 100)) // no current stateid
}

func TestOpenNonRegularFile(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	dir := c.data()
	c.ok(putfh(dir), mkdir("d", 0o755))
	c.ok(putfh(dir), &nfsv4.NfsArgop4_OP_CREATE{
		Opcreate: nfsv4.Create4args{Objtype: &nfsv4.Createtype4_NF4LNK{Linkdata: []byte("t")}, Objname: "l"},
	})
	c.ok(putfh(dir), &nfsv4.NfsArgop4_OP_CREATE{
		Opcreate: nfsv4.Create4args{Objtype: &nfsv4.Createtype4_NF4FIFO{}, Objname: "p"},
	})

	c.want(nfsstatus.ErrIsDir, putfh(dir), open("o", "d", 1, 0, noCreate()))
	c.want(nfsstatus.ErrSymlink, putfh(dir), open("o", "l", 1, 0, noCreate()))
	c.want(nfsstatus.ErrSymlink, putfh(dir), open("o", "p", 1, 0, noCreate()))
	c.want(nfsstatus.ErrIsDir, putrootfh(), open("o", "data", 1, 0, noCreate()))
	c.want(nfsstatus.ErrROFS, putrootfh(), open("o", "new", 1, 0, unchecked(nfsv4.Fattr4{})))
	c.want(nfsstatus.ErrInval, putfh(dir), open("o", "d", 0, 0, noCreate()))
	c.want(nfsstatus.ErrInval, putfh(dir), open("o", "d", 1, 4, noCreate()))
	c.want(nfsstatus.ErrInval, putfh(dir), open("o", "d", 1|1<<30, 0, noCreate()))
}

func TestShareReservations(t *testing.T) {
	s := newServer(t)
	a, b := s.newClient("a"), s.newClient("b")
	fh := a.create("f", "content")
	dir := a.data()

	sid := openOf(a.ok(putfh(dir), open("o", "f", 3, 2, noCreate()))[1]).Stateid   // deny write
	a.want(nfsstatus.ErrShareDenied, putfh(dir), open("o", "f", 3, 2, noCreate())) // its own open denies it, too
	b.want(nfsstatus.ErrShareDenied, putfh(dir), open("o", "f", 2, 0, noCreate()))
	b.ok(putfh(dir), open("o", "f", 1, 0, noCreate()))
	b.want(nfsstatus.ErrLocked, putfh(fh), write(nfsv4.Stateid4{}, 0, "x")) // anonymous, so it conflicts with the deny
	a.ok(putfh(fh), closeOp(sid))

	// A downgrade to reading ends the right to write, and outdates the stateid.
	a.ok(putfh(dir), open("o", "f", 1, 0, noCreate()))
	sid = openOf(a.ok(putfh(dir), open("o", "f", 3, 0, noCreate()))[1]).Stateid
	res := a.ok(putfh(fh), &nfsv4.NfsArgop4_OP_OPEN_DOWNGRADE{
		OpopenDowngrade: nfsv4.OpenDowngrade4args{OpenStateid: sid, ShareAccess: 1},
	})
	result := res[1].(*nfsv4.NfsResop4_OP_OPEN_DOWNGRADE).OpopenDowngrade
	down := result.(*nfsv4.OpenDowngrade4res_NFS4_OK).Resok4.OpenStateid
	a.want(nfsstatus.ErrOpenMode, putfh(fh), write(down, 0, "x"))
	a.want(nfsstatus.ErrOldStateID, putfh(fh), write(sid, 0, "x"))

	a.ok(putfh(fh), closeOp(down))
	b.ok(putfh(dir), open("o", "f", 2, 0, noCreate()))
}

func TestOpenChecksPermissions(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	dir := c.data()
	c.create("secret", "content") // root's, 0644
	c.ok(putfh(dir), lookup("secret"), setattr(nfsv4.Stateid4{}, modeAttr(0o600)))

	s.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}
	c.want(nfsstatus.ErrAccess, putfh(dir), open("o", "secret", 1, 0, noCreate()))

	res := c.ok(putfh(dir), open("o", "own", 2, 0, guarded(modeAttr(0o400))), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid
	c.ok(putfh(fh), write(sid, 0, "written by the file's creator"))
	c.ok(putfh(fh), closeOp(sid))
	c.want(nfsstatus.ErrAccess, putfh(dir), open("o", "own", 2, 0, noCreate())) // 0400: not writable, even by its owner
	c.ok(putfh(dir), open("o", "own", 1, 0, noCreate()))
	c.want(nfsstatus.ErrAccess, putfh(dir), open("o", "secret", 2, 0, unchecked(sizeAttr(0))))

	s.auth.UID = 1001
	c.want(nfsstatus.ErrAccess, putfh(fh), read(nfsv4.Stateid4{}, 0, 10))
}

func TestUnlinkedFileLivesUntilClose(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	dir := c.data()
	res := c.ok(putfh(dir), open("o", "f", 3, 0, unchecked(nfsv4.Fattr4{})), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid
	c.ok(putfh(fh), write(sid, 0, "alive"))

	c.ok(putfh(dir), remove("f"))
	if got, _ := dataOf(c.ok(putfh(fh), read(sid, 0, 10))[1]); got != "alive" {
		t.Errorf(`READ of the unlinked file: got %q, want "alive"`, got)
	}

	c.ok(putfh(fh), closeOp(sid))
	c.want(nfsstatus.ErrStale, putfh(fh))
}

func TestModeUmask(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	vals := binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(nil, 0o666), 0o027)
	attr := nfsv4.Fattr4{Attrmask: []uint32{0, 0, 1 << (attrModeUmask - 64)}, AttrVals: vals}

	res := c.ok(putfh(c.data()), open("o", "f", 2, 0, unchecked(attr)), getattr(attrMode))
	if mode := uintAttr(t, attrsOf(res[2])); mode != 0o640 {
		t.Errorf("mode %o, want 640", mode)
	}

	c.want(nfsstatus.ErrInval, putfh(c.data()), lookup("f"), setattr(nfsv4.Stateid4{}, attr))
	old := s.newClientMinor("old", 1)
	old.want(nfsstatus.ErrAttrNotSupp, putfh(old.data()), open("o", "g", 2, 0, unchecked(attr)))
}

func TestLeaderDecodesAnOpenOnce(t *testing.T) {
	s := newLeaderServer(t)
	c := s.session(newFakeConn(t), "a")
	dir := c.data()
	c.create("f", "content")
	c.reader(t, "f") // without any delegation, Conflict would not look at the request

	decoded := 0
	opTable[opnumOpen].decode = func(a *opArgs, d *xdr.Decoder) {
		decoded++
		decodeOpen(a, d)
	}
	defer func() { opTable[opnumOpen].decode = decodeOpen }()

	req := s.request(c.sequence(), putfh(dir), open("o", "new", 3, 0, unchecked(modeAttr(0o600))), getfh(),
		getattr(attrSize))
	sum := summarize(req)
	req.Rules = s.rules
	req.Bypass = sum.Unlogged
	if err := s.volume.Read(req, new(xdr.Encoder)); err != nil || !req.NeedsLog {
		t.Fatalf("Read of the OPEN: got error %v and NeedsLog %v, want nil and true", err, req.NeedsLog)
	}

	s.leader.Conflict(req, sum, s.program)
	s.leader.Prepare(req, sum, s.program, s.mono)
	if decoded != 1 {
		t.Errorf("the OPEN is decoded %d times before it is proposed, want once", decoded)
	}
}
