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
	max int
	now func() time.Time

	mu     sync.Mutex
	second int64
	opened map[netip.Prefix]int // connections opened during the current second
}

// NewRate returns a Rate that allows each source max connections per second.
func NewRate(max int) *Rate {
	return &Rate{max: max, now: time.Now, opened: make(map[netip.Prefix]int)}
}

// Allow counts a connection and reports whether it is within the limit.
func (p *Rate) Allow(from net.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.now().Unix(); now != p.second {
		p.second = now
		clear(p.opened)
	}
	source := Source(from)
	p.opened[source]++
	return p.opened[source] <= p.max
}
