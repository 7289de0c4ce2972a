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
	// connsPerMachine is how many of those may be connections from the same machine.
	connsPerMachine = 2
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
	// blockedClients lists those machines.
	blockedClients []netip.Addr
}

// probedConn is a client connection that is being probed.
type probedConn struct {
	*rpc.Conn
	since          time.Time // when probing started
	ackedBytes     uint64    // bytes acknowledged at the last check
	machineWasAway bool      // its machine failed to respond at some point since the connection was last active
}

// assess determines the state of the clients. clients returns their connections, and alive reports
// whether a machine responds to ARP or pings. uncertain means that other signs cast doubt on this
// node's reachability, in which case several clients are probed instead of one. One active client
// outweighs any number of silent ones, and silence counts only once the most recently probed client
// has had evidenceTime to respond.
func (k *keepalive) assess(clients func() []*rpc.Conn, uncertain bool, alive func(netip.Addr) bool) reach.Clients {
	k.conns = slices.DeleteFunc(k.conns, func(c probedConn) bool { return c.Err() != nil })
	active := k.poll(alive) // the index of an active connection, or -1
	heard := active >= 0

	switch {
	case heard && !uncertain:
		// One active client is enough evidence, so only that one is probed from now on.
		k.conns[0], k.conns[active] = k.conns[active], k.conns[0]
		k.stopProbingAfter(1)
	case len(k.conns) < evidenceClients:
		k.ask(clients(), alive)
	}

	switch {
	case heard:
		return reach.ClientsHeard
	case len(k.conns) == 0:
		return reach.NoClients
	case time.Since(k.began) < evidenceTime:
		return reach.ClientsAsked
	case k.blockedFor > missedTwo:
		return reach.ClientsBlocked
	}
	return reach.ClientsSilent
}

// ask starts probing more clients. Machines known to be up come first. Each machine gets at most
// connsPerMachine slots, so that a single machine cannot determine the result.
func (k *keepalive) ask(clients []*rpc.Conn, alive func(netip.Addr) bool) {
	slots := make(map[netip.Addr]int)
	for _, c := range k.conns {
		slots[machineOf(c.Conn)]++
	}

	for _, onlyAlive := range []bool{true, false} {
		for _, conn := range clients {
			if len(k.conns) == evidenceClients {
				return
			}

			machine := machineOf(conn)
			if slots[machine] >= connsPerMachine {
				continue
			}
			if onlyAlive && !alive(machine) {
				continue
			}
			if slices.ContainsFunc(k.conns, func(probed probedConn) bool { return probed.Conn == conn }) {
				continue
			}

			conn.SetQuickProbes(true /* on */)
			slots[machine]++
			k.began = time.Now()
			k.conns = append(k.conns, probedConn{Conn: conn, since: k.began})
		}
	}
}

func machineOf(c *rpc.Conn) netip.Addr { return c.RemoteAddr().Addr().Unmap() }

// poll returns the index of a recently active connection, or -1 if there is none. It also updates
// lastServed, blockedFor and blockedClients. alive reports whether a client's machine responds to
// ARP or pings.
func (k *keepalive) poll(alive func(netip.Addr) bool) (heard int) {
	heard = -1
	k.blockedFor = 0
	k.blockedClients = nil

	for i := range k.conns {
		conn := &k.conns[i]
		progress, ok := conn.Progress()
		switch {
		case !ok:
			// Nothing is known about this connection.
		case progress.Silence < heardWithin:
			heard = i
			conn.machineWasAway = false
			if progress.AllAcknowledged || progress.Acknowledged > conn.ackedBytes {
				k.lastServed = time.Now()
			}
		case conn.machineWasAway || !alive(machineOf(conn.Conn)):
			// A machine that was down or unreachable explains the silence, even once it is back.
			conn.machineWasAway = true
		case progress.Unanswered:
			// The machine responds, but its connection does not. Silence from long before the first
			// probe only shows that the client was idle.
			silence := min(progress.Silence, time.Since(conn.since)+time.Second)
			k.blockedFor = max(k.blockedFor, silence)
			if machine := machineOf(conn.Conn); !slices.Contains(k.blockedClients, machine) {
				k.blockedClients = append(k.blockedClients, machine)
			}
		}
		conn.ackedBytes = progress.Acknowledged
	}

	// One active client shows that this node is not blocked.
	if heard >= 0 {
		k.blockedFor = 0
	}
	return heard
}

// restart discards the silence so far, and gives the clients the full time to respond.
func (k *keepalive) restart() {
	k.began = time.Now()
	for i := range k.conns {
		k.conns[i].since = k.began
	}
}

// stopProbingAfter stops probing all but the first n connections.
func (k *keepalive) stopProbingAfter(n int) {
	for _, c := range k.conns[n:] {
		c.SetQuickProbes(false /* on */)
	}
	k.conns = slices.Delete(k.conns, n, len(k.conns))
}
