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
	c.seq--
	args := encodeCompound(c.t, c.minor, []nfsv4.NfsArgop4{c.sequence(), putfh(fh)})
	binary.BigEndian.PutUint32(args[12:], 3)
	var e xdr.Encoder
	e.Uint32(x.op)
	switch x.op {
	case 73:
		e.Uint32(x.option)
		e.String(x.name)
		e.String(x.value)
	case 74:
		e.Uint64(x.cookie)
		e.Uint32(x.count)
	default:
		e.String(x.name)
	}
	return append(args, e.Bytes()...)
}

// do executes the operation and returns its result.
func (x xattrCall) do(c *client, fh []byte) (nfsstatus.Status, *xdr.Decoder) {
	c.t.Helper()
	c.seq++
	d := xdr.NewDecoder(c.raw(x.compound(c, fh)))
	d.Uint32()
	d.Opaque(8)
	if results := d.Uint32(); results != 3 {
		c.t.Fatalf("%d results", results)
	}
	d.Fixed(8 + 16 + 5*4 + 8)
	if op := d.Uint32(); op != x.op && op != opnumIllegal {
		c.t.Fatalf("result of operation %d", op)
	}
	return nfsstatus.Status(d.Uint32()), d
}

// hasXattrs reports whether a compound has operations of RFC 8276.
func hasXattrs(compound []byte) (has bool) {
	d := xdr.NewDecoder(compound)
	h, ok := decodeHeader(d)
	var a opArgs
	for i := uint32(0); ok && i < h.ops && d.Err() == nil && !has; i++ {
		op := d.Uint32()
		has = op >= opnumGetXattr && op <= lastOpnum
		opOf(op, h.minor).decode(&a, d)
	}
	return has
}

func TestXattrs(t *testing.T) {
	c := newServer(t).newClient("a")
	fh := c.create("f", "")
	change := func() uint64 { return uintAttr(t, attrsOf(c.ok(putfh(fh), getattr(attrChange))[1])) }
	before := change()
	for _, step := range []struct {
		xattrCall
		want nfsstatus.Status
	}{
		{xattrCall{op: 72, name: "a"}, nfsstatus.ErrNoXattr},
		{xattrCall{op: 73, name: "a", option: 2}, nfsstatus.ErrNoXattr},
		{xattrCall{op: 73, name: "a", option: 1, value: "one"}, nfsstatus.OK},
		{xattrCall{op: 73, name: "a", option: 1}, nfsstatus.ErrExist},
		{xattrCall{op: 73, name: "a", option: 2, value: "two"}, nfsstatus.OK},
		{xattrCall{op: 73, name: "b", option: 3}, nfsstatus.ErrBadXDR},
		{xattrCall{op: 73, name: "long", value: strings.Repeat("v", 65537)}, nfsstatus.ErrXattrTooBig},
		{xattrCall{op: 73, name: "empty"}, nfsstatus.OK},
		{xattrCall{op: 75, name: "b"}, nfsstatus.ErrNoXattr},
	} {
		st, d := step.do(c, fh)
		if st != step.want {
			t.Errorf("%+v: %v, want %v", step.xattrCall, st, step.want)
		}
		if st == nfsstatus.OK {
			if atomic, from, to := d.Bool(), d.Uint64(), d.Uint64(); !atomic || from != before || to != change() || to <= from {
				t.Errorf("%+v: changes from %d to %d, before it was %d", step.xattrCall, from, to, before)
			}
			before = change()
		}
	}
	if st, d := (xattrCall{op: 72, name: "a"}).do(c, fh); st != nfsstatus.OK || string(d.Opaque(100)) != "two" {
		t.Errorf("GETXATTR: %v", st)
	}
	if st, _ := (xattrCall{op: 74, count: 7}).do(c, fh); st != nfsstatus.ErrTooSmall {
		t.Errorf("a list without room for a name: %v", st)
	}
	var names []string
	for cookie, eof := uint64(0), false; !eof; {
		st, d := xattrCall{op: 74, cookie: cookie, count: 12}.do(c, fh)
		cookie = d.Uint64()
		for range d.Count(100, 4) {
			names = append(names, d.String(100))
		}
		eof = d.Bool()
		if st != nfsstatus.OK || d.Err() != nil || len(names) > 2 {
			t.Fatalf("LISTXATTRS: %v, %v, %q", st, d.Err(), names)
		}
		if st, _ := (xattrCall{op: 75, name: names[len(names)-1]}).do(c, fh); st != nfsstatus.OK { // it must not shift the others
			t.Errorf("REMOVEXATTR: %v", st)
		}
	}
	slices.Sort(names)
	if !slices.Equal(names, []string{"a", "empty"}) {
		t.Errorf("listed are %q", names)
	}
	c.rules[0].ReadOnly = true
	if st, _ := (xattrCall{op: 73, name: "a"}).do(c, fh); st != nfsstatus.ErrROFS {
		t.Errorf("SETXATTR where nothing may be written: %v", st)
	}
}
