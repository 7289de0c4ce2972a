package monitor

import (
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/network/reach"
	"holdfast/internal/wire/rpc"
)

const (
	// evidenceClients is how many clients the kernel probes when reachability is uncertain.
	// Otherwise it probes one client.
	evidenceClients = 8
	// evidenceTime is how long the clients have to respond. A client counts as active if it has
	// sent anything within heardWithin.
	evidenceTime = 700 * time.Millisecond
	heardWithin  = 1200 * time.Millisecond
	// missedOne and missedTwo are the periods of silence after which a connection to a responsive
	// machine has missed one and two probes. A single lost packet never causes a transfer.
	missedOne = 1500 * time.Millisecond
	missedTwo = 2200 * time.Millisecond
)

// keepalive tracks whether connected clients are alive. The kernel probes them once a second.
type keepalive struct {
	began time.Time // when probing of the most recently added client started
	conns []probedConn
	// lastServed is the last time that a responsive client was seen to have acknowledged new data,
	// or to have nothing left to acknowledge.
	lastServed time.Time
	// blockedFor is how long all client connections have been silent even though at least one
	// client machine kept responding.
	blockedFor time.Duration
	// blocked lists those machines.
	blocked []netip.Addr
}

// probedConn is a client connection that is being probed.
type probedConn struct {
	*rpc.Conn
	since time.Time // when probing started
	acked uint64    // bytes acknowledged at the last check
	away  bool      // its machine failed to respond at some point since the connection was last active
}

// assess determines the state of the clients. clients returns their connections, and alive reports
// whether a machine responds to ARP or pings.
func (e *keepalive) assess(clients func() []*rpc.Conn, uncertain bool, alive func(netip.Addr) bool) reach.Clients {
	e.conns = slices.DeleteFunc(e.conns, func(c probedConn) bool { return c.Err() != nil })
	heard := e.poll(alive)
	switch {
	case heard >= 0 && !uncertain:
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
	case e.blockedFor > missedTwo:
		return reach.ClientsBlocked
	}
	return reach.ClientsSilent
}

// ask starts probing more clients. Machines known to be up come first. Each machine gets at most
// two slots, so that a single machine cannot determine the result.
func (e *keepalive) ask(clients []*rpc.Conn, alive func(netip.Addr) bool) {
	slots := make(map[netip.Addr]int)
	for _, c := range e.conns {
		slots[machineOf(c.Conn)]++
	}
	for _, anyMachine := range []bool{false, true} {
		for _, c := range clients {
			if len(e.conns) == evidenceClients {
				return
			}
			ip := machineOf(c)
			if slots[ip] < 2 && (anyMachine || alive(ip)) && !slices.ContainsFunc(e.conns, func(o probedConn) bool { return o.Conn == c }) {
				c.Probe(true)
				slots[ip]++
				e.began = time.Now()
				e.conns = append(e.conns, probedConn{Conn: c, since: e.began})
			}
		}
	}
}

func machineOf(c *rpc.Conn) netip.Addr { return c.RemoteAddr().Addr().Unmap() }

// poll returns the index of a recently active connection, or -1 if there is none. It also updates
// served and blocked.
func (e *keepalive) poll(alive func(netip.Addr) bool) (heard int) {
	heard = -1
	e.blockedFor = 0
	e.blocked = nil
	for i := range e.conns {
		c := &e.conns[i]
		p, ok := c.Progress()
		switch {
		case !ok:
		case p.Silence < heardWithin:
			heard = i
			c.away = false
			if p.AllAcknowledged || p.Acknowledged > c.acked {
				e.lastServed = time.Now()
			}
		case c.away || !alive(machineOf(c.Conn)):
			c.away = true
		case p.Unanswered:
			e.blockedFor = max(e.blockedFor, min(p.Silence, time.Since(c.since)+time.Second))
			if machine := machineOf(c.Conn); !slices.Contains(e.blocked, machine) {
				e.blocked = append(e.blocked, machine)
			}
		}
		c.acked = p.Acknowledged
	}
	if heard >= 0 {
		e.blockedFor = 0
	}
	return heard
}

// keep stops probing all but the first n connections.
func (e *keepalive) keep(n int) {
	for _, c := range e.conns[n:] {
		c.Probe(false)
	}
	e.conns = slices.Delete(e.conns, n, len(e.conns))
}
