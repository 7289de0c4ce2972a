package nfsclient

import (
	"testing"

	"holdfast/internal/wire/xdr"
)

// FuzzResults feeds arbitrary bytes to the reply decoders. The client must survive any reply.
func FuzzResults(f *testing.F) {
	// The first seed is a successful COMPOUND with the results of PUTFH and GETATTR.
	e := xdr.NewEncoder(nil)
	e.Uint32(0)
	e.Uint32(0)
	e.Uint32(2)
	e.Uint32(opPutFH)
	e.Uint32(0)
	e.Uint32(opGetAttr)
	e.Uint32(0)
	mode := uint32(0o644)
	size := uint64(5)
	encodeSetAttr(e, &SetAttr{Mode: &mode, Size: &size})
	f.Add(e.Bytes())

	e = xdr.NewEncoder(nil)
	encodeSetAttr(e, &SetAttr{Mode: &mode})
	f.Add(e.Bytes())

	f.Fuzz(func(_ *testing.T, reply []byte) {
		var a Attr
		r := parseCompound(reply)
		r.expect(opPutFH)
		r.getAttr(&a)

		decodeAttr(xdr.NewDecoder(reply), &a, nil)
		_, _ = decodeEntries(xdr.NewDecoder(reply))
		decodeFattr3(xdr.NewDecoder(reply), &a)
		skipWCC(xdr.NewDecoder(reply))
		decodeMounts(xdr.NewDecoder(reply))
		decodeACEs(xdr.NewDecoder(reply))
		decodePOSIXACL(xdr.NewDecoder(reply))

		file := V4File{}
		file.parseOpen(parseCompound(reply))
		s := session{slots: make([]slot, 1), transport: &transport{}}
		_, _ = s.parseSequence(&s.slots[0], parseCompound(reply), true /* repeatable */)
	})
}
