package rpc

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// What one address may take of what belongs to all, and what a stranger may: an address that has no
// business here (ServerConfig.Entitled). A stranger's call has its answer, if it deserves one, in a
// few bytes; so he gets few connections, small records, and no patience.
const (
	// hostShare is by what connections and bytes in flight are divided to give one address's share.
	hostShare = 4

	strangerConns    = 4   // of one address
	strangersConns   = 256 // of all strangers
	strangerRecord   = 4096
	strangerPatience = 10 * time.Second
	strangerRest     = 20 * time.Millisecond // between two of his records

	// idleTime is how long a connection must have been silent to make room for another, and
	// idleLook how often one is looked for.
	idleTime = 30 * time.Second
	idleLook = 100 * time.Millisecond

	maxRefused        = 64
	complaintInterval = 10 * time.Second
)

// ErrStranger is the end of a connection of a stranger who asked for more than strangers get.
var ErrStranger = errors.New("rpc: no export lets this address in, and it sent more than a question")

// host is what the connections of one address have.
type host struct {
	addr     netip.Addr
	conns    map[*Conn]struct{}
	stranger bool         // as of the last connection
	bytes    int          // of records in flight; guarded by budget.mu
	output   atomic.Int64 // bytes of output that wait for it
}

// Limit is one that a peer met.
type Limit string

// The values of Limit.
const (
	LimitConns     Limit = "connections"
	LimitHostConns Limit = "connections of one address"
)

// Refused is an address that was refused connections because a limit was reached.
type Refused struct {
	Limit   Limit
	Address netip.Addr
	Times   int
	Last    time.Time
}

// enter gives a new connection its place among those of its address, or says which limit it meets.
// Where there are too many it takes the place of one that was idle, of the address that has the
// most.
func (s *Server) enter(c *Conn) (_ Limit, replaced *Conn, ok bool) {
	addr := c.remote.Addr()
	stranger := s.cfg.Entitled != nil && !s.cfg.Entitled(addr)
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.hosts[addr]
	if h == nil {
		h = &host{addr: addr, conns: make(map[*Conn]struct{})}
	}
	h.stranger = stranger
	switch {
	case stranger && (len(h.conns) >= strangerConns || s.strangers >= strangersConns):
		return "", nil, false // nobody needs to hear of it
	case len(h.conns) >= max(s.cfg.MaxConns/hostShare, 1) && 2*len(s.conns) >= s.cfg.MaxConns:
		return LimitHostConns, nil, false
	case len(s.conns) >= s.cfg.MaxConns:
		if replaced = s.idleLocked(); replaced == nil {
			return LimitConns, nil, false
		}
		s.leaveLocked(replaced)
	}
	s.hosts[addr] = h
	h.conns[c] = struct{}{}
	s.conns[c] = struct{}{}
	c.host, c.stranger = h, stranger
	if stranger {
		s.strangers++
	}
	return "", replaced, true
}

// leaveLocked forgets a connection. s.mu is held. It may be called twice for one.
func (s *Server) leaveLocked(c *Conn) {
	if _, ok := s.conns[c]; !ok {
		return
	}
	delete(s.conns, c)
	delete(c.host.conns, c)
	if c.stranger {
		s.strangers--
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

// idleLocked returns the connection that has been silent for longest of the address that has the
// most, if that is long enough: its peer connects again when he needs to. s.mu is held.
func (s *Server) idleLocked() *Conn {
	now := time.Now()
	if now.Sub(s.looked) < idleLook {
		return nil
	}
	s.looked = now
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

// silence returns for how long nothing has come from the peer; 0 where the kernel does not know.
func (c *Conn) silence() (d time.Duration) {
	if c.raw == nil {
		return 0
	}
	_ = c.raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			d = time.Duration(info.Last_data_recv) * time.Millisecond
		}
	})
	return d
}

// refuseLocked notes who met a limit, and reports whether it is worth a line in the log. s.mu is
// held.
func (s *Server) refuseLocked(l Limit, addr netip.Addr) (complain bool) {
	now := time.Now()
	at := slices.IndexFunc(s.refused, func(r Refused) bool { return r.Limit == l && r.Address == addr })
	if at < 0 {
		if len(s.refused) == maxRefused {
			s.refused = slices.Delete(s.refused, 0, 1)
		}
		s.refused = append(s.refused, Refused{Limit: l, Address: addr})
		at = len(s.refused) - 1
	}
	s.refused[at].Times++
	s.refused[at].Last = now
	if complain = now.Sub(s.full) > complaintInterval; complain {
		s.full = now
	}
	return complain
}

// Refused returns the addresses that were refused connections, the latest last.
func (s *Server) Refused() []Refused {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(slices.Values(s.refused), func(a, b Refused) int { return a.Last.Compare(b.Last) })
}

// isStranger reports whether the peer is a stranger still: he may have been let in since he
// connected.
func (c *Conn) isStranger() bool {
	return c.stranger && !c.shared.entitled(c.remote.Addr())
}

// becomesKnown reports whether the peer turns out to be no stranger when his case is looked into.
func (c *Conn) becomesKnown() bool {
	if c.shared.prepare == nil {
		return false
	}
	c.shared.prepare(c)
	return !c.isStranger()
}

// rest lets a moment pass before a stranger's next record is read: refusals are cheap, but he may
// ask for as many as his network carries.
func (c *Conn) rest() {
	t := time.NewTimer(strangerRest)
	defer t.Stop()
	select {
	case <-t.C:
	case <-c.done:
	}
}
