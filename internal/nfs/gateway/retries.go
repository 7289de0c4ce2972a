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
	// rejectionTTL is the time in nanoseconds for which a client may take to try again.
	rejectionTTL int64 = 60e9
	// The limits cover the calls that a client can have in flight, and all of the reply cache.
	maxRejectedPerClient, maxRejected = 4096, 1 << 16
)

// rejections holds the XIDs that a leader has rejected.
type rejections struct {
	mu       sync.Mutex
	byClient map[netip.Addr]*rejected
	count    int
}

type rejected struct {
	xids []uint32
	at   int64 // when the client was last turned away
}

// Rejected records that a call with an XID was turned away, and that the client will try again.
func (g *Gateway) Rejected(client netip.AddrPort, xid uint32) {
	l := g.current.Load()
	if l == nil {
		return
	}
	r, now := &l.rejections, g.cfg.Clock.MonotonicNS()
	r.mu.Lock()
	defer r.mu.Unlock()
	c := r.byClient[client.Addr()]
	if c == nil {
		c = new(rejected)
	}
	if c.at = now; r.count >= maxRejected || len(c.xids) >= maxRejectedPerClient || slices.Contains(c.xids, xid) {
		return
	}
	if r.byClient == nil {
		r.byClient = map[netip.Addr]*rejected{}
	}
	c.xids, r.byClient[client.Addr()] = append(c.xids, xid), c
	r.count++
}

func (r *rejections) expire(now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for client, c := range r.byClient {
		if now-c.at > rejectionTTL {
			r.count -= len(c.xids)
			delete(r.byClient, client)
		}
	}
}

// findRetry sets req.FormerXID if the request is the retry of a rejected call that was executed.
// Each rejected call has one retry.
func (r *rejections) findRetry(replies *nfs3.Program, v *volume.Volume, req *volume.Request) {
	r.mu.Lock()
	c := r.byClient[req.Client.Addr()]
	var xids []uint32
	if c != nil {
		xids = slices.Clone(c.xids)
	}
	r.mu.Unlock() // the volume's lock may be held for long
	for _, xid := range replies.Executed(v, req, xids) {
		r.mu.Lock()
		i := slices.Index(c.xids, xid)
		if i >= 0 && r.byClient[req.Client.Addr()] == c {
			c.xids, req.FormerXID = slices.Delete(c.xids, i, i+1), &xid
			r.count--
		}
		r.mu.Unlock()
		if req.FormerXID != nil {
			return
		}
	}
}
