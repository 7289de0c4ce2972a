package nfsclient

import (
	"testing"

	"holdfast/internal/wire/xdr"
)

// FuzzResults feeds arbitrary bytes to the reply decoders. The client must survive any reply.
func FuzzResults(f *testing.F) {
	e := xdr.NewEncoder(nil)
	e.Uint32(0)
	e.Uint32(0)
	e.Uint32(2)
	e.Uint32(opPutFH)
	e.Uint32(0)
	e.Uint32(opGetAttr)
	e.Uint32(0)
	mode, size := uint32(0o644), uint64(5)
	encodeSetAttr(e, &SetAttr{Mode: &mode, Size: &size})
	f.Add(e.Bytes())
	e = xdr.NewEncoder(nil)
	encodeSetAttr(e, &SetAttr{Mode: &mode})
	f.Add(e.Bytes())
	f.Fuzz(func(t *testing.T, b []byte) {
		var a Attr
		r := parseCompound(b)
		r.expect(opPutFH)
		r.getAttr(&a)
		decodeAttr(xdr.NewDecoder(b), &a, nil)
		_, _ = decodeEntries(xdr.NewDecoder(b))
		decodeFattr3(xdr.NewDecoder(b), &a)
		skipWCC(xdr.NewDecoder(b))
		decodeMounts(xdr.NewDecoder(b))
		decodeACEs(xdr.NewDecoder(b))
		decodePOSIXACL(xdr.NewDecoder(b))
		file := V4File{}
		file.parseOpen(parseCompound(b))
		s := session{slots: make([]slot, 1), transport: &transport{}}
		_, _ = s.parseSequence(&s.slots[0], parseCompound(b), true)
	})
}
