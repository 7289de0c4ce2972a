package monitor

import (
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/network/reach"
	"holdfast/internal/wire/rpc"
)

const (
	// evidenceClients is how many clients the kernel asks where there is doubt. Otherwise it asks
	// one.
	evidenceClients = 8
	// evidenceTime is how long they have to answer, and heardWithin how old the last sign of life
	// may be.
	evidenceTime = 700 * time.Millisecond
	heardWithin  = 1200 * time.Millisecond
	// A connection to a machine that answers has missed one question after missedOne, and two after
	// missedTwo: one lost packet moves nothing.
	missedOne = 1500 * time.Millisecond
	missedTwo = 2200 * time.Millisecond
)

// keepalive is whether connected clients are there: the kernel asks them each second.
type keepalive struct {
	began time.Time // when the last of them was first asked
	conns []connected
	// served is when one that was heard last had what was sent to it, or more of it than before.
	served time.Time
	// blocked is for how long none was heard, though the machine of one has answered all the while.
	blocked time.Duration
}

// connected is a client's connection.
type connected struct {
	*rpc.Conn
	since time.Time // when it was first asked
	acked uint64    // bytes, at the last look
	away  bool      // its machine has not answered at some time since the connection was last heard
}

// look finds out how the clients are. clients returns their connections, and alive reports whether
// a machine answers ARP or pings.
func (e *keepalive) look(clients func() []*rpc.Conn, doubt bool, alive func(netip.Addr) bool) reach.Clients {
	e.conns = slices.DeleteFunc(e.conns, func(c connected) bool { return c.Err() != nil })
	heard := e.hear(alive)
	switch {
	case heard >= 0 && !doubt:
		e.conns[0], e.conns[heard] = e.conns[heard], e.conns[0]
		e.keep(1)
	case len(e.conns) < evidenceClients:
		e.ask(clients(), alive)
	}
	switch {
	case heard >= 0:
		return reach.ClientsHeard
	case len(e.conns) == 0:
		return reach.NoClients
	case time.Since(e.began) < evidenceTime:
		return reach.ClientsAsked
	case e.blocked > missedTwo:
		return reach.ClientsBlocked
	}
	return reach.ClientsSilent
}

// ask has more clients asked. Machines that are known to be there go first, and each has two places
// at most, so that one cannot speak for all.
func (e *keepalive) ask(clients []*rpc.Conn, alive func(netip.Addr) bool) {
	places := make(map[netip.Addr]int)
	for _, c := range e.conns {
		places[machineOf(c.Conn)]++
	}
	for _, anybody := range []bool{false, true} {
		for _, c := range clients {
			if len(e.conns) == evidenceClients {
				return
			}
			ip := machineOf(c)
			if places[ip] < 2 && (anybody || alive(ip)) && !slices.ContainsFunc(e.conns, func(o connected) bool { return o.Conn == c }) {
				c.Probe(true)
				places[ip]++
				e.began = time.Now()
				e.conns = append(e.conns, connected{Conn: c, since: e.began})
			}
		}
	}
}

func machineOf(c *rpc.Conn) netip.Addr { return c.RemoteAddr().Addr().Unmap() }

// hear returns the index of one that was heard a moment ago, -1 if none was, and finds out served
// and blocked.
func (e *keepalive) hear(alive func(netip.Addr) bool) (heard int) {
	heard, e.blocked = -1, 0
	for i := range e.conns {
		c := &e.conns[i]
		p, ok := c.Progress()
		switch {
		case !ok:
		case p.Silence < heardWithin:
			heard, c.away = i, false
			if p.AllAcknowledged || p.Acknowledged > c.acked {
				e.served = time.Now()
			}
		case c.away || !alive(machineOf(c.Conn)):
			c.away = true
		case p.Unanswered:
			e.blocked = max(e.blocked, min(p.Silence, time.Since(c.since)+time.Second))
		}
		c.acked = p.Acknowledged
	}
	if heard >= 0 {
		e.blocked = 0
	}
	return heard
}

// keep has all but the first n asked no more.
func (e *keepalive) keep(n int) {
	for _, c := range e.conns[n:] {
		c.Probe(false)
	}
	e.conns = slices.Delete(e.conns, n, len(e.conns))
}
