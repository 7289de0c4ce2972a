package nfs4

import (
	"encoding/binary"
	"math"
	"slices"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
)

// Clients treat two servers with the same owner or scope as one. Volumes on different clusters must
// be distinct even if they have the same name and number.
func TestServerOwnersAreDistinct(t *testing.T) {
	owner := func(secret byte) string {
		s := newServerWithSecret(t, schema.Secret{secret})
		res := s.compound(2, exchangeID("c", [8]byte{1}, 0))
		result := exchangeIDOf(res.Resarray[0])
		if string(result.EirServerOwner.SoMajorId) != string(result.EirServerScope) ||
			result.EirServerOwner.SoMinorId != 0 {
			t.Errorf("got owner %q with minor ID %d, want the scope %q with 0",
				result.EirServerOwner.SoMajorId, result.EirServerOwner.SoMinorId, result.EirServerScope)
		}
		return string(result.EirServerOwner.SoMajorId)
	}

	if owner(1) == owner(2) {
		t.Error("two clusters have the same server owner, want different ones")
	}
	if a := owner(1); a != owner(1) {
		t.Error("the owner differs from replica to replica")
	}
}

// One client's IDs reveal nothing about another's.
func TestSessionsCannotBeGuessed(t *testing.T) {
	s := newServer(t)
	s.random = 0x1122334455667788
	a := s.newClient("a")
	s.random = 0x99aabbccddeeff00
	b := s.newClient("b")
	if a.id != 0x1122334455667788 || b.id != 0x99aabbccddeeff00 {
		t.Errorf("got the client IDs %x and %x, want the random numbers 1122334455667788 and 99aabbccddeeff00",
			a.id, b.id)
	}

	for i := range 1000 { // IDs near the client's own
		id := b.session
		n := binary.BigEndian.Uint64(id[8:]) - uint64(i) - 1
		binary.BigEndian.PutUint64(id[8:], n)
		if status := s.compoundStatus(2, destroySessionOp(id)); status != nfsstatus.ErrBadSession {
			t.Fatalf("DESTROY_SESSION of the guess %x: got %v, want NFS4ERR_BADSESSION", id, status)
		}
	}

	a.ok(putrootfh())
}

// rsync sets a file's mode after its times, so an out-of-range time must not fail.
func TestTimesOutOfRange(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "")

	for _, test := range []struct {
		sec  int64
		want int64
	}{
		{-11644473600, -9223372035}, // 1601, the Windows epoch
		{1 << 40, 9223372035},
		{math.MinInt64, -9223372035},
		{5, 5},
	} {
		value := binary.BigEndian.AppendUint64([]byte{0, 0, 0, 1}, uint64(test.sec))
		value = append(value, 0, 0, 0, 0)
		mtime := nfsv4.Fattr4{Attrmask: []uint32{0, 1 << (attrTimeModifySet - 32)}, AttrVals: value}

		res := c.ok(putfh(fh), setattr(nfsv4.Stateid4{}, mtime), getattr(attrTimeModify))
		if got := int64(binary.BigEndian.Uint64(attrsOf(res[2]).AttrVals)); got != test.want {
			t.Errorf("set to %d: %d, want %d", test.sec, got, test.want)
		}
	}
}

// 32-bit programs must be able to read the file counts from statfs.
func TestFilesFitIn32Bits(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	for _, attr := range []uint{attrFilesTotal, attrFilesFree, attrFilesAvail, attrFileID} {
		for _, ops := range [][]nfsv4.NfsArgop4{{putfh(c.data())}, {putrootfh()}} {
			if got := c.attr(attr, ops...); got >= 1<<32 {
				t.Errorf("attribute %d is %d, want less than 2^32", attr, got)
			}
		}
	}
}

// A retransmitted WRITE may contain different data, because the application may continue to write
// to the page.
func TestFingerprintOfWrites(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	fh := c.create("f", "x")

	seq := c.sequence()
	first := s.raw(encodeCompound(t, 2, []nfsv4.NfsArgop4{seq, putfh(fh), write(nfsv4.Stateid4{}, 0, "one")}))
	again := s.raw(encodeCompound(t, 2, []nfsv4.NfsArgop4{seq, putfh(fh), write(nfsv4.Stateid4{}, 0, "two")}))
	if string(first) != string(again) || nfsstatus.Status(s.decode(first).Status) != nfsstatus.OK {
		t.Errorf("got the replies %x and %x, want the same successful reply twice", first, again)
	}
}

// Every change in a compound is reflected in the change attribute, including on the next entry, and
// in the directory change information that creates and removals return.
func TestChangesOfOneCompound(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	client.cache = false
	change := getattr(attrChange)

	// steps executes ops twice, and returns how often the change attribute has advanced.
	steps := func(fh []byte, ops ...nfsv4.NfsArgop4) int {
		seen := []uint64{client.attr(attrChange, putfh(fh))}
		for range 2 {
			for _, r := range client.ok(append([]nfsv4.NfsArgop4{putfh(fh)}, ops...)...) {
				if a, is := r.(*nfsv4.NfsResop4_OP_GETATTR); is {
					seen = append(seen, uintAttr(t, attrsOf(a)))
				}
			}
		}

		if !slices.IsSorted(seen) {
			t.Errorf("got the change attributes %d, want them in ascending order", seen)
		}
		return len(slices.Compact(seen)) - 1
	}

	var sid nfsv4.Stateid4
	mode := setattr(sid, modeAttr(0o600))
	fh := client.create("f", "")
	if got := steps(fh, write(sid, 0, "a"), change, write(sid, 0, "b"), change, mode, change); got != 6 {
		t.Errorf("the file's change attribute has advanced %d times, want 6", got)
	}

	var infos []nfsv4.ChangeInfo4
	res := client.ok(putfh(client.data()), mkdir("a", 0o700), putfh(client.data()), mkdir("b", 0o700),
		putfh(client.data()), remove("a"))
	for _, r := range res {
		switch r := r.(type) {
		case *nfsv4.NfsResop4_OP_CREATE:
			infos = append(infos, r.Opcreate.(*nfsv4.Create4res_NFS4_OK).Resok4.Cinfo)
		case *nfsv4.NfsResop4_OP_REMOVE:
			infos = append(infos, r.Opremove.(*nfsv4.Remove4res_NFS4_OK).Resok4.Cinfo)
		}
	}

	for i, info := range infos {
		continues := i == 0 || info.Before == infos[i-1].After
		if info.After <= info.Before || !continues {
			t.Errorf("change %d of %+v: want it to advance from where the previous one ended", i, infos)
		}
	}
}

// One user's open does not grant access to other users of the same client.
func TestStateidsOfOtherUsers(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	res := c.ok(putfh(c.data()), open("root", "f", 3, 0, unchecked(modeAttr(0o640))), getfh())
	fh := fhOf(res[2])
	sid := openOf(res[1]).Stateid

	for _, op := range []nfsv4.NfsArgop4{
		read(sid, 0, 10), write(sid, 0, "x"), setattr(sid, sizeAttr(0)), lock(2, 0, 1, sid, "other"),
	} {
		s.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 3912, GID: 3912}
		c.want(nfsstatus.ErrAccess, putfh(fh), op)
		s.auth = rootAuth
	}

	// The mode does not revoke the owner's access to an open file, nor the access that a group has.
	chown := nfsv4.Fattr4{Attrmask: []uint32{0, 1<<(attrMode-32) | 1<<(attrOwner-32) | 1<<(attrOwnerGroup-32)},
		AttrVals: []byte{0, 0, 0, 0o040, 0, 0, 0, 2, '1', '0', 0, 0, 0, 0, 0, 2, '2', '0', 0, 0}}
	c.ok(putfh(fh), setattr(nfsv4.Stateid4{}, chown))
	s.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 10, GID: 10}
	c.ok(putfh(fh), write(sid, 0, "x"), read(sid, 0, 1))

	s.auth = rpc.Auth{Flavor: rpc.AuthSys, UID: 11, GID: 20}
	c.ok(putfh(fh), read(sid, 0, 1))
}

// A back channel that cannot carry a callback is refused before a connection is bound to it.
func TestImpossibleBackChannel(t *testing.T) {
	s := newServer(t)
	exchanged := exchangeIDOf(s.compound(2, exchangeID("a", [8]byte{1}, 0)).Resarray[0])
	create := createSession(exchanged.EirClientid, exchanged.EirSequenceid).(*nfsv4.NfsArgop4_OP_CREATE_SESSION)
	create.OpcreateSession.CsaFlags = 0
	create.OpcreateSession.CsaBackChanAttrs = nfsv4.ChannelAttrs4{CaMaxrequestsize: 10, CaMaxoperations: 1}

	if got := nfsstatus.Status(s.compound(2, create).Status); got != nfsstatus.ErrTooSmall {
		t.Errorf("status %d, want %d", got, nfsstatus.ErrTooSmall)
	}
}

// Attributes that the server does not know are left out, however high their numbers.
func TestLongBitmaps(t *testing.T) {
	s := newServer(t)
	c := s.newClient("a")
	far := make([]uint32, 32)
	far[1000/32] = 1 << (1000 % 32)

	res := c.ok(putfh(c.data()), &nfsv4.NfsArgop4_OP_GETATTR{Opgetattr: nfsv4.Getattr4args{AttrRequest: far}},
		&nfsv4.NfsArgop4_OP_READDIR{Opreaddir: nfsv4.Readdir4args{Maxcount: 4096, AttrRequest: far}})
	if got := attrsOf(res[1]); len(got.Attrmask)+len(got.AttrVals) != 0 {
		t.Errorf("got the attributes %v, want none", got)
	}

	c.want(nfsstatus.ErrAttrNotSupp, putfh(c.data()), &nfsv4.NfsArgop4_OP_VERIFY{
		Opverify: nfsv4.Verify4args{ObjAttributes: nfsv4.Fattr4{Attrmask: far}},
	})
	c.want(nfsstatus.ErrAttrNotSupp, putfh(c.data()), setattr(nfsv4.Stateid4{}, nfsv4.Fattr4{Attrmask: far}))
}
