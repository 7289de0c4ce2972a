package monitor

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
	"holdfast/internal/node/peerreport"
)

// clientNetwork is the network that clients of one of the volume's addresses come by, as this node
// sees it.
type clientNetwork struct {
	m     *Monitor
	at    config.Mount
	check addressCheck
	stop  context.CancelFunc     // ends ask
	lacks atomic.Uint64          // obstacles there
	link  atomic.Pointer[string] // the interface towards the clients
	// inside: the node has an address of its own in the network, so that it can ask as a client
	// does.
	inside   atomic.Bool
	required requiredHosts

	// reaches: somebody in the network answered a moment ago.
	reaches atomic.Bool

	// What follows belongs to Monitor.Run.
	network   *reach.Network
	targets   []netip.Addr
	near, far []pingTarget
	jumbo     bool
	own       []reach.ID
	refreshed uint64    // at which beat of refreshEvery
	of        string    // the interface that the targets were found for
	met       bool      // somebody has answered since the interface came up
	cut       time.Time // since when nobody answers; zero if somebody does
	// onlyPartner is what asksOnlyPartner says of the targets.
	onlyPartner bool
}

// newClientNetwork makes one that asks the address until ctx ends or end is called.
func newClientNetwork(ctx context.Context, m *Monitor, at config.Mount) *clientNetwork {
	n := &clientNetwork{m: m, at: at}
	ctx, n.stop = context.WithCancel(ctx)
	wait.Go(ctx, &m.work, func() { n.ask(ctx) })
	return n
}

// end asks nobody any more.
func (n *clientNetwork) end() {
	n.stop()
	n.leaveNetwork()
}

// look finds out how this node is placed there. The channel is closed when the interfaces may have
// changed.
func (n *clientNetwork) look() (l reach.Leader, o peerreport.Obstacles, changed <-chan struct{}) {
	link, changed, err := n.m.Host.Interface(n.at.Prefix, n.at.Device)
	l.Up = true
	var none *address.DeviceError
	switch {
	case errors.As(err, &none):
		o, l.Up = peerreport.ObstacleNetwork, false
	case err == nil && !link.Up:
		o, l.Up = peerreport.ObstacleCarrier, false
	case err == nil:
		n.survey(link.Name, &l)
	}
	if !l.Up {
		n.leaveNetwork()
	}
	n.reaches.Store(len(l.Reached) > 0)
	n.met = l.Up && (n.met || len(l.Reached) > 0)
	n.wakeClients(len(l.Reached) > 0)
	if n.met && len(l.Reached)+len(l.Doubtful) == 0 && !n.onlyPartner {
		o |= peerreport.ObstacleAlone
	}
	n.lacks.Store(uint64(o))
	return l, o, changed
}

// wakeClients resets the connections of clients that were not heard while this node was cut off,
// when it is not any more: otherwise they continue only when they send again, which takes them the
// longer the longer it lasted.
func (n *clientNetwork) wakeClients(reached bool) {
	if !reached {
		if n.cut.IsZero() {
			n.cut = time.Now()
		}
		return
	}
	if !n.cut.IsZero() && time.Since(n.cut) > heardWithin && n.m.server.IsServing() {
		for _, c := range n.m.server.Conns() {
			if silent, ok := c.Silence(); ok && silent > heardWithin && n.m.networkOf(c) == n {
				c.Reset()
			}
		}
	}
	n.cut = time.Time{}
}

// survey fills in whom this node reaches by an interface.
func (n *clientNetwork) survey(device string, l *reach.Leader) {
	if beat, changed := wait.Beats(refreshEvery), device != n.of; changed || beat != n.refreshed {
		if changed {
			n.leaveNetwork()
			n.of, n.network = device, n.m.Neighbours.network(device)
			n.link.Store(&device)
		}
		n.refreshed = beat
		n.refresh(n.m.Neighbours.attachment(device, n.at.Prefix, changed))
	}
	l.Own = n.own
	for _, ip := range n.mustAnswer() {
		l.Must = append(l.Must, reach.IDOf(ip))
	}
	n.required.look(n.network, n.mustAnswer())
	for _, ip := range n.targets {
		id := reach.IDOf(ip)
		switch n.network.State(ip) {
		case reach.Reached:
			l.Reached = append(l.Reached, id)
		case reach.Doubtful:
			l.Doubtful = append(l.Doubtful, id)
		case reach.Lost:
			l.Lost = append(l.Lost, id)
		}
	}
}

// refresh finds out whom to ask: the other nodes, the gateway, and some clients.
func (n *clientNetwork) refresh(a attachment) {
	m, prefix := n.m, n.at.Prefix
	own := slices.DeleteFunc(slices.Clone(a.own), func(ip netip.Addr) bool { return ip == prefix.Addr() })
	n.inside.Store(len(own) > 0)
	if self := m.server.State().Node(m.Node); self != nil {
		if host, _, err := net.SplitHostPort(self.Peer); err == nil {
			if ip, err := netip.ParseAddr(host); err == nil {
				own = append(own, ip.Unmap())
			}
		}
	}
	n.own = n.own[:0:0]
	for _, ip := range own {
		n.own = append(n.own, reach.IDOf(ip))
	}
	all := slices.Concat(n.mustAnswer(), m.PeerAddresses(), a.gateways)
	known, clients := m.server.Clients(), 0
	n.choosePinged(a.mtu, known, own)
	for _, c := range known {
		if ip := c.Addr().Unmap(); clients < targetClients && prefix.Contains(ip) && !slices.Contains(all, ip) {
			all = append(all, ip)
			clients++
		}
	}
	all = slices.DeleteFunc(all, func(ip netip.Addr) bool { return slices.Contains(own, ip) || ip == prefix.Addr() })
	all = all[:min(len(all), reach.MaxTargets)]
	slices.SortFunc(all, netip.Addr.Compare)
	n.targets = slices.Compact(all)
	n.onlyPartner = asksOnlyPartner(m.server.State().IsPair(), n.targets, m.PeerAddresses())
	n.network.Want(n, n.targets)
}

// asksOnlyPartner reports whether a node of a pair has nobody to ask but the other one. Silence
// then says nothing against this node, and must not make it wait longer before it fences.
func asksOnlyPartner(pair bool, targets, peers []netip.Addr) bool {
	return pair && !slices.ContainsFunc(targets, func(ip netip.Addr) bool { return !slices.Contains(peers, ip) })
}

// mustAnswer are the addresses in the network that the leader must reach.
func (n *clientNetwork) mustAnswer() []netip.Addr {
	var all []netip.Addr
	for _, text := range n.m.server.Configured().MustAnswer {
		if ip, err := netip.ParseAddr(text); err == nil && n.at.Prefix.Contains(ip) {
			all = append(all, ip)
		}
	}
	return all
}

// leaveNetwork asks the neighbours no more.
func (n *clientNetwork) leaveNetwork() {
	if n.network != nil {
		n.network.Want(n, nil)
	}
	n.network, n.targets, n.of = nil, nil, ""
}
