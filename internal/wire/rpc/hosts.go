package rpc

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
)

// Limits on each address's share of the common resources, and on unauthorized peers (see
// ServerConfig.Authorized). An unauthorized peer gets at most a reply of a few bytes, so it is
// allowed only a few connections, small records and a short timeout.
const (
	// hostShareDivisor limits one address to 1/hostShareDivisor of the queued output. Once half of
	// the connections are in use, it limits those too.
	hostShareDivisor = 4

	maxUnauthorizedPerHost = 4   // per address
	maxUnauthorizedConns   = 256 // across all unauthorized peers
	maxUnauthorizedRecord  = 4096
	unauthorizedTimeout    = 10 * time.Second
	unauthorizedDelay      = 20 * time.Millisecond // between an unauthorized peer's records

	// idleTime is how long a connection must have been idle before a new connection may replace it.
	// idleScanInterval is the minimum interval between searches for such a connection.
	idleTime         = 30 * time.Second
	idleScanInterval = 100 * time.Millisecond

	// guaranteedConns is how many addresses a server admits even if other servers have taken all
	// memory for connections.
	guaranteedConns = 32

	maxRefusals  = 64
	warnInterval = 10 * time.Second
)

// ErrUnauthorized means that an unauthorized peer exceeded the limits for such peers.
var ErrUnauthorized = errors.New("rpc: no export admits this address, and it sent a large request")

// host holds the state of the connections from one address.
type host struct {
	addr         netip.Addr
	conns        map[*Conn]struct{}
	unauthorized bool         // as of the most recent connection
	outputBytes  atomic.Int64 // bytes of output queued for the address
}

// Limit names a limit that a peer reached.
type Limit string

// The values of Limit.
const (
	LimitConns     Limit = "connections"
	LimitHostConns Limit = "connections per address"
)

// Refusal describes an address whose connections were refused because a limit was reached.
type Refusal struct {
	Limit   Limit
	Address netip.Addr
	Times   int
	Last    time.Time
}

// register starts tracking a new connection, or returns the limit that the connection would exceed.
// If the server is full, the new connection replaces an idle connection from the address that has
// the most connections. The caller must close the replaced connection, or the new one if ok is
// false.
func (s *Server) register(conn *Conn) (_ Limit, replaced *Conn, ok bool) {
	addr := conn.remote.Addr()
	unauthorized := s.cfg.Authorized != nil && !s.cfg.Authorized(addr)

	s.mu.Lock()
	defer s.mu.Unlock()

	peer := s.hosts[addr]
	if peer == nil {
		peer = &host{addr: addr, conns: make(map[*Conn]struct{})}
	}
	peer.unauthorized = unauthorized

	hasItsShare := len(peer.conns) >= max(s.cfg.MaxConns/hostShareDivisor, 1)
	halfFull := 2*len(s.conns) >= s.cfg.MaxConns
	noRoomForUnauthorized := len(peer.conns) >= maxUnauthorizedPerHost || s.unauthorizedConns >= maxUnauthorizedConns
	switch {
	case unauthorized && noRoomForUnauthorized:
		// The refusal of an unauthorized peer is not worth reporting, so no limit is named.
		return "", nil, false
	case hasItsShare && halfFull:
		// The limit on the connections of one address is enforced only once other addresses might
		// run short of connections.
		return LimitHostConns, nil, false
	}

	pool := s.shared.plan.Conns
	owner := conn.owner()
	hasRoom := len(s.conns) < s.cfg.MaxConns && pool.TryAcquire(owner, memory.ConnBytes)
	if !hasRoom && len(peer.conns) == 0 && len(s.conns) < min(guaranteedConns, s.cfg.MaxConns) {
		pool.Overdraw(owner, memory.ConnBytes)
	} else if !hasRoom {
		replaced = s.findIdleLocked()
		if replaced == nil {
			return LimitConns, nil, false
		}
		pool.Overdraw(owner, memory.ConnBytes)
		s.unregisterLocked(replaced)
	}

	s.hosts[addr] = peer
	peer.conns[conn] = struct{}{}
	s.conns[conn] = struct{}{}
	conn.host = peer
	conn.unauthorized = unauthorized
	if unauthorized {
		s.unauthorizedConns++
	}
	return "", replaced, true
}

// unregisterLocked removes a connection, and may be called twice for the same connection. s.mu must
// be held.
func (s *Server) unregisterLocked(conn *Conn) {
	if _, ok := s.conns[conn]; !ok {
		return
	}

	s.shared.plan.Conns.Release(conn.owner(), memory.ConnBytes)
	delete(s.conns, conn)
	delete(conn.host.conns, conn)
	if conn.unauthorized {
		s.unauthorizedConns--
	}
	if len(conn.host.conns) == 0 {
		delete(s.hosts, conn.host.addr)
	}
}

// Connected reports whether there is a connection from an address and port.
func (s *Server) Connected(from netip.AddrPort) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if peer := s.hosts[from.Addr()]; peer != nil {
		for conn := range peer.conns {
			if conn.remote == from {
				return true
			}
		}
	}
	return false
}

// findIdleLocked picks a connection to replace. It takes the address with the most connections and
// returns the connection that has been idle the longest, or nil if none has been idle for idleTime.
// The peer reconnects when necessary. s.mu must be held.
func (s *Server) findIdleLocked() *Conn {
	// A full server would otherwise search for every connection that it refuses.
	now := time.Now()
	if now.Sub(s.lastIdleScan) < idleScanInterval {
		return nil
	}
	s.lastIdleScan = now

	var busiest *host
	for _, peer := range s.hosts {
		if busiest == nil || len(peer.conns) > len(busiest.conns) {
			busiest = peer
		}
	}

	var idlest *Conn
	longest := idleTime
	for conn := range busiest.conns {
		if idle := conn.idleFor(); idle >= longest {
			idlest = conn
			longest = idle
		}
	}
	return idlest
}

// idleFor returns the time since data last arrived from the peer, or 0 if the kernel does not know.
func (c *Conn) idleFor() time.Duration {
	progress, _ := c.Progress()
	return progress.Idle
}

// recordRefusalLocked records that a connection from addr was refused because of limit. It reports
// whether the caller should log a warning, which is at most once per warnInterval for the whole
// server. s.mu must be held.
func (s *Server) recordRefusalLocked(limit Limit, addr netip.Addr) (complain bool) {
	now := time.Now()
	index := slices.IndexFunc(s.refusals, func(r Refusal) bool { return r.Limit == limit && r.Address == addr })
	if index < 0 {
		if len(s.refusals) == maxRefusals {
			s.refusals = slices.Delete(s.refusals, 0, 1)
		}
		s.refusals = append(s.refusals, Refusal{Limit: limit, Address: addr})
		index = len(s.refusals) - 1
	}

	s.refusals[index].Times++
	s.refusals[index].Last = now

	if now.Sub(s.lastFullWarning) <= warnInterval {
		return false
	}
	s.lastFullWarning = now
	return true
}

// Refusals returns the addresses that were refused connections, with the most recent last.
func (s *Server) Refusals() []Refusal {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(slices.Values(s.refusals), func(a, b Refusal) int { return a.Last.Compare(b.Last) })
}

// isUnauthorized reports whether the peer is still unauthorized. It may have been granted access
// since it connected.
func (c *Conn) isUnauthorized() bool {
	return c.unauthorized && !c.shared.authorized(c.remote.Addr())
}

// becomesAuthorized calls ServerConfig.Prepare and reports whether the peer is authorized
// afterward.
func (c *Conn) becomesAuthorized() bool {
	if c.shared.prepare == nil {
		return false
	}
	c.shared.prepare(c)
	return !c.isUnauthorized()
}

// throttle pauses briefly before an unauthorized peer's next record is read. Each refusal is cheap,
// but the peer could otherwise send calls as fast as its network allows.
func (c *Conn) throttle() {
	timer := time.NewTimer(unauthorizedDelay)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-c.done:
	}
}
