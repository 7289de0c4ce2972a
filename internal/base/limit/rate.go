package limit

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// Rate limits how many connections each source may open per second. It is for ports that must do
// work for a connection before the peer is authenticated.
type Rate struct {
	maxPerSecond int
	now          func() time.Time

	mu            sync.Mutex
	currentSecond int64
	opened        map[netip.Prefix]int // connections opened during the current second
}

// NewRate returns a Rate that allows each source perSecond connections per second.
func NewRate(perSecond int) *Rate {
	return &Rate{maxPerSecond: perSecond, now: time.Now, opened: make(map[netip.Prefix]int)}
}

// Allow counts a connection and reports whether it is within the limit.
func (r *Rate) Allow(from net.Addr) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if now := r.now().Unix(); now != r.currentSecond {
		r.currentSecond = now
		clear(r.opened)
	}

	source := Source(from)
	r.opened[source]++
	return r.opened[source] <= r.maxPerSecond
}
