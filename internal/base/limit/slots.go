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

// NewSlots returns slots for maxConns connections in total and maxPerSource per source. If onEvict
// is not nil, it is called with the remote address of each evicted connection.
func NewSlots(maxConns, maxPerSource int, onEvict func(from net.Addr)) *Slots {
	return &Slots{
		max:          maxConns,
		maxPerSource: maxPerSource,
		onEvict:      onEvict,
		all:          list.New(),
		sources:      make(map[netip.Prefix]*list.List),
	}
}

// Source returns the source that addr belongs to: its IPv4 address or its IPv6 /64, because one
// machine may own a whole IPv6 network. Addresses other than IP all yield the zero Prefix.
func Source(addr net.Addr) netip.Prefix {
	addrPort, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return netip.Prefix{}
	}

	ip := addrPort.Addr().Unmap().WithZone("")
	bits := 64
	if ip.Is4() {
		bits = 32
	}

	source, err := ip.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return source
}

// slot is a connection's entry in both lists.
type slot struct {
	conn            net.Conn
	source          netip.Prefix
	inAll, inSource *list.Element // nil once released
}

func (s *slot) isReleased() bool { return s.inAll == nil }

// Take assigns a slot to conn and closes the connection that it evicts, if any. The caller must
// call leave when it no longer needs the slot; leave is idempotent.
func (s *Slots) Take(conn net.Conn) (leave func()) {
	taken, evicted := s.take(conn)
	if evicted != nil {
		_ = evicted.conn.Close()
		if s.onEvict != nil {
			s.onEvict(evicted.conn.RemoteAddr())
		}
	}

	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.removeLocked(taken)
	}
}

// take adds a slot for conn. If conn's source is at its own limit, that source's oldest slot is
// evicted. Otherwise, if all slots are in use, the oldest of all is evicted. The caller must close
// the evicted slot's connection.
func (s *Slots) take(conn net.Conn) (taken, evicted *slot) {
	s.mu.Lock()
	defer s.mu.Unlock()

	taken = &slot{conn: conn, source: Source(conn.RemoteAddr())}
	sameSource := s.sources[taken.source]
	if sameSource != nil && sameSource.Len() >= s.maxPerSource {
		evicted = sameSource.Front().Value.(*slot)
	} else if s.all.Len() >= s.max {
		evicted = s.all.Front().Value.(*slot)
	}
	s.removeLocked(evicted)

	// The eviction may have deleted the source's list.
	sameSource = s.sources[taken.source]
	if sameSource == nil {
		sameSource = list.New()
		s.sources[taken.source] = sameSource
	}
	taken.inAll = s.all.PushBack(taken)
	taken.inSource = sameSource.PushBack(taken)
	return taken, evicted
}

// removeLocked releases a slot, which may be nil or released already.
func (s *Slots) removeLocked(entry *slot) {
	if entry == nil || entry.isReleased() {
		return
	}

	s.all.Remove(entry.inAll)
	sameSource := s.sources[entry.source]
	sameSource.Remove(entry.inSource)
	if sameSource.Len() == 0 {
		delete(s.sources, entry.source)
	}

	entry.inAll = nil
	entry.inSource = nil
}

// Taken returns the number of slots in use.
func (s *Slots) Taken() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all.Len()
}
