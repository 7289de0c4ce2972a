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
	"holdfast/internal/server/placement"
)

// clientNetwork is this node's view of the network through which clients reach one of the volume's
// addresses.
type clientNetwork struct {
	m         *Monitor
	at        config.Mount
	check     addressCheck
	stop      context.CancelFunc     // stops the goroutine that runs clientNetwork.ask
	obstacles atomic.Uint64          // obstacles on this network
	link      atomic.Pointer[string] // the interface facing the clients
	// inside is set if the node has its own address on the network, so that it can probe as a
	// client would.
	inside   atomic.Bool
	required requiredHosts

	// reaches is set if a host on the network responded recently.
	reaches atomic.Bool

	// The remaining fields are owned by Monitor.Run.
	network     *reach.Network
	targets     []netip.Addr
	near, far   []pingTarget
	jumbo       bool
	own         []reach.ID
	refreshBeat uint64    // the refreshInterval period in which the targets were last refreshed
	device      string    // the interface for which the targets were found
	met         bool      // a host has responded since the interface came up
	cutOffSince time.Time // when hosts stopped responding; zero while any host responds
	// onlyPartner caches the result of asksOnlyPartner for the targets.
	onlyPartner bool
}

// newClientNetwork returns a clientNetwork that probes the address until ctx is done or close is
// called.
func newClientNetwork(ctx context.Context, m *Monitor, at config.Mount) *clientNetwork {
	n := &clientNetwork{m: m, at: at}
	ctx, n.stop = context.WithCancel(ctx)
	wait.Go(ctx, &m.work, func() { n.ask(ctx) })
	return n
}

// close stops all probing.
func (n *clientNetwork) close() {
	n.stop()
	n.leaveNetwork()
}

// assess determines this node's connectivity on the network. The returned channel is closed when
// the interfaces may have changed.
func (n *clientNetwork) assess() (l reach.Leader, o placement.Reasons, changed <-chan struct{}) {
	link, changed, err := n.m.Host.Interface(n.at.Prefix, n.at.Device)
	l.Up = true
	var none *address.DeviceError
	switch {
	case errors.As(err, &none):
		o = placement.NoNetwork
		l.Up = false
	case err == nil && !link.Up:
		o = placement.NoCarrier
		l.Up = false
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
		o |= placement.Isolated
	}
	n.obstacles.Store(uint64(o))
	return l, o, changed
}

// wakeClients tracks whether this node is cut off. When connectivity returns, it resets the
// connections of clients that were silent in the meantime. Otherwise they would resume only at
// their next retransmission, whose delay grows with the length of the outage.
func (n *clientNetwork) wakeClients(reached bool) {
	if !reached {
		if n.cutOffSince.IsZero() {
			n.cutOffSince = time.Now()
		}
		return
	}
	if !n.cutOffSince.IsZero() && time.Since(n.cutOffSince) > heardWithin && n.m.server.IsServing() {
		for _, c := range n.m.server.Conns() {
			if silent, ok := c.Silence(); ok && silent > heardWithin && n.m.networkOf(c) == n {
				c.Reset()
			}
		}
	}
	n.cutOffSince = time.Time{}
}

// survey records in l which hosts this node can reach through an interface.
func (n *clientNetwork) survey(device string, l *reach.Leader) {
	if beat, changed := wait.Beats(refreshInterval), device != n.device; changed || beat != n.refreshBeat {
		if changed {
			n.leaveNetwork()
			n.device, n.network = device, n.m.Neighbors.network(device)
			n.link.Store(&device)
		}
		n.refreshBeat = beat
		n.refresh(n.m.Neighbors.attachment(device, n.at.Prefix, changed))
	}
	l.Own = n.own
	for _, ip := range n.mustAnswer() {
		l.Required = append(l.Required, reach.IDOf(ip))
	}
	n.required.update(n.network, n.mustAnswer())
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

// refresh selects the hosts to probe: the other nodes, the gateway, and some clients.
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
	if m.Neighbors.hasKernel() {
		n.choosePingTargets(a.mtu, known, own)
	}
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

// asksOnlyPartner reports whether a node of a pair has no host to probe except its partner. A lack
// of replies then does not show that this node is cut off, and must not delay fencing.
func asksOnlyPartner(pair bool, targets, peers []netip.Addr) bool {
	return pair && !slices.ContainsFunc(targets, func(ip netip.Addr) bool { return !slices.Contains(peers, ip) })
}

// mustAnswer returns the addresses on the network that the leader must reach.
func (n *clientNetwork) mustAnswer() []netip.Addr {
	var all []netip.Addr
	for _, text := range n.m.server.Configured().MustAnswer {
		if ip, err := netip.ParseAddr(text); err == nil && n.at.Prefix.Contains(ip) {
			all = append(all, ip)
		}
	}
	return all
}

// leaveNetwork stops probing the neighbors.
func (n *clientNetwork) leaveNetwork() {
	if n.network != nil {
		n.network.Want(n, nil)
	}
	n.network = nil
	n.targets = nil
	n.device = ""
}
