package gateway

import (
	"cmp"

	"holdfast/internal/base/invariants"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
	"holdfast/internal/volume/txn"
)

// Budget is what the replicas' disks have room for. The zero value admits everything.
//
// It is the leader's half of the space rule (see txn.Space). Room travels in the entry and bounds
// the state. The log cannot be bounded that way, because an entry has taken its space by the time
// that it could be refused. So a client's entry is proposed only if it starts before LogEnd, with
// all entries in flight counted before it. reserve adds first and compares afterward, so that
// concurrent requests cannot each take the same space. A request that does not fit waits (AwaitLog)
// and does not fail, because the next checkpoint moves LogEnd. Small entries are the exception; see
// smallBytes.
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

// reserve takes the log space for an entry of size bytes, or returns AwaitLog if there is none. The
// reservation ends when the entry's waiter is removed. By then, an applied entry is counted in
// volume.Footprint.Logged.
func (g *Gateway) reserve(budget *Budget, size int) error {
	// Adding before comparing keeps concurrent requests from each taking the same space.
	admitted := g.reservedBytes.Add(int64(size))
	ahead := uint64(admitted - int64(size))
	if g.logHasRoom(budget, size, ahead) {
		return nil
	}

	g.unreserve(size)
	// Waiting for space is pointless on a node that could not propose the entry anyway.
	if g.servingLeadership() == nil {
		return ErrNotServing
	}
	return AwaitLog
}

// unreserve gives back the log space that reserve has taken.
func (g *Gateway) unreserve(size int) {
	left := g.reservedBytes.Add(-int64(size))
	if invariants.Enabled && left < 0 {
		invariants.Failf("gateway: %d bytes of log space were given back that were not reserved", -left)
	}
}

// logHasRoom reports whether the budget admits an entry of size bytes. ahead is the number of bytes
// that are reserved for earlier entries.
func (g *Gateway) logHasRoom(budget *Budget, size int, ahead uint64) bool {
	if budget.LogEnd == 0 {
		return true // The budget sets no limit.
	}

	end := budget.LogEnd
	if size <= smallBytes {
		if budget.Exhausted {
			return true
		}
		end += smallAllowance
	}
	return g.cfg.Volume.Footprint().Logged+ahead < end
}

// placeWriteData decides where the data of a WRITE goes: into a pack, nowhere because the WRITE
// will be refused, or else into the entry. On a full disk data is overwritten in place, because a
// pack frees the old space only later. packed and omitted are the parts of the call's arguments for
// the first two cases, and at most one of them is set.
func (g *Gateway) placeWriteData(req *Request, room txn.Room) (packed, omitted volume.Span) {
	minPackBytes := cmp.Or(g.cfg.MinPackBytes, DefaultMinPackBytes)
	// Most calls are short, and are spared the decoding.
	mayPack := !room.Full && len(req.Call.Args) >= int(minPackBytes)
	mayOmit := room.Full
	if !mayPack && !mayOmit {
		return volume.Span{}, volume.Span{}
	}

	// The call is of NFSv4 or of NFSv3, so at most one of these is set.
	bulk := cmp.Or(req.compound.Bulk, nfs3.Bulk(&req.Call))
	switch {
	case mayPack && bulk.Len >= minPackBytes:
		packed = bulk
	case mayOmit && bulk.Len > 0 && g.refusesWrite(req, room):
		omitted = bulk
	}
	return packed, omitted
}

// refusesWrite reports whether a WRITE to full disks will be refused. Until they are exhausted,
// they still accept a WRITE that only overwrites data in place.
func (g *Gateway) refusesWrite(req *Request, room txn.Room) bool {
	if room.Exhausted {
		return true
	}
	previewer, ok := req.program.(volume.Previewer)
	return ok && g.cfg.Volume.WriteGrows(previewer, &req.Request)
}
