package gateway

import (
	"cmp"
	"errors"
	"time"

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
	// OverwriteEnd takes the place of Room.Brim for clients, unless it is 0. It is lower, so that a
	// volume which is beyond its size leaves room to its neighbors.
	OverwriteEnd uint64
}

// roomForClients returns the Room for the entry of a client's call.
func (b *Budget) roomForClients() txn.Room {
	room := b.Room
	room.Brim = cmp.Or(b.OverwriteEnd, room.Brim)
	return room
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
// cannot succeed, or else into the entry. On a full disk data is overwritten in place, because a
// pack frees the old space only later. packed and omitted are the parts of the call's arguments for
// the first two cases, and at most one of them is set. The error is ErrLacksSpace if the WRITE is
// not to be proposed at all.
func (g *Gateway) placeWriteData(req *Request, budget *Budget) (packed, omitted volume.Span, err error) {
	minPackBytes := cmp.Or(g.cfg.MinPackBytes, DefaultMinPackBytes)
	// Most calls are short, and are spared the decoding.
	mayPack := !budget.Full && len(req.Call.Args) >= int(minPackBytes)
	mayFail := budget.Full || g.nearsOverwriteEnd(req, budget)
	if !mayPack && !mayFail {
		return volume.Span{}, volume.Span{}, nil
	}

	// The call is of NFSv4 or of NFSv3, so at most one of these is set.
	bulk := cmp.Or(req.compound.Bulk, nfs3.Bulk(&req.Call))
	outlook := volume.WriteProceeds
	if mayFail && req.isWrite() {
		outlook = g.foreseeWrite(req, budget)
	}

	switch {
	case outlook == volume.WriteWaits && !req.mustLog:
		return volume.Span{}, volume.Span{}, g.delayWrite(req)
	case outlook == volume.WriteWaits, outlook == volume.WriteGrows && budget.Full:
		omitted = bulk
	case mayPack && bulk.Len >= minPackBytes:
		packed = bulk
	}
	return packed, omitted, nil
}

// OverwriteMargin is the most bytes that an overwrite takes beyond its data. It replaces whole
// blocks, and can make a snapshot copy the file's attributes.
const OverwriteMargin = 2 << 20

// nearsOverwriteEnd reports whether a request could take the volume beyond Budget.OverwriteEnd.
func (g *Gateway) nearsOverwriteEnd(req *Request, budget *Budget) bool {
	if budget.OverwriteEnd == 0 {
		return false
	}
	used, _ := g.cfg.Volume.Usage()
	return !txn.Within(budget.OverwriteEnd, used, uint64(len(req.Call.Args))+OverwriteMargin)
}

// isWrite reports whether the request's main operation is a WRITE.
func (r *Request) isWrite() bool { return r.compound.IsWrite() || nfs3.IsWrite(&r.Call) }

// foreseeWrite returns what would become of a WRITE if it were applied now.
func (g *Gateway) foreseeWrite(req *Request, budget *Budget) volume.WriteOutlook {
	previewer, ok := req.program.(volume.Previewer)
	if !ok {
		return volume.WriteProceeds
	}

	return g.cfg.Volume.ForeseeWrite(previewer, &req.Request, budget.roomForClients())
}

// ErrLacksSpace is returned by Propose for an overwrite that must wait for space. The caller passes
// the request to Read instead, whose reply asks the client to send it again.
//
// The wait is the client's, because requests that wait in the server take the memory and the slots
// that the client needs to remove files. And the reply bypasses the log, because the client may ask
// again for hours while the log has no room to spare.
var ErrLacksSpace = errors.New("gateway: the write must wait for space")

// delayWrite prepares a request for Read, and returns ErrLacksSpace.
func (g *Gateway) delayWrite(req *Request) error {
	req.Bypass = true
	req.LacksSpace = true
	g.NoteDelayedWrite()
	return ErrLacksSpace
}

// NoteDelayedWrite records that an overwrite has had to wait for space. The gateway foresees that
// only for WRITEs. Copies and holes are delayed when they are applied.
func (g *Gateway) NoteDelayedWrite() { g.writeDelayedNS.Store(g.cfg.Clock.MonotonicNS()) }

// retryTime exceeds the longest pause of a Linux client before it repeats a delayed request.
const retryTime = 20 * time.Second

// DelaysWrites reports whether a client's overwrite has recently had to wait for space.
func (g *Gateway) DelaysWrites() bool {
	delayed := g.writeDelayedNS.Load()
	return delayed != 0 && g.cfg.Clock.MonotonicNS()-delayed < int64(retryTime)
}
