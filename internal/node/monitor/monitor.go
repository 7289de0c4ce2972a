// Package monitor finds out at one node whether a volume's clients reach it. It probes the machines
// on the clients' networks, and calls the volume's addresses as a client does.
package monitor

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/clock"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
	"holdfast/internal/node/capacity"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
	"holdfast/internal/wire/rpc"
)

const (
	// portPatience is how long another program may have the volume's port: a predecessor that ends
	// needs a moment.
	portPatience = 200 * time.Millisecond
	// refreshEvery is how often the node looks whom there is on the clients' network.
	refreshEvery = 3 * time.Second
	// targetClients is how many clients are asked whether they are there.
	targetClients = 6
	// settleTime is how long a leader serves before others can tell whether its address answers.
	settleTime = 2 * time.Second
)

// Server is the server of the volume, at this node.
type Server interface {
	// Configured returns how the volume is configured. That is replaced, never changed.
	Configured() *config.VolumeSpec
	// State returns the cluster's state as far as this node knows it.
	State() *cluster.State
	// Status returns that of this node's member of the volume's group, which speaks of members by
	// the numbers of their nodes.
	Status() replica.Status
	// DiskTakes returns how long a write to the log usually takes.
	DiskTakes() time.Duration
	// Leader returns the node that leads, 0 if none is known, and a channel that is closed when
	// that changes.
	Leader() (node uint64, changed <-chan struct{})
	// IsServing reports whether this node answers clients.
	IsServing() bool
	// Conns returns the connections that clients have to this node.
	Conns() []*rpc.Conn
	// Clients returns where clients were connected from last, to whichever node.
	Clients() []netip.AddrPort
	// Contested reports whether another machine has the volume's first address, too.
	Contested() bool
	// PastObstacles returns the obstacles that follow from this node's recent failures as a leader.
	PastObstacles() peerreport.Obstacles
	// Doubt is called when this node leads and Observation suggests that clients may not reach it.
	Doubt()
	// Placed is told that there is something new to tell the leader; obstacles: it is about those.
	Placed(obstacles bool)
}

// Config is what a Monitor works with.
type Config struct {
	Volume uint32
	// Node is the number of this node, and name its name.
	Node       uint64
	Name       string
	Log        *slog.Logger
	Disk       *capacity.Disk
	Host       *address.Host
	Neighbours *Neighbours
	// PeerAddresses returns the addresses of the other nodes, as far as they are known.
	PeerAddresses func() []netip.Addr
}

// Monitor finds out whether a volume's clients could reach this node. It only reports facts:
// package placement decides what follows from them.
type Monitor struct {
	Config
	server Server
	clock  replica.Clock
	woken  chan struct{}
	work   sync.WaitGroup // those who ask the addresses

	// unbound is since when one of the volume's ports could not be had, in ns of the clock; 0: it
	// is, or was not wanted.
	unbound atomic.Int64
	now     atomic.Uint64 // obstacles
	since   atomic.Int64  // of there being any, in ns of the clock
	// This node leads, and a client was heard a moment ago; and it got answers, though there is
	// doubt whether clients reach the node.
	clientsHeard, clientsServed atomic.Bool
	view                        atomic.Pointer[reach.View]
	observation                 atomic.Pointer[reach.Observation]
	// path is what is wrong between this node, which leads, and its clients.
	path      atomic.Pointer[string]
	pathLasts clock.Lasting
	// networks are the networks of the addresses that move, the first one's first. Only run changes
	// the list, as a whole.
	networks atomic.Pointer[[]*clientNetwork]

	// What follows belongs to run.
	followed    *config.VolumeSpec // what networks are for
	listenCheck struct {           // the last answer of lacksListenAddress
		spec  *config.VolumeSpec
		beat  uint64
		lacks bool
	}
	keepalive  keepalive
	diskHealth diskHealth
	serving    time.Time // since when this node serves; zero if it does not
}

// New returns that of a server. Nothing is found out before Run.
func New(server Server, c Config) *Monitor {
	m := &Monitor{Config: c, server: server, clock: clock.System{}, woken: make(chan struct{}, 1)}
	m.view.Store(&reach.View{Up: true})
	m.networks.Store(&[]*clientNetwork{})
	return m
}

// EncodedView is what this node sees of the clients' network, for the leader.
func (m *Monitor) EncodedView() string { return string(m.view.Load().Encode()) }

// Observation returns what this node, as the leader, last saw of the clients' network; nil if it
// does not serve.
func (m *Monitor) Observation() *reach.Observation { return m.observation.Load() }

// Obstacles are why this node could not serve the volume's clients as others could.
func (m *Monitor) Obstacles() peerreport.Obstacles { return peerreport.Obstacles(m.now.Load()) }

// Hinders reports whether others should lead rather than this node.
func (m *Monitor) Hinders() bool { return m.Obstacles()&^peerreport.ObstaclePart != 0 }

// LacksPort reports whether another program has the volume's port.
func (m *Monitor) LacksPort() bool { return m.Obstacles()&peerreport.ObstaclePort != 0 }

// Wake has run look at once.
func (m *Monitor) Wake() {
	select {
	case m.woken <- struct{}{}:
	default:
	}
}

// Bound is told whether the volume's port could be had.
func (m *Monitor) Bound(err error) {
	if err == nil {
		m.unbound.Store(0)
	} else {
		m.unbound.CompareAndSwap(0, m.clock.MonotonicNS())
	}
}

// Run looks now and then, and when an interface changes, until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	beat := time.NewTimer(reach.Interval)
	defer beat.Stop()
	for {
		changed := m.look(ctx)
		beat.Reset(wait.UntilBeat(reach.Interval))
		select {
		case <-ctx.Done():
			for _, n := range *m.networks.Load() {
				n.end()
			}
			m.work.Wait()
			return
		case <-changed:
		case <-m.woken:
		case <-beat.C:
		}
	}
}

// look finds out how this node is placed, and reports it. The channel is closed when the interfaces
// may have changed.
func (m *Monitor) look(ctx context.Context) <-chan struct{} {
	spec := m.server.Configured()
	l := reach.Leader{Up: true}
	var o peerreport.Obstacles
	var changed <-chan struct{}
	for i, n := range m.follow(ctx, spec) {
		seen, lacks, next := n.look()
		if i == 0 {
			if l, o, changed = seen, lacks, next; l.Up {
				l.Paths = n.paths()
			}
			continue
		}
		// Others hear of it before this node acts on it, so that none is chosen that has lost the
		// same.
		if lacks != 0 || n.met && len(seen.Reached) == 0 {
			o |= peerreport.ObstaclePart
		}
		l.Partial = l.Partial || lacks != 0
	}
	if m.lacksListenAddress(spec) {
		o |= peerreport.ObstacleNetwork
		l.Up = false
	}
	if m.portTaken(spec) {
		o |= peerreport.ObstaclePort
		l.Hindered = true
	}
	o |= m.server.PastObstacles()
	if free, _, err := m.Disk.Space(); err == nil {
		o |= m.diskHealth.look(m.server.DiskTakes(), free, uint64(spec.Reserve))
	}
	view := reach.View{Up: l.Up, Own: l.Own, Reached: l.Reached, Paths: l.Paths}
	if networks := *m.networks.Load(); len(networks) > 0 {
		view.Answer = networks[0].check.get()
	}
	m.tell(o, &view)
	m.observe(&l, o)
	return changed
}

// follow has a network for each address that moves.
func (m *Monitor) follow(ctx context.Context, spec *config.VolumeSpec) []*clientNetwork {
	old := *m.networks.Load()
	if spec == m.followed {
		return old
	}
	m.followed = spec
	var next []*clientNetwork
	for _, at := range spec.Moving() {
		if i := slices.IndexFunc(old, func(n *clientNetwork) bool { return n.at == at }); i >= 0 {
			next = append(next, old[i])
		} else {
			next = append(next, newClientNetwork(ctx, m, at))
		}
	}
	for _, n := range old {
		if !slices.Contains(next, n) {
			n.end()
		}
	}
	m.networks.Store(&next)
	return next
}

// networkOf returns the network that a client's connection came by: the first one, unless it is to
// an address of another.
func (m *Monitor) networkOf(c *rpc.Conn) *clientNetwork {
	all := *m.networks.Load()
	for _, n := range all {
		if n.at.Addr == c.LocalAddr() {
			return n
		}
	}
	if len(all) == 0 {
		return nil
	}
	return all[0]
}

// Lacks says why clients do not reach this node by one of the further addresses, "" if they do or
// it is the first one, for which another node takes over if it can.
func (m *Monitor) Lacks(at config.Mount) string {
	for i, n := range *m.networks.Load() {
		if o := peerreport.Obstacles(n.lacks.Load()); i > 0 && n.at == at && o != 0 {
			return o.Describe(m.Name, at)
		}
	}
	return ""
}

// lacksListenAddress reports whether the machine has none of the addresses of a volume whose
// address does not move. A failover group may bring the address along.
func (m *Monitor) lacksListenAddress(spec *config.VolumeSpec) bool {
	if c, beat := &m.listenCheck, wait.Beats(refreshEvery); c.spec != spec || c.beat != beat {
		c.spec, c.beat = spec, beat
		c.lacks = spec.Group == "" && len(Foreign(spec)) == len(spec.MountAddrs())
	}
	return m.listenCheck.lacks
}

// portTaken reports whether another program has the volume's port.
func (m *Monitor) portTaken(spec *config.VolumeSpec) bool {
	since := m.unbound.Load()
	if since == 0 || m.clock.MonotonicNS()-since < int64(portPatience) {
		return false
	}
	taken := func(at netip.AddrPort) bool { return address.CheckPort(at) != nil }
	if spec.Address.Kind == config.AddressListen && !m.server.IsServing() && !slices.ContainsFunc(spec.MountAddrs(), taken) {
		m.unbound.Store(0) // only the leader listens there, and tries on
		return false
	}
	return true
}

// tell makes known how this node is placed, if that is news.
func (m *Monitor) tell(o peerreport.Obstacles, v *reach.View) {
	was, old := m.Obstacles(), m.view.Load()
	if o == was && string(old.Encode()) == string(v.Encode()) {
		return
	}
	m.view.Store(v)
	m.now.Store(uint64(o))
	if was == 0 {
		m.since.Store(m.clock.MonotonicNS())
	}
	if o != was {
		switch why := m.describe(o); {
		case o&^peerreport.ObstaclesMild != 0:
			m.Log.Warn("this node cannot serve the volume's clients", "why", why)
		case o != 0:
			m.Log.Warn("other nodes go before this one to serve the volume", "why", why)
		default:
			m.Log.Info("this node can serve the volume's clients as any other again")
		}
	}
	m.server.Placed(o != was)
}

// observe adds what only the leader can know, if this node leads, and publishes the result.
func (m *Monitor) observe(l *reach.Leader, o peerreport.Obstacles) {
	if !m.server.IsServing() {
		m.observation.Store(nil)
		m.serving = time.Time{}
		m.keepalive.keep(0)
		m.notePath("")
		m.clientsHeard.Store(false)
		m.clientsServed.Store(false)
		return
	}
	if m.serving.IsZero() {
		m.serving = time.Now()
	}
	l.Settled = time.Since(m.serving) > settleTime
	l.Contested = m.server.Contested()
	silent, strangers := m.members()
	lossy := l.Paths.Near == reach.PathUnsure || l.Paths.Near == reach.PathLossy
	doubt := lossy || len(l.Lost)+len(l.Doubtful) > 0 || m.doubts() || silent
	if networks := *m.networks.Load(); len(networks) > 0 && l.Up {
		first := networks[0]
		l.Clients = m.keepalive.look(func() []*rpc.Conn {
			return slices.DeleteFunc(m.server.Conns(), func(c *rpc.Conn) bool { return m.networkOf(c) != first || !strangers(machineOf(c)) })
		}, doubt, first.alive)
	}
	m.clientsHeard.Store(l.Clients == reach.ClientsHeard)
	m.clientsServed.Store(doubt && l.Clients == reach.ClientsHeard && time.Since(m.keepalive.served) < heardWithin)
	path := describePaths(m.Name, l.Paths)
	if l.Clients != reach.NoClients && m.keepalive.blocked > missedOne {
		m.notePath(reach.DescribeBlocked(m.Name))
	} else {
		m.notePath(path)
	}
	m.observation.Store(&reach.Observation{Leader: *l, Obstacles: m.describe(o), Path: path})
	if doubt || o != 0 || path != "" || l.Clients >= reach.ClientsSilent {
		m.server.Doubt()
	}
}

// members reports whether another member gets no answer from the volume's address, and returns a
// test for addresses that belong to no member.
func (m *Monitor) members() (silent bool, strangers func(netip.Addr) bool) {
	var own []reach.ID
	for _, p := range m.server.Status().Peers {
		told, _ := peerreport.Decode(p.Report)
		if view, known := reach.DecodeView([]byte(told.View)); known {
			own = append(own, view.Own...)
			silent = silent || view.Answer == reach.Silent
		}
	}
	return silent, func(ip netip.Addr) bool { return !slices.Contains(own, reach.IDOf(ip)) }
}

// ClientNode reports whether an address is that of another member, which asks this node as a client
// does.
func (m *Monitor) ClientNode(ip netip.Addr) bool {
	_, strangers := m.members()
	return !strangers(ip)
}
