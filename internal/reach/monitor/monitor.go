// Package monitor finds out at one node whether a volume's clients reach it, as package reach
// judges that: it asks those on the clients' networks, and the volume's addresses as a client does.
package monitor

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/address"
	"holdfast/internal/capacity"
	"holdfast/internal/clock"
	"holdfast/internal/cluster"
	"holdfast/internal/config"
	"holdfast/internal/peerreport"
	"holdfast/internal/reach"
	"holdfast/internal/replica"
	"holdfast/internal/rpc"
	"holdfast/internal/wait"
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
	// Stalled reports whether this node did not answer clients a while ago.
	Stalled() bool
	// HandOver gives the lead to a node, or up if that fails.
	HandOver(ctx context.Context, to uint64, why string) error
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

// Monitor watches how a volume's clients come to this node: it finds out whether they could, tells
// the leader, and hands the lead over where they reach another member only. Package reach has the
// reasons.
type Monitor struct {
	Config
	server Server
	clock  clock.System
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
	// path is what is wrong between this node, which leads, and its clients.
	path      atomic.Pointer[string]
	pathLasts clock.Lasting
	// networks are the networks of the addresses that move, the first one's first. Only run changes
	// the list, as a whole.
	networks atomic.Pointer[[]*clientNetwork]

	// What follows belongs to run.
	followed   *config.VolumeSpec // what networks are for
	judge      reach.Judge
	keepalive  keepalive
	diskHealth diskHealth
	serving    time.Time // since when this node serves; zero if it does not
}

// New returns that of a server. Nothing is found out before Run.
func New(server Server, c Config) *Monitor {
	m := &Monitor{Config: c, server: server, woken: make(chan struct{}, 1)}
	m.view.Store(&reach.View{Up: true})
	m.networks.Store(&[]*clientNetwork{})
	return m
}

// EncodedView is what this node sees of the clients' network, for the leader.
func (m *Monitor) EncodedView() string { return string(m.view.Load().Encode()) }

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

// look finds out how this node is placed, tells it, and acts on it. The channel is closed when the
// interfaces may have changed.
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
	if m.portTaken(spec) {
		o |= peerreport.ObstaclePort
		l.Hindered = true
	}
	now := time.Duration(m.clock.MonotonicNS())
	if m.judge.Shunned(now) {
		o |= peerreport.ObstacleShunned
	}
	if m.server.Stalled() {
		o |= peerreport.ObstacleStalled
	}
	if free, _, err := m.Disk.Space(); err == nil {
		o |= m.diskHealth.look(m.server.DiskTakes(), free, uint64(spec.Reserve))
	}
	view := reach.View{Up: l.Up, Own: l.Own, Reached: l.Reached, Paths: l.Paths}
	if networks := *m.networks.Load(); len(networks) > 0 {
		view.Answer = networks[0].check.get()
	}
	m.tell(o, &view)
	m.lead(ctx, now, &l, o)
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

// lead gives the lead to a member that clients reach better, if this node has it.
func (m *Monitor) lead(ctx context.Context, now time.Duration, l *reach.Leader, o peerreport.Obstacles) {
	if !m.server.IsServing() {
		m.serving = time.Time{}
		m.keepalive.keep(0)
		m.notePath("")
		m.clientsHeard.Store(false)
		m.clientsServed.Store(false)
		return
	}
	if m.serving.IsZero() {
		m.serving = time.Now()
		m.judge.Leads(now)
	}
	l.Settled = time.Since(m.serving) > settleTime
	l.Contested = m.server.Contested()
	others, strangers := m.members()
	lossy := l.Paths.Near == reach.PathUnsure || l.Paths.Near == reach.PathLossy
	doubt := lossy || len(l.Lost)+len(l.Doubtful) > 0 || m.doubts() || slices.ContainsFunc(others, func(other reach.Member) bool { return other.View.Answer == reach.Silent })
	if networks := *m.networks.Load(); len(networks) > 0 && l.Up {
		first := networks[0]
		l.Clients = m.keepalive.look(func() []*rpc.Conn {
			return slices.DeleteFunc(m.server.Conns(), func(c *rpc.Conn) bool { return m.networkOf(c) != first || !strangers(machineOf(c)) })
		}, doubt, first.alive)
	}
	m.clientsHeard.Store(l.Clients == reach.ClientsHeard)
	m.clientsServed.Store(doubt && l.Clients == reach.ClientsHeard && time.Since(m.keepalive.served) < heardWithin)
	if l.Clients != reach.NoClients && m.keepalive.blocked > missedOne {
		m.notePath(m.because(reach.Blocked, l, o))
	} else {
		m.notePath(describePaths(m.Name, l.Paths))
	}
	to, why := m.judge.Decide(now, l, others)
	if why == reach.Stay {
		return
	}
	text := m.because(why, l, o)
	m.Log.Warn("another node takes over, as clients do not reach this one", "to", m.server.State().NodeName(to), "why", text)
	if err := m.server.HandOver(ctx, to, text); err != nil {
		m.Log.Warn("the lead stays where clients do not reach it; trying on", "err", err)
	}
	m.judge.Moved(now, why)
}

// members are the others as package reach wants them, the preferred ones first, and a test for
// addresses that are not theirs.
func (m *Monitor) members() (all []reach.Member, strangers func(netip.Addr) bool) {
	state := m.server.State()
	v := state.VolumeByID(m.Volume)
	if v == nil {
		return nil, func(netip.Addr) bool { return true }
	}
	peers := make(map[uint64]*replica.PeerStatus)
	var ids []uint64
	for _, p := range m.server.Status().Peers {
		peers[p.ID.Node()] = &p
		ids = append(ids, p.ID.Node())
	}
	var own []reach.ID
	for _, id := range state.Ranked(v.Resource(), ids) {
		p, node := peers[id], state.Node(id)
		o := peerreport.ObstaclesOf(p)
		member := reach.Member{
			Node: id, Able: peerreport.CanLead(p) && o&^peerreport.ObstaclesMild == 0 && node != nil && !node.Standby && !node.Leaving,
			Shunned: o != 0, Partial: o&peerreport.ObstaclePart != 0,
		}
		told, _ := peerreport.Decode(p.Report)
		if member.View, member.Known = reach.DecodeView([]byte(told.View)); member.Known {
			own = append(own, member.View.Own...)
		}
		member.Known = member.Known && p.Active // what it saw before it was lost says nothing of now
		all = append(all, member)
	}
	return all, func(ip netip.Addr) bool { return !slices.Contains(own, reach.IDOf(ip)) }
}

// because says why this node gives up the lead.
func (m *Monitor) because(why reach.Reason, l *reach.Leader, o peerreport.Obstacles) string {
	name := m.Name
	switch why {
	case reach.CutOff:
		return fmt.Sprintf("node %s is cut off from the clients' network", name)
	case reach.BrokenPath:
		return cmp.Or(describePaths(name, l.Paths), "packets of full size do not get between node "+name+" and clients")
	case reach.Blocked:
		return "nothing arrives at node " + name + " on the connections of clients, though their machines answer"
	case reach.Unanswerable:
		return fmt.Sprintf("clients got no answer from %s at node %s", m.server.Configured().MountAddr(), name)
	}
	return m.describe(o)
}

// ClientNode reports whether an address is that of another member, which asks this node as a client
// does.
func (m *Monitor) ClientNode(ip netip.Addr) bool {
	_, strangers := m.members()
	return !strangers(ip)
}
