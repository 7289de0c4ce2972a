package limit

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
)

// Places are the connections whose other side has not proven who it is yet, or what it wants. There
// is room for so many. If it is full, the oldest one goes, not the newest: who has business here is
// done in a moment, so he gets in, whatever keeps connecting to stay.
type Places struct {
	max, maxPerSource int
	full              func(from net.Addr)

	mu      sync.Mutex
	all     *list.List // of *place, oldest first
	sources map[netip.Prefix]*list.List
}

// NewPlaces returns room for max connections, and for maxPerSource of one source. full, if not nil,
// is told where a connection came from that is given up.
func NewPlaces(max, maxPerSource int, full func(from net.Addr)) *Places {
	return &Places{max: max, maxPerSource: maxPerSource, full: full, all: list.New(), sources: make(map[netip.Prefix]*list.List)}
}

// Source returns where a connection comes from.
func Source(addr net.Addr) netip.Prefix {
	ap, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return netip.Prefix{}
	}
	ip, bits := ap.Addr().Unmap().WithZone(""), 64
	if ip.Is4() {
		bits = 32
	}
	p, err := ip.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// place is that of one connection in both lists.
type place struct {
	conn            net.Conn
	source          netip.Prefix
	inAll, inSource *list.Element // nil when it is free
}

// Take gives a connection a place, and closes the one that had it. leave must be called when the
// place is not needed any more; it may be called twice.
func (p *Places) Take(conn net.Conn) (leave func()) {
	taken, out := p.take(conn)
	if out != nil {
		_ = out.conn.Close()
		if p.full != nil {
			p.full(out.conn.RemoteAddr())
		}
	}
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.removeLocked(taken)
	}
}

func (p *Places) take(conn net.Conn) (taken, out *place) {
	p.mu.Lock()
	defer p.mu.Unlock()
	taken = &place{conn: conn, source: Source(conn.RemoteAddr())}
	of := p.sources[taken.source]
	if of != nil && of.Len() >= p.maxPerSource {
		out = of.Front().Value.(*place)
	} else if p.all.Len() >= p.max {
		out = p.all.Front().Value.(*place)
	}
	p.removeLocked(out)
	if of = p.sources[taken.source]; of == nil {
		of = list.New()
		p.sources[taken.source] = of
	}
	taken.inAll, taken.inSource = p.all.PushBack(taken), of.PushBack(taken)
	return taken, out
}

func (p *Places) removeLocked(one *place) {
	if one == nil || one.inAll == nil {
		return
	}
	p.all.Remove(one.inAll)
	of := p.sources[one.source]
	of.Remove(one.inSource)
	if of.Len() == 0 {
		delete(p.sources, one.source)
	}
	one.inAll, one.inSource = nil, nil
}

// Taken is the number of places that are taken.
func (p *Places) Taken() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.all.Len()
}
