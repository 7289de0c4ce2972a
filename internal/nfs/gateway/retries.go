package gateway

import (
	"net/netip"
	"slices"
	"sync"

	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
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
	xid uint32
	at  int64
}

// Rejected records that a call with an XID was turned away, and that the client will try again.
func (g *Gateway) Rejected(client netip.AddrPort, xid uint32) {
	l, addr := g.current.Load(), client.Addr()
	if l == nil || !g.nfs3.HasReply(g.cfg.Volume, addr, xid) {
		return
	}
	r, now := &l.rejections, g.cfg.Clock.MonotonicNS()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byClient == nil {
		r.byClient = map[netip.Addr][]rejection{}
	}
	r.takeLocked(addr, xid)
	list := r.byClient[addr]
	r.byClient[addr] = append(list[max(0, len(list)+1-maxRejected):], rejection{xid, now})
}

// takeLocked removes a rejection, and reports whether there was one.
func (r *rejections) takeLocked(client netip.Addr, xid uint32) bool {
	i := slices.IndexFunc(r.byClient[client], func(e rejection) bool { return e.xid == xid })
	if i >= 0 {
		r.byClient[client] = slices.Delete(r.byClient[client], i, i+1)
	}
	return i >= 0
}

func (r *rejections) expire(now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, list := range r.byClient {
		r.byClient[client] = slices.DeleteFunc(list, func(e rejection) bool { return now-e.at > rejectionTTL })
		if len(r.byClient[client]) == 0 {
			delete(r.byClient, client)
		}
	}
}

// findRetry sets req.FormerXID if the request is the retry of a rejected call. Each rejected call
// has one retry, which may also have its XID.
func (r *rejections) findRetry(replies *nfs3.Program, v *volume.Volume, req *volume.Request) {
	client := req.Client.Addr()
	var xids []uint32
	r.mu.Lock()
	if !r.takeLocked(client, req.Call.XID) {
		for _, e := range r.byClient[client] {
			xids = append(xids, e.xid)
		}
	}
	r.mu.Unlock() // the volume's lock may be held for long
	xids = replies.Executed(v, req, xids)
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, xid := range xids {
		if r.takeLocked(client, xid) {
			req.FormerXID = &xid
			return
		}
	}
}
