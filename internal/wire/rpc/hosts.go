package rpc

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// Limits on each address's share of the common resources, and on unauthorized peers (see
// ServerConfig.Authorized). An unauthorized peer gets at most a reply of a few bytes, so it is
// allowed only a few connections, small records and a short timeout.
const (
	// hostShare limits one address to 1/hostShare of the connections and of the bytes in flight.
	hostShare = 4

	maxUnauthorizedPerHost = 4   // per address
	maxUnauthorizedConns   = 256 // across all unauthorized peers
	maxUnauthorizedRecord  = 4096
	unauthorizedTimeout    = 10 * time.Second
	unauthorizedDelay      = 20 * time.Millisecond // between an unauthorized peer's records

	// idleTime is how long a connection must have been idle before a new connection may replace it.
	// idleScanInterval is the minimum interval between searches for such a connection.
	idleTime         = 30 * time.Second
	idleScanInterval = 100 * time.Millisecond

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
	bytes        int          // bytes of records in flight; guarded by budget.mu
	output       atomic.Int64 // bytes of output queued for the address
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
// the most connections.
func (s *Server) register(c *Conn) (_ Limit, replaced *Conn, ok bool) {
	addr := c.remote.Addr()
	unauthorized := s.cfg.Authorized != nil && !s.cfg.Authorized(addr)
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hosts[addr]
	if h == nil {
		h = &host{addr: addr, conns: make(map[*Conn]struct{})}
	}
	h.unauthorized = unauthorized
	switch {
	case unauthorized && (len(h.conns) >= maxUnauthorizedPerHost || s.unauthorizedConns >= maxUnauthorizedConns):
		return "", nil, false // not worth reporting
	case len(h.conns) >= max(s.cfg.MaxConns/hostShare, 1) && 2*len(s.conns) >= s.cfg.MaxConns:
		return LimitHostConns, nil, false
	case len(s.conns) >= s.cfg.MaxConns:
		if replaced = s.findIdleLocked(); replaced == nil {
			return LimitConns, nil, false
		}
		s.unregisterLocked(replaced)
	}
	s.hosts[addr] = h
	h.conns[c] = struct{}{}
	s.conns[c] = struct{}{}
	c.host = h
	c.unauthorized = unauthorized
	if unauthorized {
		s.unauthorizedConns++
	}
	return "", replaced, true
}

// unregisterLocked removes a connection, and may be called twice for the same connection. s.mu must
// be held.
func (s *Server) unregisterLocked(c *Conn) {
	if _, ok := s.conns[c]; !ok {
		return
	}
	delete(s.conns, c)
	delete(c.host.conns, c)
	if c.unauthorized {
		s.unauthorizedConns--
	}
	if len(c.host.conns) == 0 {
		delete(s.hosts, c.host.addr)
	}
}

// Connected reports whether there is a connection from an address and port.
func (s *Server) Connected(from netip.AddrPort) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if h := s.hosts[from.Addr()]; h != nil {
		for c := range h.conns {
			if c.remote == from {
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
	now := time.Now()
	if now.Sub(s.lastIdleScan) < idleScanInterval {
		return nil
	}
	s.lastIdleScan = now
	var most *host
	for _, h := range s.hosts {
		if most == nil || len(h.conns) > len(most.conns) {
			most = h
		}
	}
	var idle *Conn
	silent := idleTime
	for c := range most.conns {
		if d := c.silence(); d >= silent {
			idle, silent = c, d
		}
	}
	return idle
}

// silence returns the time since data last arrived from the peer, or 0 if the kernel does not know.
func (c *Conn) silence() time.Duration {
	p, _ := c.Progress()
	return p.Idle
}

// recordRefusalLocked records that an address reached a limit, and reports whether to log it. s.mu
// must be held.
func (s *Server) recordRefusalLocked(l Limit, addr netip.Addr) (complain bool) {
	now := time.Now()
	at := slices.IndexFunc(s.refusals, func(r Refusal) bool { return r.Limit == l && r.Address == addr })
	if at < 0 {
		if len(s.refusals) == maxRefusals {
			s.refusals = slices.Delete(s.refusals, 0, 1)
		}
		s.refusals = append(s.refusals, Refusal{Limit: l, Address: addr})
		at = len(s.refusals) - 1
	}
	s.refusals[at].Times++
	s.refusals[at].Last = now
	if complain = now.Sub(s.lastFullWarning) > warnInterval; complain {
		s.lastFullWarning = now
	}
	return complain
}

// Refusal returns the addresses that were refused connections, with the most recent last.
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
	t := time.NewTimer(unauthorizedDelay)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.done:
	}
}
