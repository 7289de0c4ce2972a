package nfs4

import (
	"encoding/binary"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/wire/nfsstatus"
)

// Clients may use owner names in all operations that set a file's owner.
func TestNumberOwners(t *testing.T) {
	s := newServer(t)
	client := s.newClient("a")
	ids := map[string]uint32{"alice@example.org": 1000, "bob@x": 4000000000, "-@x.org": 0, "8@example.org": 50}
	s.numbers = func(name string, group bool) (uint32, bool) {
		id, known := ids[name]
		if group {
			id += 5
		}
		return id, known
	}

	owned := func(user, group string) nfsv4.Fattr4 {
		f := nfsv4.Fattr4{
			Attrmask: []uint32{1 << attrSize, 1<<(attrMode-32) | 1<<(attrOwner-32) | 1<<(attrOwnerGroup-32)},
			AttrVals: binary.BigEndian.AppendUint32(make([]byte, 8), 0o640),
		}
		for _, name := range []string{user, group} {
			f.AttrVals = binary.BigEndian.AppendUint32(f.AttrVals, uint32(len(name)))
			f.AttrVals = append(f.AttrVals, name...)
			f.AttrVals = append(f.AttrVals, make([]byte, -len(name)&3)...) // XDR padding
		}
		return f
	}

	check := func(want string, fh []byte) {
		t.Helper()
		vals := attrsOf(client.ok(putfh(fh), getattr(attrOwner, attrOwnerGroup))[1]).AttrVals
		got := ""
		for len(vals) > 0 {
			n := int(binary.BigEndian.Uint32(vals))
			got += string(vals[4:4+n]) + " "
			vals = vals[4+(n+3)&^3:]
		}
		if got != want {
			t.Errorf("owned by %q, want %q", got, want)
		}
	}

	fh := client.create("f", "")
	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, owned("alice@example.org", "alice@example.org")))
	check("1000 1005 ", fh)
	client.ok(putfh(fh), setattr(nfsv4.Stateid4{}, owned("-@x.org", "7")))
	check("0 7 ", fh)

	for _, bad := range []string{"9@example.org", "carol@example.org", "alice", "@example.org"} {
		client.want(nfsstatus.ErrBadOwner, putfh(fh), setattr(nfsv4.Stateid4{}, owned(bad, "1")))
	}
	check("0 7 ", fh)

	client.ok(putfh(client.data()), open("o", "g", 3, 0, unchecked(owned("bob@x", "8@example.org"))))
	check("4000000000 55 ", fhOf(client.ok(putfh(client.data()), lookup("g"), &nfsv4.NfsArgop4_OP_GETFH{})[2]))
}
