package nfs4

import (
	"maps"
	"slices"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/xdr"
)

// Notes holds the inputs of a request that only the leader has. They reach the other replicas in
// volume.Entry.Notes.
type Notes struct {
	// Settled is for locks.AppendSettled. It is the only note that calls of other programs have.
	Settled []schema.Ino
	// SeqFlags are the sr_status_flags of SEQUENCE (RFC 8881 section 18.46.3) that only the leader
	// knows.
	SeqFlags uint32
	// Delegate means that the leader recommends delegating the file that the call opens.
	Delegate bool
	// Offer means that the OPEN may get an offered delegation, or cause offers. It is not logged.
	Offer bool
	// Unlogged means that the leader vouches for the call's stateids of unlogged opens, which the
	// replicated state does not have.
	Unlogged bool
	Owners   Owners
	closes   closeList
	source   sourceData
	buf      [64]byte // saves Encode an allocation
}

// sourceData is the start of a range that the leader has read for a COPY that cannot share blocks,
// because apply reads no file data.
type sourceData struct {
	ino  schema.Ino
	data []byte
}

// Encode returns volume.Entry.Notes, which is nil for most calls.
func (n *Notes) Encode() []byte {
	if len(n.Settled)+len(n.Owners.known)+len(n.closes.counters)+len(n.closes.replies)+len(n.source.data) == 0 &&
		n.closes.doubtBelow == 0 && n.SeqFlags == 0 && !n.Delegate && !n.Unlogged {
		return nil
	}
	var e xdr.Encoder
	e.Reset(locks.AppendSettled(n.buf[:0], n.Settled))
	e.Uint32(n.SeqFlags)
	e.Bool(n.Delegate)
	e.Bool(n.Unlogged)
	n.closes.encode(&e)
	e.Opaque(n.source.data)
	if len(n.source.data) > 0 {
		e.Uint64(uint64(n.source.ino))
	}
	if len(n.Owners.known) > 0 { // sorting nothing allocates
		for _, o := range slices.SortedFunc(maps.Keys(n.Owners.known), Owner.compare) {
			e.Bool(o.Group)
			e.String(o.Text)
			e.String(n.Owners.known[o])
		}
	}
	return e.Bytes()
}

// decode is the inverse of Encode, but leaves Settled to package locks.
func (n *Notes) decode(b []byte) (ok bool) {
	var d xdr.Decoder
	d.Reset(b)
	locks.CutSettled(&d)
	if d.Remaining() == 0 {
		return d.Err() == nil
	}
	limit := uint32(len(b))
	n.SeqFlags, n.Delegate, n.Unlogged = d.Uint32(), d.Bool(), d.Bool()
	n.closes = decodeCloses(&d)
	n.source.data = d.Opaque(limit)
	if len(n.source.data) > 0 {
		n.source.ino = schema.Ino(d.Uint64())
	}
	for d.Err() == nil && d.Remaining() > 0 {
		n.Owners.add(Owner{d.Bool(), d.String(limit)}, d.String(limit))
	}
	return d.Err() == nil
}
