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
	// pingedClients is how many clients of an address are pinged in its network, and how many
	// behind routers. maxPinged bounds them for all volumes of a node.
	pingedClients = 3
	maxPinged     = 32
	// usualMTU is what gets through routers; maxMTU is that of jumbo frames.
	usualMTU, maxMTU = 1500, 9000
)

// pingTarget is a machine, and how large packets to it are.
type pingTarget struct {
	ip    netip.Addr
	bytes int
}

// pinged is a machine that is pinged, for as long as it is asked about.
type pinged struct {
	pinger *address.Pinger // nil if there can be none
	pings  reach.Pings
	routed bool
	sent   time.Time
}

// pings are those of all volumes of a node, so that each client is pinged once.
type pings struct {
	log *slog.Logger
	mu  sync.Mutex
	all map[pingTarget]*pinged
}

// path returns how packets fare to the best of some machines, and pings those again that are due.
func (p *pings) path(targets ...pingTarget) (best reach.Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, target := range targets {
		t := p.all[target]
		if t == nil && len(p.all) < maxPinged {
			pinger, err := address.NewPinger(target.ip, target.bytes)
			if err != nil {
				p.log.Debug("whether large packets reach a client is not known", "err", err)
			}
			t = &pinged{pinger: pinger}
			p.all[target] = t
		}
		if t != nil {
			t.ping()
			best = max(best, t.pings.Path())
		}
	}
	return best
}

// ping notes what became of the last round, and begins the next, if it is time.
func (t *pinged) ping() {
	if time.Since(t.sent) < reach.Interval*3/4 {
		return
	}
	first := t.sent.IsZero()
	if t.sent = time.Now(); t.pinger == nil {
		return
	}
	large, small := t.pinger.Replies()
	if !first {
		t.pings.Note(t.routed, large, small)
	}
	if t.routed = t.pinger.Ping(true); !large {
		t.pinger.Ping(false)
	}
}

// forget ends the pings that nobody has asked about for so long.
func (p *pings) forget(idle time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for target, t := range p.all {
		if time.Since(t.sent) < idle {
			continue
		}
		if delete(p.all, target); t.pinger != nil {
			_ = t.pinger.Close() // nothing is lost with it
		}
	}
}

// choosePinged picks whom to ping. All members pick the same, as they know the same clients.
func (n *clientNetwork) choosePinged(mtu int, clients []netip.AddrPort, own []netip.Addr) {
	n.near, n.far, n.jumbo = nil, nil, mtu > usualMTU
	for _, c := range clients {
		ip := c.Addr().Unmap()
		list, target := &n.near, pingTarget{ip, mtu}
		if !n.at.Prefix.Contains(ip) {
			list, target.bytes = &n.far, min(mtu, usualMTU)
		}
		if len(*list) < pingedClients && ip.IsGlobalUnicast() && ip != n.at.Addr.Addr() && !slices.Contains(own, ip) && !slices.Contains(*list, target) {
			*list = append(*list, target)
		}
	}
}

// paths pings them.
func (n *clientNetwork) paths() reach.Paths {
	p := &n.m.Neighbours.pings
	return reach.Paths{Near: p.path(n.near...), Far: p.path(n.far...), Jumbo: n.jumbo}
}

// alive reports whether a client's machine answers, whatever its NFS client does.
func (n *clientNetwork) alive(ip netip.Addr) bool {
	if i := slices.IndexFunc(n.far, func(t pingTarget) bool { return t.ip == ip }); i >= 0 {
		return n.m.Neighbours.pings.path(n.far[i]) == reach.PathClear
	}
	return n.network != nil && n.network.State(ip) == reach.Reached
}

// describePaths says what is certainly wrong between a node and its clients, "" if nothing is.
func describePaths(node string, p reach.Paths) string {
	either := func(path reach.Path) bool { return p.Near == path || p.Far == path }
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
