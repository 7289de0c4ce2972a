package gateway

import (
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
)

// NFSv3 and NFSv4.0 recognize a retransmission by its XID. A new leader may have to turn a
// retransmission away before it can look for its reply: it does not know the Kerberos context, or
// has yet to resolve a name. Linux then sends the call again with a new XID. The leader therefore
// remembers the XIDs that it has rejected. A call that equals the recorded call of such an XID is
// its retry.
//
// A rejected call is not authenticated. An attacker who replays one can therefore make the leader
// take the next identical call of the same user for a retry. That needs access to the client's
// traffic, which also suffices to forge rejections and so have calls executed twice.
const (
	// rejectionTTL is the time in nanoseconds for which a client may take to try again. That is how
	// long replies are kept.
	rejectionTTL int64 = 120e9
	// maxRejected covers the calls that a client can have in flight.
	maxRejected = 4096
)

// rejections holds, for each client and oldest first, the rejected calls that have been executed.
type rejections struct {
	mu       sync.Mutex
	byClient map[netip.Addr][]rejection
}

type rejection struct {
	xid  uint32
	atNS int64 // monotonic nanoseconds
}

// tracksRejections reports whether a retry of the request is recognized through rejections. A
// session recognizes retries by their slots, and the replies to calls over UDP are not recorded
// under their clients' addresses.
func (r *Request) tracksRejections() bool {
	return r.Transport != exportfs.TransportUDP && !r.compound.InSession()
}

// NoteRejection records that a call with an XID was turned away, and that the client will try
// again. That matters only if an earlier transmission was executed, and so has a recorded reply.
func (g *Gateway) NoteRejection(client netip.AddrPort, xid uint32) {
	current := g.current.Load()
	addr := client.Addr()
	if current == nil || !g.nfs3.HasReply(g.cfg.Volume, addr, xid) {
		return
	}
	current.rejections.add(addr, xid, g.cfg.Clock.MonotonicNS())
}

// add records a rejection as the client's newest, and drops its oldest beyond maxRejected.
func (r *rejections) add(client netip.Addr, xid uint32, now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.byClient == nil {
		r.byClient = map[netip.Addr][]rejection{}
	}
	r.takeLocked(client, xid) // The same call may have been rejected before.

	list := r.byClient[client]
	excess := max(0, len(list)+1-maxRejected)
	r.byClient[client] = append(list[excess:], rejection{xid: xid, atNS: now})
}

// takeLocked removes a rejection, and reports whether there was one.
func (r *rejections) takeLocked(client netip.Addr, xid uint32) bool {
	i := slices.IndexFunc(r.byClient[client], func(rejected rejection) bool { return rejected.xid == xid })
	if i < 0 {
		return false
	}
	r.byClient[client] = slices.Delete(r.byClient[client], i, i+1)
	return true
}

// expire drops the rejections that are older than rejectionTTL.
func (r *rejections) expire(now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	expired := func(rejected rejection) bool { return now-rejected.atNS > rejectionTTL }
	for client, list := range r.byClient {
		r.byClient[client] = slices.DeleteFunc(list, expired)
		if len(r.byClient[client]) == 0 {
			delete(r.byClient, client)
		}
	}
}

// findRetry sets req.FormerXID if the request is the retry of a rejected call. A rejection is used
// up by its first retry. A retry that has kept its XID finds its reply without FormerXID.
func (r *rejections) findRetry(replies *nfs3.Program, vol *volume.Volume, req *volume.Request) {
	client := req.Client.Addr()

	var candidates []uint32
	r.mu.Lock()
	sameXID := r.takeLocked(client, req.Call.XID)
	if !sameXID {
		for _, rejected := range r.byClient[client] {
			candidates = append(candidates, rejected.xid)
		}
	}
	r.mu.Unlock()

	// This runs without mu, because it waits for the volume's lock, which may be held for long.
	executed := replies.ExecutedXIDs(vol, req, candidates)

	// A concurrent request may have used up a rejection in the meantime.
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, xid := range executed {
		if r.takeLocked(client, xid) {
			req.FormerXID = &xid
			return
		}
	}
}
