package gss

import (
	"encoding/binary"
	"fmt"
	"math"

	"holdfast/internal/base/buffers"
	"holdfast/internal/wire/krb5"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// seqBytes is the size of the sequence number that precedes protected arguments and results.
const seqBytes = 4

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

// unwrap verifies or decrypts the body of a call, which begins at record[start], and sets
// r.Call.Args and r.End to the plain arguments (RFC 2203 section 5.3.2). It decrypts in place.
func (r *Request) unwrap(record []byte, start int) error {
	if r.service == serviceNone {
		r.Call.Args = record[start:]
		r.End = len(record)
		return nil
	}

	d := xdr.NewDecoder(record[start:])
	body := d.Opaque(math.MaxUint32)
	const lengthBytes = 4
	bodyStart := start + lengthBytes

	var plainStart, plainBytes int
	var err error
	if r.service == serviceIntegrity {
		checksum := d.Opaque(maxAuthBytes)
		plainStart = bodyStart
		plainBytes = len(body)
		err = r.context.VerifyMIC(checksum, body)
	} else {
		plainStart = bodyStart + krb5.SealOffset
		plainBytes, err = r.context.Unseal(body)
	}
	if err != nil {
		return ErrBadChecksum
	}

	// The body repeats the header's sequence number, so that it cannot be moved to another call.
	repeatsSeq := plainBytes >= seqBytes && binary.BigEndian.Uint32(record[plainStart:]) == r.seq
	if !repeatsSeq {
		return fmt.Errorf("%w: its arguments are those of another call", ErrReplay)
	}

	r.End = plainStart + plainBytes
	r.Call.Args = record[plainStart+seqBytes : r.End]
	return nil
}

// appendHeader appends the header of an accepted reply (RFC 2203 section 5.3.3.2).
func (r *Request) appendHeader(b []byte, stat rpc.AcceptStat) []byte {
	// The verifier is the checksum of the sequence number. One allocation holds both.
	verifier := make([]byte, r.context.MICBytes(), r.context.MICBytes()+seqBytes)
	seq := binary.BigEndian.AppendUint32(verifier[len(verifier):], r.seq)
	r.context.PutMIC(verifier, seq)

	e := xdr.NewEncoder(b)
	rpc.AppendVerified(e, r.Call.XID, rpc.AuthGSS, verifier, stat)
	return e.Bytes()
}

// Protect turns a plain reply record, which has an AUTH_NONE verifier, into one that is signed or
// encrypted like the call. The result is from buffers.Get, and does not alias reply.
func (r *Request) Protect(reply []byte) []byte {
	// The overhead is enough for the verifier, and for a checksum or what sealing adds.
	const overhead = 128
	out := buffers.Get(len(reply) + overhead)[:0]

	d := xdr.NewDecoder(reply)
	d.Uint64() // the XID and the message type
	if denied := d.Bool(); denied {
		// A denial has neither a verifier nor results.
		return append(out, reply...)
	}
	d.Uint64() // the verifier
	stat := rpc.AcceptStat(d.Uint32())
	results := d.Rest()

	// fill writes the sequence number and the results to b.
	fill := func(b []byte) {
		binary.BigEndian.PutUint32(b, r.seq)
		copy(b[seqBytes:], results)
	}
	plainBytes := seqBytes + len(results)

	e := xdr.NewEncoder(r.appendHeader(out, stat))
	switch {
	case stat != rpc.Success || r.service == serviceNone:
		e.Raw(results)
	case r.service == serviceIntegrity:
		body := extendOpaque(e, plainBytes)
		fill(body)
		checksum := extendOpaque(e, r.context.MICBytes())
		r.context.PutMIC(checksum, body)
	default: // servicePrivacy
		token := extendOpaque(e, r.context.SealedBytes(plainBytes))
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
