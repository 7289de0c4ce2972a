package nfs4

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/buildbarn/go-xdr/pkg/protocols/nfsv4"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// xattrCall is an operation of RFC 8276, which go-xdr does not know.
type xattrCall struct {
	op     uint32
	option uint32
	name   string
	value  string
	cookie uint64
	count  uint32
}

// compound returns the arguments of SEQUENCE, PUTFH and the operation, with the client's current
// sequence number.
func (x xattrCall) compound(c *client, fh []byte) []byte {
	c.seq-- // sequence advances it again
	args := encodeCompound(c.t, c.minor, []nfsv4.NfsArgop4{c.sequence(), putfh(fh)})
	const countAt = 4 + 4 + 4 // after the tag and the minor version
	binary.BigEndian.PutUint32(args[countAt:], 3)

	var e xdr.Encoder
	e.Uint32(x.op)
	switch x.op {
	case opnumSetXattr:
		e.Uint32(x.option)
		e.String(x.name)
		e.String(x.value)
	case opnumListXattrs:
		e.Uint64(x.cookie)
		e.Uint32(x.count)
	default:
		e.String(x.name)
	}
	return append(args, e.Bytes()...)
}

// do executes the operation and returns its result.
func (x xattrCall) do(caller *client, fh []byte) (nfsstatus.Status, *xdr.Decoder) {
	caller.t.Helper()
	caller.seq++
	d := xdr.NewDecoder(caller.raw(x.compound(caller, fh)))

	d.Uint32()  // the compound's status
	d.Opaque(8) // the tag
	if results := d.Uint32(); results != 3 {
		caller.t.Fatalf("got %d results, want 3", results)
	}

	const sequenceResultBytes = 8 + 16 + 5*4
	const putfhResultBytes = 8
	d.Fixed(sequenceResultBytes + putfhResultBytes)
	if op := d.Uint32(); op != x.op && op != opnumIllegal {
		caller.t.Fatalf("got the result of operation %d, want %d or ILLEGAL", op, x.op)
	}
	return nfsstatus.Status(d.Uint32()), d
}

// hasXattrs reports whether a compound has operations of RFC 8276.
func hasXattrs(compound []byte) bool {
	d := xdr.NewDecoder(compound)
	header, ok := decodeHeader(d)
	if !ok {
		return false
	}

	var args opArgs
	for i := uint32(0); i < header.opCount && d.Err() == nil; i++ {
		op := d.Uint32()
		opOf(op, header.minor).decode(&args, d)
		if op >= opnumGetXattr && op <= lastOpnum {
			return true
		}
	}
	return false
}

func TestXattrs(t *testing.T) {
	client := newServer(t).newClient("a")
	fh := client.create("f", "")
	change := func() uint64 { return uintAttr(t, attrsOf(client.ok(putfh(fh), getattr(attrChange))[1])) }
	before := change()

	for _, step := range []struct {
		xattrCall
		want nfsstatus.Status
	}{
		{xattrCall{op: opnumGetXattr, name: "a"}, nfsstatus.ErrNoXattr},
		{xattrCall{op: opnumSetXattr, name: "a", option: 2}, nfsstatus.ErrNoXattr},
		{xattrCall{op: opnumSetXattr, name: "a", option: 1, value: "one"}, nfsstatus.OK},
		{xattrCall{op: opnumSetXattr, name: "a", option: 1}, nfsstatus.ErrExist},
		{xattrCall{op: opnumSetXattr, name: "a", option: 2, value: "two"}, nfsstatus.OK},
		{xattrCall{op: opnumSetXattr, name: "b", option: 3}, nfsstatus.ErrBadXDR},
		{xattrCall{op: opnumSetXattr, name: "long", value: strings.Repeat("v", 65537)}, nfsstatus.ErrXattrTooBig},
		{xattrCall{op: opnumSetXattr, name: "empty"}, nfsstatus.OK},
		{xattrCall{op: opnumRemoveXattr, name: "b"}, nfsstatus.ErrNoXattr},
	} {
		st, d := step.do(client, fh)
		if st != step.want {
			t.Errorf("%+v: %v, want %v", step.xattrCall, st, step.want)
		}

		if st == nfsstatus.OK {
			atomic := d.Bool()
			from := d.Uint64()
			to := d.Uint64()
			if !atomic || from != before || to != change() || to <= from {
				t.Errorf("%+v: got a change from %d to %d (atomic: %v), want an atomic increase from %d to %d",
					step.xattrCall, from, to, atomic, before, change())
			}
			before = change()
		}
	}

	status, result := xattrCall{op: opnumGetXattr, name: "a"}.do(client, fh)
	if value := result.Opaque(100); status != nfsstatus.OK || string(value) != "two" {
		t.Errorf(`GETXATTR: got %v and %q, want NFS4_OK and "two"`, status, value)
	}
	if st, _ := (xattrCall{op: opnumListXattrs, count: 7}).do(client, fh); st != nfsstatus.ErrTooSmall {
		t.Errorf("LISTXATTRS without room for a name: got %v, want NFS4ERR_TOOSMALL", st)
	}

	var names []string
	for cookie, eof := uint64(0), false; !eof; {
		st, d := xattrCall{op: opnumListXattrs, cookie: cookie, count: 12}.do(client, fh)
		cookie = d.Uint64()
		for range d.Count(100, 4) {
			names = append(names, d.String(100))
		}
		eof = d.Bool()
		if st != nfsstatus.OK || d.Err() != nil || len(names) > 2 {
			t.Fatalf("LISTXATTRS: got %v, error %v, names %q; want NFS4_OK and at most 2 names", st, d.Err(), names)
		}

		// Removing a listed name must not shift the others.
		if st, _ := (xattrCall{op: opnumRemoveXattr, name: names[len(names)-1]}).do(client, fh); st != nfsstatus.OK {
			t.Errorf("REMOVEXATTR: got %v, want NFS4_OK", st)
		}
	}
	slices.Sort(names)
	if !slices.Equal(names, []string{"a", "empty"}) {
		t.Errorf(`LISTXATTRS: got %q, want "a" and "empty"`, names)
	}

	client.rules[0].ReadOnly = true
	if st, _ := (xattrCall{op: opnumSetXattr, name: "a"}).do(client, fh); st != nfsstatus.ErrROFS {
		t.Errorf("SETXATTR in a read-only export: got %v, want NFS4ERR_ROFS", st)
	}
}
