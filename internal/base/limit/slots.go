package limit

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
)

// Slots bounds the number of connections whose peer has not yet authenticated or stated its
// request. When all slots are taken, the oldest connection is evicted, not the newest. A legitimate
// peer finishes quickly, so it gets through even while others keep opening connections and holding
// them.
type Slots struct {
	max, maxPerSource int
	onEvict           func(from net.Addr)

	mu      sync.Mutex
	all     *list.List // of *slot, oldest first
	sources map[netip.Prefix]*list.List
}

// NewSlots returns slots for max connections in total and maxPerSource per source. If full is not
// nil, it is called with the remote address of each evicted connection.
func NewSlots(max, maxPerSource int, full func(from net.Addr)) *Slots {
	return &Slots{max: max, maxPerSource: maxPerSource, onEvict: full, all: list.New(), sources: make(map[netip.Prefix]*list.List)}
}

// Source returns the source that addr belongs to: its IPv4 address or its IPv6 /64.
func Source(addr net.Addr) netip.Prefix {
	ap, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return netip.Prefix{}
	}
	ip := ap.Addr().Unmap().WithZone("")
	bits := 64
	if ip.Is4() {
		bits = 32
	}
	p, err := ip.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// slot is a connection's entry in both lists.
type slot struct {
	conn            net.Conn
	source          netip.Prefix
	inAll, inSource *list.Element // nil once released
}

// Take assigns a slot to conn and closes the connection that it evicts, if any. The caller must
// call leave when it no longer needs the slot; leave is idempotent.
func (p *Slots) Take(conn net.Conn) (leave func()) {
	taken, out := p.take(conn)
	if out != nil {
		_ = out.conn.Close()
		if p.onEvict != nil {
			p.onEvict(out.conn.RemoteAddr())
		}
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.removeLocked(taken)
	}
}

func (p *Slots) take(conn net.Conn) (taken, out *slot) {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken = &slot{conn: conn, source: Source(conn.RemoteAddr())}
	of := p.sources[taken.source]
	if of != nil && of.Len() >= p.maxPerSource {
		out = of.Front().Value.(*slot)
	} else if p.all.Len() >= p.max {
		out = p.all.Front().Value.(*slot)
	}
	p.removeLocked(out)
	if of = p.sources[taken.source]; of == nil {
		of = list.New()
		p.sources[taken.source] = of
	}
	taken.inAll, taken.inSource = p.all.PushBack(taken), of.PushBack(taken)
	return taken, out
}

func (p *Slots) removeLocked(one *slot) {
	if one == nil || one.inAll == nil {
		return
	}
	p.all.Remove(one.inAll)
	of := p.sources[one.source]
	of.Remove(one.inSource)
	if of.Len() == 0 {
		delete(p.sources, one.source)
	}
	one.inAll = nil
	one.inSource = nil
}

// Taken returns the number of slots in use.
func (p *Slots) Taken() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.all.Len()
}
