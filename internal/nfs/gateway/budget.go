package gateway

import (
	"cmp"

	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
	"holdfast/internal/volume/txn"
)

// Budget is what the replicas' disks have room for. The zero value admits everything.
type Budget struct {
	txn.Room
	// LogEnd is the position (volume.Footprint.Logged) up to which entries may be proposed.
	LogEnd uint64
}

// Entries of up to smallBytes, such as removals, opens and locks, may go smallAllowance beyond the
// end, so that they do not wait for writers. On exhausted disks they never wait, because the next
// checkpoint may depend on what they free.
const (
	smallBytes     = 1 << 10
	smallAllowance = 4 << 20
)

// reserve takes the log space for an entry. It is given back with the entry's waiter, by when it is
// part of the volume's position.
func (g *Gateway) reserve(b *Budget, bytes int) error {
	ahead := uint64(g.admitted.Add(int64(bytes)) - int64(bytes))
	end := b.LogEnd
	if bytes <= smallBytes {
		end += smallAllowance
	}
	if b.LogEnd == 0 || (b.Exhausted && bytes <= smallBytes) || g.cfg.Volume.Footprint().Logged+ahead < end {
		return nil
	}
	g.admitted.Add(-int64(bytes))
	if g.serving() == nil {
		return ErrNotServing
	}
	return AwaitLog
}

// divide decides where the data of a WRITE goes: into a pack, nowhere because the WRITE will be
// refused, or else into the entry. On a full disk data is overwritten in place, because a pack
// frees the old space only later.
func (g *Gateway) divide(req *Request, room txn.Room) (packed, omitted volume.Span) {
	least := cmp.Or(g.cfg.MinPackBytes, DefaultMinPackBytes)
	if !room.Full && len(req.Call.Args) < int(least) {
		return packed, omitted
	}
	bulk := cmp.Or(req.compound.Bulk, nfs3.Bulk(&req.Call))
	switch p, previews := req.program.(volume.Previewer); {
	case !room.Full && bulk.Len >= least:
		packed = bulk
	case room.Full && bulk.Len > 0 && (room.Exhausted || (previews && g.cfg.Volume.WriteGrows(p, &req.Request))):
		omitted = bulk
	}
	return packed, omitted
}
