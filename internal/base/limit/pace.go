package limit

import (
	"net"
	"net/netip"
	"sync"
	"time"
)

// Pace bounds how many connections each source may begin in a second, where each takes work before
// it is known who is there.
type Pace struct {
	max int
	now func() time.Time

	mu     sync.Mutex
	second int64
	begun  map[netip.Prefix]int // in that second
}

// NewPace lets each source begin max connections in a second.
func NewPace(max int) *Pace {
	return &Pace{max: max, now: time.Now, begun: make(map[netip.Prefix]int)}
}

// Allows notes a connection, and reports whether it is none too many.
func (p *Pace) Allows(from net.Addr) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.now().Unix(); now != p.second {
		p.second = now
		clear(p.begun)
	}
	source := Source(from)
	p.begun[source]++
	return p.begun[source] <= p.max
}
