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
	monitor   *Monitor
	mount     config.Mount
	check     addressCheck
	stop      context.CancelFunc     // stops the goroutine that runs clientNetwork.ask
	obstacles atomic.Uint64          // obstacles on this network
	link      atomic.Pointer[string] // the interface facing the clients
	// hasOwnAddress is set if the node has its own address on the network, so that it can probe as
	// a client would.
	hasOwnAddress atomic.Bool
	required      requiredHosts

	// hostResponded is set if a host on the network responded recently.
	hostResponded atomic.Bool

	// The remaining fields are owned by Monitor.Run.
	network                 *reach.Network
	targets                 []netip.Addr
	nearTargets, farTargets []pingTarget
	jumbo                   bool
	ownIDs                  []reach.ID
	refreshBeat             uint64    // the refreshInterval period in which the targets were last refreshed
	device                  string    // the interface for which the targets were found
	everReached             bool      // a host has responded since the interface came up
	cutOffSince             time.Time // when hosts stopped responding; zero while any host responds
	// onlyPartner caches the result of asksOnlyPartner for the targets.
	onlyPartner bool
}

// newClientNetwork returns a clientNetwork that probes the address until ctx is done or close is
// called.
func newClientNetwork(ctx context.Context, monitor *Monitor, mount config.Mount) *clientNetwork {
	network := &clientNetwork{monitor: monitor, mount: mount}
	ctx, network.stop = context.WithCancel(ctx)
	wait.Go(ctx, &monitor.work, func() { network.ask(ctx) })
	return network
}

// close stops all probing.
func (n *clientNetwork) close() {
	n.stop()
	n.leaveNetwork()
}

// assess determines this node's connectivity on the network. It runs on every member, although its
// observations have the type reach.Leader. obstacles are the reasons why this node could not serve
// clients there. The returned channel is closed when the interfaces may have changed.
func (n *clientNetwork) assess() (observed reach.Leader, obstacles placement.Reasons, changed <-chan struct{}) {
	link, changed, err := n.monitor.Host.Interface(n.mount.Prefix, n.mount.Device)

	// A failure to list the interfaces is no evidence of a fault, so it leaves Up set.
	observed.Up = true
	var noDevice *address.DeviceError
	switch {
	case errors.As(err, &noDevice):
		obstacles = placement.NoNetwork
		observed.Up = false
	case err == nil && !link.Up:
		obstacles = placement.NoCarrier
		observed.Up = false
	case err == nil:
		n.survey(link.Name, &observed)
	}
	if !observed.Up {
		n.leaveNetwork()
		n.everReached = false
	}

	reachesAny := len(observed.Reached) > 0
	n.hostResponded.Store(reachesAny)
	if reachesAny {
		n.everReached = true
	}
	n.wakeClients(reachesAny)

	// Silence shows that this node is cut off only if some host has responded before. If the only
	// host is the other node of a pair, that node may just as well be down.
	allSilent := !reachesAny && len(observed.Doubtful) == 0
	if n.everReached && allSilent && !n.onlyPartner {
		obstacles |= placement.Isolated
	}
	n.obstacles.Store(uint64(obstacles))
	return observed, obstacles, changed
}

// wakeClients tracks whether this node is cut off. When connectivity returns, it resets the
// connections of clients that were silent in the meantime. Otherwise they would resume only at
// their next retransmission, whose delay grows with the length of the outage. reached says whether
// any host on the network responds now.
func (n *clientNetwork) wakeClients(reached bool) {
	if !reached {
		if n.cutOffSince.IsZero() {
			n.cutOffSince = time.Now()
		}
		return
	}

	wasCutOff := !n.cutOffSince.IsZero() && time.Since(n.cutOffSince) > heardWithin
	if wasCutOff && n.monitor.server.IsServing() {
		for _, conn := range n.monitor.server.Conns() {
			silence, ok := conn.Silence()
			if ok && silence > heardWithin && n.monitor.networkOf(conn) == n {
				conn.Reset()
			}
		}
	}
	n.cutOffSince = time.Time{}
}

// survey records in observed which hosts this node can reach through an interface.
func (n *clientNetwork) survey(device string, observed *reach.Leader) {
	beat := wait.Beats(refreshInterval)
	changed := device != n.device
	if changed {
		n.leaveNetwork()
		n.device = device
		n.network = n.monitor.Neighbors.network(device)
		n.link.Store(&device)
	}

	// The hosts to probe are selected again once in every refreshInterval.
	if changed || beat != n.refreshBeat {
		n.refreshBeat = beat
		n.refresh(n.monitor.Neighbors.attachment(device, n.mount.Prefix, changed))
	}

	observed.Own = n.ownIDs
	for _, ip := range n.mustAnswer() {
		observed.Required = append(observed.Required, reach.IDOf(ip))
	}
	n.required.update(n.network, n.mustAnswer())

	for _, ip := range n.targets {
		id := reach.IDOf(ip)
		switch n.network.State(ip) {
		case reach.Reached:
			observed.Reached = append(observed.Reached, id)
		case reach.Doubtful:
			observed.Doubtful = append(observed.Doubtful, id)
		case reach.Lost:
			observed.Lost = append(observed.Lost, id)
		}
	}
}

// refresh selects the hosts to probe: the other nodes, the gateway, and some clients.
func (n *clientNetwork) refresh(attached attachment) {
	monitor := n.monitor
	prefix := n.mount.Prefix
	volumeAddr := prefix.Addr()

	// The volume's address moves between the nodes, so it does not count as this node's own.
	own := slices.Clone(attached.ownAddrs)
	own = slices.DeleteFunc(own, func(ip netip.Addr) bool { return ip == volumeAddr })
	n.hasOwnAddress.Store(len(own) > 0)

	// The other members probe this node at its peer address, so that counts as its own too.
	if ip, ok := monitor.ownPeerAddr(); ok {
		own = append(own, ip)
	}

	// Published views share the old list, so its memory must not be reused.
	n.ownIDs = n.ownIDs[:0:0]
	for _, ip := range own {
		n.ownIDs = append(n.ownIDs, reach.IDOf(ip))
	}

	targets := slices.Concat(n.mustAnswer(), monitor.PeerAddresses(), attached.gateways)
	clients := monitor.server.Clients()
	if monitor.Neighbors.hasKernel() {
		n.choosePingTargets(attached.mtu, clients, own)
	}
	targets = appendClients(targets, clients, prefix)

	// The list is cut before it is sorted, so that clients are the first to be left out.
	targets = slices.DeleteFunc(targets, func(ip netip.Addr) bool {
		return slices.Contains(own, ip) || ip == volumeAddr
	})
	targets = targets[:min(len(targets), reach.MaxTargets)]
	slices.SortFunc(targets, netip.Addr.Compare)

	n.targets = slices.Compact(targets)
	n.onlyPartner = asksOnlyPartner(monitor.server.State().IsPair(), n.targets, monitor.PeerAddresses())
	n.network.Want(n, n.targets)
}

// ownPeerAddr returns the address at which the other nodes reach this one, unless it is a host
// name.
func (m *Monitor) ownPeerAddr() (netip.Addr, bool) {
	self := m.server.State().Node(m.Node)
	if self == nil {
		return netip.Addr{}, false
	}

	host, _, err := net.SplitHostPort(self.Peer)
	if err != nil {
		return netip.Addr{}, false
	}
	ip, err := netip.ParseAddr(host)
	return ip.Unmap(), err == nil
}

// appendClients adds up to targetClients of the clients in a network to targets.
func appendClients(targets []netip.Addr, clients []netip.AddrPort, network netip.Prefix) []netip.Addr {
	added := 0
	for _, client := range clients {
		ip := client.Addr().Unmap()
		if added < targetClients && network.Contains(ip) && !slices.Contains(targets, ip) {
			targets = append(targets, ip)
			added++
		}
	}
	return targets
}

// asksOnlyPartner reports whether a node of a pair has no host to probe except its partner. A lack
// of replies then does not show that this node is cut off, and must not delay fencing.
func asksOnlyPartner(pair bool, targets, peers []netip.Addr) bool {
	isOtherHost := func(ip netip.Addr) bool { return !slices.Contains(peers, ip) }
	return pair && !slices.ContainsFunc(targets, isOtherHost)
}

// mustAnswer returns the addresses on the network that the leader must reach.
func (n *clientNetwork) mustAnswer() []netip.Addr {
	var all []netip.Addr
	for _, text := range n.monitor.server.Configured().MustAnswer {
		if ip, err := netip.ParseAddr(text); err == nil && n.mount.Prefix.Contains(ip) {
			all = append(all, ip)
		}
	}
	return all
}

// leaveNetwork stops probing the neighbors.
func (n *clientNetwork) leaveNetwork() {
	if n.network != nil {
		n.network.Want(n, nil) // withdraws this volume's targets
	}
	n.network = nil
	n.targets = nil
	n.device = ""
}
