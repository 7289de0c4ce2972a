package gss

import (
	"encoding/binary"
	"fmt"

	"holdfast/internal/base/buffers"
	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Request is a verified call.
type Request struct {
	// Call has plain arguments, which alias the record, and a pseudo flavor and a principal. Its
	// IDs are rpc.NoID.
	Call rpc.Call
	// End is the offset in the record at which the arguments end.
	End int
	// Realm is the realm of the server.
	Realm string

	context      *krb5.Context
	seq, service uint32
}

// unwrap finds the arguments in the body of a call, which starts at an offset of the record (RFC
// 2203 section 5.3.2).
func (r *Request) unwrap(record []byte, start int) error {
	if r.service == serviceNone {
		r.Call.Args = record[start:]
		r.End = len(record)
		return nil
	}
	var n int
	var err error
	d := xdr.NewDecoder(record[start:])
	body := d.Opaque(^uint32(0))
	start += 4
	if r.service == serviceIntegrity {
		n, err = len(body), r.context.VerifyMIC(d.Opaque(maxAuthBytes), body)
	} else {
		n, err = r.context.Unseal(body)
		start += krb5.SealOffset
	}
	switch {
	case err != nil:
		return ErrBadChecksum
	case n < 4 || binary.BigEndian.Uint32(record[start:]) != r.seq:
		return fmt.Errorf("%w: its arguments are those of another call", ErrReplay)
	}
	r.Call.Args = record[start+4 : start+n]
	r.End = start + n
	return nil
}

// appendHeader appends the header of an accepted reply (RFC 2203 section 5.3.3.2).
func (r *Request) appendHeader(b []byte, stat rpc.AcceptStat) []byte {
	verifier := make([]byte, r.context.MICBytes(), r.context.MICBytes()+4)
	r.context.PutMIC(verifier, binary.BigEndian.AppendUint32(verifier[len(verifier):], r.seq))
	e := xdr.NewEncoder(b)
	rpc.AppendVerified(e, r.Call.XID, rpc.AuthGSS, verifier, stat)
	return e.Bytes()
}

// Protect returns the record to send for a reply record with an AUTH_NONE verifier. The result is
// from buffers.Get, and does not alias reply.
func (r *Request) Protect(reply []byte) []byte {
	// That is enough for the verifier, and for a checksum or the overhead of a sealed token.
	const overhead = 128
	out := buffers.Get(len(reply) + overhead)[:0]
	d := xdr.NewDecoder(reply)
	d.Uint64() // the XID and the message type
	if denied := d.Bool(); denied {
		return append(out, reply...)
	}
	d.Uint64() // the verifier
	stat, results := rpc.AcceptStat(d.Uint32()), d.Rest()
	e := xdr.NewEncoder(r.appendHeader(out, stat))
	// fill writes the sequence number and the results to b.
	fill := func(b []byte) {
		binary.BigEndian.PutUint32(b, r.seq)
		copy(b[4:], results)
	}
	switch n := 4 + len(results); {
	case stat != rpc.Success || r.service == serviceNone:
		e.Raw(results)
	case r.service == serviceIntegrity:
		body := extendOpaque(e, n)
		fill(body)
		r.context.PutMIC(extendOpaque(e, r.context.MICBytes()), body)
	default:
		token := extendOpaque(e, r.context.SealedBytes(n))
		fill(token[krb5.SealOffset:])
		r.context.Seal(token)
	}
	return e.Bytes()
}

// extendOpaque appends an opaque of n bytes, and returns them for the caller to fill.
func extendOpaque(e *xdr.Encoder, n int) []byte {
	e.Uint32(uint32(n))
	b := e.Extend(n + xdr.Pad(n))
	clear(b[n:])
	return b[:n]
}
