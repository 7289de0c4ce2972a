package monitor

import (
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
)

const (
	// pingedClients is how many clients are pinged for each address. The limit applies separately
	// to clients on the local network and to clients behind routers. maxPingTargets limits the
	// total for all volumes of a node.
	pingedClients  = 3
	maxPingTargets = 32
	// usualMTU is the packet size that passes through routers. maxMTU is the size of jumbo frames.
	usualMTU = 1500
	maxMTU   = 9000
)

// pingTarget is a machine and the packet size with which to ping it.
type pingTarget struct {
	ip    netip.Addr
	bytes int
}

// pingState is the ping state of one machine. The machine is pinged for as long as callers keep
// querying this state.
type pingState struct {
	pinger *address.Pinger // nil if it could not be created
	pings  reach.Pings
	routed bool
	sentAt time.Time
}

// pings holds the pings of all volumes of a node, so that each client is pinged only once.
type pings struct {
	log *slog.Logger
	mu  sync.Mutex
	all map[pingTarget]*pingState
}

// path returns the best path state among the targets, and pings the targets that are due. A greater
// reach.Path is a better one. Without any results, the state is reach.PathUnknown.
func (p *pings) path(targets ...pingTarget) (best reach.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, target := range targets {
		state := p.trackLocked(target)
		if state != nil {
			state.ping()
			best = max(best, state.pings.Path())
		}
	}
	return best
}

// trackLocked returns the state of a target, which it creates if necessary. It returns nil if there
// are too many targets. p.mu must be held.
func (p *pings) trackLocked(target pingTarget) *pingState {
	if state := p.all[target]; state != nil {
		return state
	}
	if len(p.all) >= maxPingTargets {
		return nil
	}

	pinger, err := address.NewPinger(target.ip, target.bytes)
	if err != nil {
		p.log.Debug("cannot determine whether large packets reach a client", "err", err)
	}

	// A target without a pinger is stored too, so that the attempt is not repeated.
	state := &pingState{pinger: pinger}
	p.all[target] = state
	return state
}

// ping records the result of the last round and starts the next round, if it is due.
func (t *pingState) ping() {
	// Several volumes may ask in each interval, and share one round. The margin keeps a call that
	// comes slightly early from skipping a round.
	if time.Since(t.sentAt) < reach.Interval*3/4 {
		return
	}

	first := t.sentAt.IsZero()

	// The time is set even without a pinger, because forget takes it as the time of the last use.
	t.sentAt = time.Now()
	if t.pinger == nil {
		return
	}

	large, small := t.pinger.Replies()
	if !first {
		t.pings.Record(t.routed, large, small)
	}

	// A small packet shows whether the machine is down or only large packets are lost.
	t.routed = t.pinger.Ping(true /* large */)
	if !large {
		t.pinger.Ping(false /* large */)
	}
}

// forget stops pinging the targets that have not been queried within the given duration.
func (p *pings) forget(idle time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for target, state := range p.all {
		if time.Since(state.sentAt) < idle {
			continue
		}
		delete(p.all, target)
		if state.pinger != nil {
			_ = state.pinger.Close() // the error is harmless
		}
	}
}

// choosePingTargets selects the clients to ping. All members select the same clients, because they
// share the client list. Near targets are on the address's own network, and far targets are behind
// a router. mtu is the interface's MTU, and own lists this node's addresses, which are not pinged.
func (n *clientNetwork) choosePingTargets(mtu int, clients []netip.AddrPort, own []netip.Addr) {
	n.nearTargets = nil
	n.farTargets = nil
	n.jumbo = mtu > usualMTU

	for _, client := range clients {
		ip := client.Addr().Unmap()
		if !ip.IsGlobalUnicast() || ip == n.mount.Addr.Addr() || slices.Contains(own, ip) {
			continue
		}

		list := &n.nearTargets
		target := pingTarget{ip: ip, bytes: mtu}
		if !n.mount.Prefix.Contains(ip) {
			// The client is behind a router, which may not pass jumbo frames.
			list = &n.farTargets
			target.bytes = min(mtu, usualMTU)
		}
		if len(*list) < pingedClients && !slices.Contains(*list, target) {
			*list = append(*list, target)
		}
	}
}

// paths pings the selected clients, and returns the best path to those on this network (Near) and
// the best to those behind a router (Far).
func (n *clientNetwork) paths() reach.Paths {
	near := n.monitor.Neighbors.pings.path(n.nearTargets...)
	far := n.monitor.Neighbors.pings.path(n.farTargets...)
	return reach.Paths{Near: near, Far: far, Jumbo: n.jumbo}
}

// alive reports whether a client's machine is responding, even if its NFS client is not.
func (n *clientNetwork) alive(ip netip.Addr) bool {
	// A machine behind a router answers no neighbor probes, so only pings can tell.
	if i := slices.IndexFunc(n.farTargets, func(t pingTarget) bool { return t.ip == ip }); i >= 0 {
		return n.monitor.Neighbors.pings.path(n.farTargets[i]) == reach.PathClear
	}
	return n.network != nil && n.network.State(ip) == reach.Reached
}

// describePaths describes any definite fault between a node and its clients, or returns "". Of
// several faults it names the worst: a missing route, then the loss of large packets, then random
// loss.
func describePaths(node string, paths reach.Paths) string {
	either := func(path reach.Path) bool { return paths.Near == path || paths.Far == path }
	switch {
	case either(reach.PathNoRoute):
		return "node " + node + " has no route to some clients"
	case either(reach.PathLargeLost):
		return "large packets are lost between node " + node + " and clients (MTU)"
	case either(reach.PathLossy):
		return "many packets are lost between node " + node + " and clients"
	}
	return ""
}
