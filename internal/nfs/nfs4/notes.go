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
	// Settled lists the files of which the table has all opens; see locks.Opens.Settled. It is the
	// only note that calls of other programs have.
	Settled []schema.Ino
	// SeqFlags are the sr_status_flags of SEQUENCE (RFC 8881 section 18.46.3) that only the leader
	// knows.
	SeqFlags uint32
	// Delegate means that the leader recommends delegating the file that the call opens.
	Delegate bool
	// Offer means that the OPEN may get an offered delegation, or cause offers. It is not logged.
	Offer bool
	// OnlyOld restricts Delegate and Offer to old files and Linux clients.
	OnlyOld bool
	// unreachable means that the client gets no old files yet, because a new leader could not
	// recall them in time. It is not logged.
	unreachable bool
	// couldDelegateOld means that only a setting keeps the OPEN from Offer with OnlyOld. It is not
	// logged.
	couldDelegateOld bool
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

// The encodings of Notes.Delegate and Notes.OnlyOld. The last one needs
// clusterversion.OldFileDelegations.
const (
	recommendNone   = 0
	recommendAlways = 1
	recommendIfOld  = 2
)

func (n *Notes) recommendation() uint32 {
	switch {
	case !n.Delegate:
		return recommendNone
	case n.OnlyOld:
		return recommendIfOld
	}
	return recommendAlways
}

// empty reports whether there is nothing to log.
func (n *Notes) empty() bool {
	items := len(n.Settled) + len(n.Owners.translations) + len(n.source.data)
	noCloses := len(n.closes.counters) == 0 && len(n.closes.replies) == 0 && n.closes.doubtBelow == 0
	noFlags := n.SeqFlags == 0 && !n.Delegate && !n.Unlogged
	return items == 0 && noCloses && noFlags
}

// Encode returns volume.Entry.Notes, which is nil for most calls.
func (n *Notes) Encode() []byte {
	if n.empty() {
		return nil
	}

	const emptyBytes = 36 // with the flags, and all lists empty
	buf := slices.Grow(n.buf[:0], emptyBytes+len(n.Settled)*hyperBytes+n.closes.itemBytes())

	var e xdr.Encoder
	e.Reset(locks.AppendSettled(buf, n.Settled))
	e.Uint32(n.SeqFlags)
	e.Uint32(n.recommendation())
	e.Bool(n.Unlogged)
	n.closes.encode(&e)
	e.Opaque(n.source.data)
	if len(n.source.data) > 0 {
		e.Uint64(uint64(n.source.ino))
	}

	// Sorting allocates even if there is nothing to sort.
	if len(n.Owners.translations) > 0 {
		for _, owner := range slices.SortedFunc(maps.Keys(n.Owners.translations), Owner.compare) {
			e.Bool(owner.Group)
			e.String(owner.Text)
			e.String(n.Owners.translations[owner])
		}
	}
	return e.Bytes()
}

// decode is the inverse of Encode, but leaves Settled to package locks.
func (n *Notes) decode(b []byte) (ok bool) {
	var d xdr.Decoder
	d.Reset(b)
	locks.CutSettled(&d)
	// The list of settled files may be all that there is.
	if d.Remaining() == 0 {
		return d.Err() == nil
	}

	// No field can be longer than the notes themselves.
	limit := uint32(len(b))
	n.SeqFlags = d.Uint32()
	recommendation := d.Uint32()
	n.Delegate = recommendation != recommendNone
	n.OnlyOld = recommendation == recommendIfOld
	n.Unlogged = d.Bool()
	n.closes = decodeCloses(&d)
	n.source.data = d.Opaque(limit)
	if len(n.source.data) > 0 {
		n.source.ino = schema.Ino(d.Uint64())
	}

	// The translations have no count, and fill the rest.
	for d.Err() == nil && d.Remaining() > 0 {
		owner := Owner{Group: d.Bool(), Text: d.String(limit)}
		translation := d.String(limit)
		n.Owners.add(owner, translation)
	}
	return d.Err() == nil && recommendation <= recommendIfOld
}
