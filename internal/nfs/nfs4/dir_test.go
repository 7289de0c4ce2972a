package nfs4

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

func TestCreateRemoveRenameLink(t *testing.T) {
	server := newServer(t)
	client := server.newClient("a")
	dir := client.data()
	client.create("f", "content")
	create := func(name string, typ nfsv4.Createtype4) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_CREATE{
			Opcreate: nfsv4.Create4args{Objtype: typ, Objname: name, Createattrs: modeAttr(0o600)},
		}
	}

	res := client.ok(putfh(dir),
		create("dev", &nfsv4.Createtype4_NF4CHR{Devdata: nfsv4.Specdata4{Specdata1: 5, Specdata2: 1}}),
		getattr(attrRawDev, attrType))
	const wantDevice = "000000040000000500000001" // NF4CHR, 5, 1
	if got := fmt.Sprintf("%x", attrsOf(res[2]).AttrVals); got != wantDevice {
		t.Errorf("device attributes: got %s, want %s", got, wantDevice)
	}

	client.ok(putfh(dir), create("sock", &nfsv4.Createtype4_NF4SOCK{}))
	res = client.ok(putfh(dir), create("sym", &nfsv4.Createtype4_NF4LNK{Linkdata: []byte("to/f")}),
		&nfsv4.NfsArgop4_OP_READLINK{})
	target := res[2].(*nfsv4.NfsResop4_OP_READLINK).Opreadlink.(*nfsv4.Readlink4res_NFS4_OK).Resok4.Link
	if string(target) != "to/f" {
		t.Errorf(`READLINK: got %q, want "to/f"`, target)
	}

	client.ok(putfh(dir), mkdir("d", 0o755))
	client.want(nfsstatus.ErrExist, putfh(dir), mkdir("d", 0o755))
	client.want(nfsstatus.ErrBadType, putfh(dir), create("x", &nfsv4.Createtype4_default{Type: 1}))
	client.want(nfsstatus.ErrInval, putfh(dir), create("x", &nfsv4.Createtype4_NF4LNK{}))
	client.want(nfsstatus.ErrNameTooLong, putfh(dir),
		create("x", &nfsv4.Createtype4_NF4LNK{Linkdata: make([]byte, 4097)}))
	client.want(nfsstatus.ErrBadName, putfh(dir), mkdir("..", 0o755))
	client.want(nfsstatus.ErrBadChar, putfh(dir), mkdir("a\x00", 0o755))

	// go-xdr refuses to send names that are not UTF-8, but real clients send them.
	latin1 := encodeCompound(t, 2, []nfsv4.NfsArgop4{
		client.sequence(), putfh(dir), mkdir("caf?", 0o755), putfh(dir), lookup("caf?"),
	})
	latin1 = bytes.ReplaceAll(latin1, []byte("caf?"), []byte("caf\xe9"))
	if st := nfsstatus.Status(server.decode(server.raw(latin1)).Status); st != nfsstatus.OK {
		t.Errorf("name in Latin-1: got %v, want NFS4_OK", st)
	}

	client.ok(putfh(dir), lookup("f"), savefh(), putfh(dir), lookup("d"), link("g"))
	client.want(nfsstatus.ErrIsDir, putfh(dir), lookup("d"), savefh(), putfh(dir), link("d2"))
	client.want(nfsstatus.ErrNotEmpty, putfh(dir), remove("d"))

	res = client.ok(putfh(dir), savefh(), lookup("d"), rename("f", "g2"))
	renamed := res[3].(*nfsv4.NfsResop4_OP_RENAME).Oprename.(*nfsv4.Rename4res_NFS4_OK).Resok4
	if !renamed.SourceCinfo.Atomic || renamed.SourceCinfo.Before == renamed.SourceCinfo.After ||
		renamed.TargetCinfo.Before == renamed.TargetCinfo.After {
		t.Errorf("RENAME: got %+v, want an atomic change of both directories", renamed)
	}

	client.want(nfsstatus.ErrNoEnt, putfh(dir), lookup("f"))
	client.want(nfsstatus.ErrNoFileHandle, putfh(dir), rename("d", "e"))
	client.want(nfsstatus.ErrNotDir, putfh(dir), lookup("sock"), remove("x"))
	client.want(nfsstatus.ErrSymlink, putfh(dir), lookup("sym"), lookup("x"))
	client.ok(putfh(dir), lookup("d"), remove("g"), remove("g2"), putfh(dir), remove("d"), remove("sym"),
		remove("sock"), remove("dev"))
	client.want(nfsstatus.ErrNoEnt, putfh(dir), remove("d"))
}

func TestReaddirPages(t *testing.T) {
	server := newServer(t)
	client := server.newClient("a")
	dir := client.data()
	client.cache = false

	want := map[string]bool{}
	for i := range 100 {
		name := fmt.Sprintf("entry-%03d-%s", i, strings.Repeat("x", i%50))
		want[name] = true
		client.ok(putfh(dir), mkdir(name, 0o755))
	}

	for _, tc := range []struct {
		name               string
		dircount, maxcount uint32
		attrs              []uint
	}{
		{"small pages", 0, 400, []uint{attrType, attrFileID}},
		{
			"with inode attributes",
			0,
			1000,
			[]uint{attrType, attrChange, attrSize, attrFilehandle, attrMode, attrMountedOnFileID},
		},
		{"dircount", 100, 65536, nil},
		{"one page", 0, 65536, []uint{attrRdattrError, attrFileID}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			seen := map[string]bool{}
			pages := 0
			var cookie uint64
			for {
				readdir := readdirOp(cookie, tc.dircount, tc.maxcount, tc.attrs...)
				args := encodeCompound(t, 2, []nfsv4.NfsArgop4{client.sequence(), putfh(dir), readdir})
				res := server.decode(server.raw(args))
				page := res.Resarray[2].(*nfsv4.NfsResop4_OP_READDIR).Opreaddir.(*nfsv4.Readdir4res_NFS4_OK)
				if n := page.Resok4.GetEncodedSizeBytes(); n > int(tc.maxcount) {
					t.Fatalf("got a page of %d bytes, want at most %d", n, tc.maxcount)
				}

				pages++
				for _, e := range entriesOf(res.Resarray[2]) {
					if seen[e.Name] || !want[e.Name] || e.Cookie <= cookie {
						t.Fatalf("got %q with cookie %d, want an existing name, once, with a cookie above %d",
							e.Name, e.Cookie, cookie)
					}
					seen[e.Name] = true
					cookie = e.Cookie
				}
				if page.Resok4.Reply.Eof {
					break
				}
			}

			if len(seen) != len(want) {
				t.Errorf("%d entries in %d pages, want %d", len(seen), pages, len(want))
			}
			wantOnePage := tc.maxcount == 65536 && tc.dircount == 0
			if wantOnePage != (pages == 1) {
				t.Errorf("got %d pages; want a single page: %v", pages, wantOnePage)
			}
		})
	}

	client.want(nfsstatus.ErrTooSmall, putfh(dir), readdirOp(0, 0, 30))
	client.want(nfsstatus.ErrBadCookie, putfh(dir), readdirOp(1, 0, 4096))
	client.want(nfsstatus.ErrInval, putfh(dir), readdirOp(0, 0, 4096, attrTimeModifySet))
	bad := readdirOp(600, 0, 4096).(*nfsv4.NfsArgop4_OP_READDIR)
	bad.Opreaddir.Cookieverf[0] = 1
	client.want(nfsstatus.ErrNotSame, putfh(dir), bad)

	private := slices.Sorted(maps.Keys(want))[0]
	client.ok(putfh(dir), lookup(private), setattr(nfsv4.Stateid4{}, modeAttr(0o700)))
	server.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 1000, GID: 1000}
	client.want(nfsstatus.ErrAccess, putfh(dir), lookup(private), readdirOp(0, 0, 4096))
}

func TestSetattrAndVerify(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	fh := client.create("f", "content")

	xdrString := func(v string) []byte {
		b := binary.BigEndian.AppendUint32(nil, uint32(len(v)))
		b = append(b, v...)
		return append(b, make([]byte, -len(v)&3)...)
	}
	owner := func(v string) nfsv4.Fattr4 {
		return nfsv4.Fattr4{Attrmask: []uint32{0, 1 << (attrOwner - 32)}, AttrVals: xdrString(v)}
	}

	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, owner("123")))
	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, owner("124")))
	for _, bad := range []string{"root", "-1", "4294967295", "99999999999", "007", "@x"} {
		client.want(nfsstatus.ErrBadOwner, putfh(fh), setattr(nfsv4.Stateid4{}, owner(bad)))
	}
	if got := string(attrsOf(client.ok(putfh(fh), getattr(attrOwner))[1]).AttrVals[4:7]); got != "124" {
		t.Errorf(`got the owner %q, want "124"`, got)
	}

	verify := func(f nfsv4.Fattr4) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_VERIFY{Opverify: nfsv4.Verify4args{ObjAttributes: f}}
	}
	nverify := func(f nfsv4.Fattr4) nfsv4.NfsArgop4 {
		return &nfsv4.NfsArgop4_OP_NVERIFY{Opnverify: nfsv4.Nverify4args{ObjAttributes: f}}
	}
	client.ok(putfh(fh), verify(owner("124")), nverify(owner("125")))
	client.want(nfsstatus.ErrNotSame, putfh(fh), verify(owner("125")))
	client.want(nfsstatus.ErrSame, putfh(fh), nverify(owner("124")))
	client.want(nfsstatus.ErrInval, putfh(fh), verify(nfsv4.Fattr4{Attrmask: []uint32{1 << attrRdattrError}}))
	client.want(nfsstatus.ErrAttrNotSupp, putfh(fh), verify(nfsv4.Fattr4{Attrmask: []uint32{1 << 14}}))

	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, sizeAttr(3)))
	if got, _ := dataOf(client.ok(putfh(fh), read(nfsv4.Stateid4{}, 0, 10))[1]); got != "con" {
		t.Errorf(`READ after truncation: got %q, want "con"`, got)
	}
	client.want(nfsstatus.ErrIsDir, putfh(client.data()), setattr(nfsv4.Stateid4{}, sizeAttr(3)))
	client.want(nfsstatus.ErrFBig, putfh(fh), setattr(nfsv4.Stateid4{}, sizeAttr(1<<63)))
	client.want(nfsstatus.ErrBadStateID, putfh(fh), setattr(nfsv4.Stateid4{Seqid: 1, Other: [12]byte{9}}, sizeAttr(3)))

	times := nfsv4.Fattr4{Attrmask: []uint32{0, 1<<(attrTimeAccessSet-32) | 1<<(attrTimeModifySet-32)}}
	times.AttrVals = binary.BigEndian.AppendUint32(nil, 0) // access: now
	times.AttrVals = binary.BigEndian.AppendUint32(times.AttrVals, 1)
	times.AttrVals = binary.BigEndian.AppendUint64(times.AttrVals, 1<<64-2) // -2 s
	times.AttrVals = binary.BigEndian.AppendUint32(times.AttrVals, 5)
	res := client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, times), getattr(attrTimeModify))
	if got := fmt.Sprintf("%x", attrsOf(res[2]).AttrVals); got != "fffffffffffffffe00000005" {
		t.Errorf("mtime %s, want -2 s and 5 ns", got)
	}
	set := res[1].(*nfsv4.NfsResop4_OP_SETATTR).Opsetattr
	if set.Attrsset[1] != times.Attrmask[1] {
		t.Errorf("attrsset %x, want %x", set.Attrsset, times.Attrmask)
	}

	times.AttrVals[len(times.AttrVals)-4] = 0x7f // nanoseconds beyond a second
	client.want(nfsstatus.ErrInval, putfh(fh), setattr(nfsv4.Stateid4{}, times))

	masked := nfsv4.Fattr4{
		Attrmask: []uint32{0, 0, 1 << (attrModeSetMasked - 64)},
		AttrVals: []byte{0, 0, 0, 0o111, 0, 0, 0, 0o111},
	}
	res = client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, masked), getattr(attrMode))
	if mode := uintAttr(t, attrsOf(res[2])); mode != 0o755 {
		t.Errorf("mode %o after setting 0111, want 755", mode)
	}
}

func TestEveryAttribute(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	fh := client.create("f", "content")

	s.flags = 0x201
	seq := sequenceOf(client.do(putrootfh()).Resarray[0])
	if seq.SrStatusFlags != 0x201 || seq.SrHighestSlotid != 63 || seq.SrSequenceid != client.seq ||
		seq.SrSessionid != client.session {
		t.Errorf("SEQUENCE: got %+v, want flags 0x201, highest slot 63, sequence number %d and session %v",
			seq, client.seq, client.session)
	}

	for _, putHandle := range []nfsv4.NfsArgop4{putfh(fh), putrootfh()} {
		all := attrsSupported42.without(attrsWriteOnly)
		get := &nfsv4.NfsArgop4_OP_GETATTR{Opgetattr: nfsv4.Getattr4args{AttrRequest: all[:]}}
		f := attrsOf(client.ok(putHandle, get)[1])
		if !slices.Equal(f.Attrmask, all[:]) {
			t.Errorf("attributes %x, want %x", f.Attrmask, all)
		}

		// VERIFY matches the values from GETATTR, both individually and all together.
		client.want(nfsstatus.ErrInval, putHandle, &nfsv4.NfsArgop4_OP_VERIFY{
			Opverify: nfsv4.Verify4args{ObjAttributes: f},
		})
		all.each(func(attr uint) bool {
			if attr == attrRdattrError {
				return true
			}

			f := attrsOf(client.ok(putHandle, getattr(attr))[1])
			if len(f.AttrVals)%4 != 0 || len(f.AttrVals) == 0 {
				t.Errorf("attribute %d: got the value %x, want one or more whole XDR words", attr, f.AttrVals)
			}
			client.ok(putHandle, &nfsv4.NfsArgop4_OP_VERIFY{Opverify: nfsv4.Verify4args{ObjAttributes: f}})
			return true
		})
	}

	client.want(nfsstatus.ErrInval, putfh(fh), getattr(attrTimeAccessSet))
	if f := attrsOf(client.ok(putfh(fh), getattr(14, 90))[1]); len(f.AttrVals) != 0 || len(f.Attrmask) != 0 {
		t.Errorf("unsupported attributes: got %+v, want none", f)
	}
}

func TestIO(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	res := client.ok(putfh(client.data()), open("o", "f", 3, 0, unchecked(nfsv4.Fattr4{})), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid

	res = client.ok(putfh(fh), write(sid, 100_000, "far"))
	written := res[1].(*nfsv4.NfsResop4_OP_WRITE).Opwrite.(*nfsv4.Write4res_NFS4_OK).Resok4
	if written.Count != 3 || written.Committed != fileSync || written.Writeverf != writeVerifier {
		t.Errorf("WRITE: got %+v, want 3 bytes, FILE_SYNC4 and the verifier %v", written, writeVerifier)
	}

	res = client.ok(putfh(fh), &nfsv4.NfsArgop4_OP_COMMIT{})
	commit := res[1].(*nfsv4.NfsResop4_OP_COMMIT).Opcommit.(*nfsv4.Commit4res_NFS4_OK)
	if commit.Resok4.Writeverf != writeVerifier {
		t.Errorf("COMMIT: got the verifier %x, want %x", commit.Resok4.Writeverf, writeVerifier)
	}

	for _, tc := range []struct {
		off   uint64
		count uint32
		want  string
		eof   bool
	}{
		{100_000, 2, "fa", false},
		{100_000, 3, "far", true},
		{100_001, 100, "ar", true},
		{99_999, 2, "\x00f", false},
		{100_003, 1, "", true},
		{1 << 62, 1, "", true},
		{0, 0, "", false},
	} {
		if got, eof := dataOf(client.ok(putfh(fh), read(sid, tc.off, tc.count))[1]); got != tc.want || eof != tc.eof {
			t.Errorf("READ at %d of %d: %q, %v; want %q, %v", tc.off, tc.count, got, eof, tc.want, tc.eof)
		}
	}

	seek := func(off uint64, what nfsv4.DataContent4) *nfsv4.SeekRes4 {
		r := client.ok(putfh(fh), &nfsv4.NfsArgop4_OP_SEEK{
			Opseek: nfsv4.Seek4args{SaStateid: sid, SaOffset: off, SaWhat: what},
		})
		return &r[1].(*nfsv4.NfsResop4_OP_SEEK).Opseek.(*nfsv4.Seek4res_NFS4_OK).Resok4
	}
	if r := seek(0, 0); r.SrOffset == 0 || r.SrOffset > 100_000 {
		t.Errorf("first data at %d, want 1 to 100000", r.SrOffset)
	}
	if r := seek(0, 1); r.SrOffset != 0 {
		t.Errorf("first hole at %d, want 0", r.SrOffset)
	}
	client.want(nfsstatus.ErrNXIO, putfh(fh), &nfsv4.NfsArgop4_OP_SEEK{
		Opseek: nfsv4.Seek4args{SaStateid: sid, SaOffset: 1 << 20},
	})
	client.want(nfsstatus.ErrUnionNotSupp, putfh(fh), &nfsv4.NfsArgop4_OP_SEEK{
		Opseek: nfsv4.Seek4args{SaStateid: sid, SaWhat: 2},
	})

	size := func() uint64 { return uintAttr(t, attrsOf(client.ok(putfh(fh), getattr(attrSize))[1])) }
	client.ok(putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{
		Opallocate: nfsv4.Allocate4args{AaStateid: sid, AaLength: 200_000},
	})
	if size() != 200_000 {
		t.Errorf("size after ALLOCATE: got %d, want 200000", size())
	}

	client.ok(putfh(fh), &nfsv4.NfsArgop4_OP_DEALLOCATE{
		Opdeallocate: nfsv4.Deallocate4args{DaStateid: sid, DaOffset: 100_000, DaLength: 1},
	})
	if got, _ := dataOf(client.ok(putfh(fh), read(sid, 100_000, 3))[1]); got != "\x00ar" {
		t.Errorf(`READ after DEALLOCATE: got %q, want "\x00ar"`, got)
	}

	client.want(nfsstatus.ErrInval, putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{
		Opallocate: nfsv4.Allocate4args{AaStateid: sid},
	})
	client.want(nfsstatus.ErrFBig, putfh(fh), &nfsv4.NfsArgop4_OP_ALLOCATE{
		Opallocate: nfsv4.Allocate4args{AaStateid: sid, AaOffset: 1 << 63, AaLength: 1},
	})
	client.ok(putfh(fh), &nfsv4.NfsArgop4_OP_IO_ADVISE{OpioAdvise: nfsv4.IoAdvise4args{IaaStateid: sid}})
	client.want(nfsstatus.ErrIsDir, putfh(client.data()), read(nfsv4.Stateid4{}, 0, 1))
	client.want(nfsstatus.ErrIsDir, putrootfh(), read(nfsv4.Stateid4{}, 0, 1))
	client.want(nfsstatus.ErrWrongType, putfh(fh), &nfsv4.NfsArgop4_OP_READLINK{})

	client.full = true
	client.want(nfsstatus.ErrNoSpace, putfh(fh), write(sid, 1<<20, "no growth"))
}

func TestLocks(t *testing.T) {
	server := newServer(t)
	holder := server.newClient("a")
	other := server.newClient("b")
	fh := holder.create("f", "content")
	holderOpen := holder.openForWriting("f")
	otherOpen := other.openForWriting("f")

	held := lockOf(holder.ok(putfh(fh), lock(2, 0, 100, holderOpen, "pa"))[1])
	res := other.want(nfsstatus.ErrDenied, putfh(fh), lock(4, 50, 100, otherOpen, "pb"))
	denied := res[1].(*nfsv4.NfsResop4_OP_LOCK).Oplock.(*nfsv4.Lock4res_NFS4ERR_DENIED).Denied
	if denied.Offset != 0 || denied.Length != 100 || denied.Locktype != 2 || denied.Owner.Clientid != 0 ||
		string(denied.Owner.Owner) != "pa" {
		t.Errorf("denied by %+v, want a write lock of 100 bytes at 0, with client ID 0 and owner pa", denied)
	}

	lockt := &nfsv4.NfsArgop4_OP_LOCKT{
		Oplockt: nfsv4.Lockt4args{Locktype: 1, Offset: 99, Length: 1, Owner: nfsv4.StateOwner4{Owner: []byte("pb")}},
	}
	other.want(nfsstatus.ErrDenied, putfh(fh), lockt)
	holder.ok(putfh(fh), locku(50, 50, held)) // split
	other.ok(putfh(fh), lockt)
	other.ok(putfh(fh), lock(2, 50, 1<<64-1, otherOpen, "pb"))
	other.want(nfsstatus.ErrInval, putfh(fh), lock(2, 50, 0, otherOpen, "pb"))

	codes := statusCodesOf(holder.ok(testStateidOp(holderOpen, otherOpen))[0])
	if len(codes) != 2 || codes[0] != 0 || nfsstatus.Status(codes[1]) != nfsstatus.ErrBadStateID {
		t.Errorf("TEST_STATEID of an own and a foreign stateid: got %v, want NFS4_OK and NFS4ERR_BAD_STATEID", codes)
	}

	// Locks survive a restart of the replica.
	server.open()
	other.want(nfsstatus.ErrDenied, putfh(fh), lock(2, 0, 10, otherOpen, "pb"))
	holder.ok(putfh(fh), closeOp(holderOpen))
	other.ok(putfh(fh), lock(2, 0, 10, otherOpen, "pb"))
}
