package sim

import (
	"net/netip"
	"slices"

	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/server/peerreport"
	"holdfast/internal/server/placement"
)

// Clients use a separate network. A node can be cut off from it while still reaching the other
// nodes, and another node must then lead. As in package node, package placement decides that from
// the members' views of the client network.

// cable is the state of a node's link to the client network.
type cable uint8

const (
	plugged   cable = iota
	unplugged       // no carrier, which the node detects
	cut             // broken beyond the switch
	mute            // nothing gets out
	deaf            // nothing comes in
	cables
)

// sends and hears report whether outbound and inbound traffic get through.
func (c cable) sends() bool { return c == plugged || c == deaf }
func (c cable) hears() bool { return c == plugged || c == mute }

// outside reports whether a cable fault blocks traffic between a client and a node.
func (n *network) outside(a, b station) bool {
	if (a < clientStations) == (b < clientStations) {
		return false
	}
	if a < clientStations {
		o := n.w.byID[uint64(a)]
		return o != nil && !o.cable.sends()
	}
	o := n.w.byID[uint64(b)]
	return o != nil && !o.cable.hears()
}

// router is an address on the client network that always responds.
var router = netip.AddrFrom4([4]byte{203, 0, 113, 254})

// outer returns the node's own address on the client network.
func (n *node) outer() netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n.id)}) }

// reaches reports whether the node gets a response from an address on the client network.
func (n *node) reaches(ip netip.Addr) bool {
	if n.cable != plugged {
		return false
	}
	for _, o := range n.w.nodes {
		if o.outer() == ip {
			return o.cable == plugged && o.up != nil
		}
	}
	for _, c := range n.w.clients {
		if c.addr == ip {
			return !c.sleeping && !n.w.net.blocked(station(n.id), c.station()) && !n.w.net.blocked(c.station(), station(n.id))
		}
	}
	return ip == router
}

// clientPathState is a process's knowledge of the client network, as in monitor.Monitor.
type clientPathState struct {
	network     *reach.Network
	questions   reach.ProbeHistory
	history     placement.History
	observation *reach.Observation // nil while not serving
	obstacles   placement.Reasons
	since       int64 // when it started serving; 0 while not serving
	doubtful    int64 // since when the clients' presence has been uncertain; 0 if it is certain
	lowPriority bool
}

// These timings match package node.
const (
	settleTime    = 2 * sec        // how long other nodes take to report whether the address responds
	evidenceTime  = 700 * msec     // how long clients have to prove their presence
	maxTargets    = 2              // number of clients probed
	probeInterval = reach.Interval // between two probes
)

// probeClientNetwork periodically probes the client network, reports the result, and transfers
// leadership if another member has better connectivity.
func (l *serverProcess) probeClientNetwork() {
	l.after(int64(probeInterval), l.probeClientNetwork)
	if l.gate == nil || l.failed != nil {
		return
	}
	a, n := &l.clientPathState, l.n
	if a.network == nil {
		a.network = reach.NewNetwork()
	}
	targets := l.targets()
	a.network.Want(volumeID, targets)
	for _, ip := range a.network.NextProbes() {
		if n.reaches(ip) {
			a.network.RecordReply(ip)
		}
	}
	self := reach.Leader{Up: n.cable != unplugged, Own: []reach.ID{reach.IDOf(n.outer())}}
	for _, ip := range targets {
		switch a.network.State(ip) {
		case reach.Reached:
			self.Reached = append(self.Reached, reach.IDOf(ip))
		case reach.Doubtful:
			self.Doubtful = append(self.Doubtful, reach.IDOf(ip))
		case reach.Lost:
			self.Lost = append(self.Lost, reach.IDOf(ip))
		}
	}
	l.view = reach.View{Up: self.Up, Answer: l.askAddress(), Own: self.Own, Reached: self.Reached}
	a.obstacles = a.history.Obstacles(l.monotonic())
	if !self.Up {
		a.obstacles |= placement.NoCarrier
	} else if len(self.Reached)+len(self.Doubtful) == 0 {
		a.obstacles |= placement.Isolated
	}
	lowPriority := a.obstacles != 0
	l.sendReport()
	l.turn(func(member *core.Core, _ int64) {
		if lowPriority != a.lowPriority {
			a.lowPriority = lowPriority
			member.SetLowPriority(lowPriority || n.marked)
		}
	})
	l.observe(&self)
	l.place()
}

// sendReport sends the leader the process's view of the client network and of its disk.
func (l *serverProcess) sendReport() {
	r := l.fitness()
	r.Space = l.diskShare.space
	l.manual.Core.SetReport(r.Encode())
}

// targets returns the addresses to probe to assess a node's connectivity.
func (l *serverProcess) targets() []netip.Addr {
	all := []netip.Addr{router}
	for _, o := range l.w.nodes {
		if o != l.n && !o.witness() {
			all = append(all, o.outer())
		}
	}
	for _, c := range l.w.clients[:min(maxTargets, len(l.w.clients))] {
		all = append(all, c.addr)
	}
	return all
}

// askAddress probes the volume's address as a client would, unless this node holds it.
func (l *serverProcess) askAddress() reach.Answer {
	a, holder := &l.clientPathState, l.w.addressHolder()
	if holder == nil || holder == l.n {
		a.questions = reach.ProbeHistory{}
		return reach.NotAsked
	}
	a.questions.Record(l.n.cable == plugged && holder.cable == plugged && holder.pausedUntil <= l.w.now)
	return a.questions.Answer()
}

// observe adds leader-only information to the process's view of the client network.
func (l *serverProcess) observe(self *reach.Leader) {
	a := &l.clientPathState
	if l.phase() != serving.Serving {
		a.since = 0
		a.doubtful = 0
		a.observation = nil
		return
	}
	if a.since == 0 {
		a.since = l.w.now
	}
	self.Settled = l.w.now-a.since > settleTime
	doubt := len(self.Lost)+len(self.Doubtful) > 0 || slices.ContainsFunc(l.manual.Core.Status(l.n.clock()).Peers, func(p core.PeerStatus) bool {
		r, _ := peerreport.Decode(p.Report)
		view, _ := reach.DecodeView([]byte(r.View))
		return view.Answer == reach.Silent
	})
	self.Clients = l.evidence(doubt && self.Up)
	a.observation = &reach.Observation{Leader: *self}
}

// evidence reports whether the connected clients are present.
func (l *serverProcess) evidence(doubt bool) reach.Clients {
	a := &l.clientPathState
	if !doubt {
		a.doubtful = 0
		return reach.NoClients
	}
	if a.doubtful == 0 {
		a.doubtful = l.w.now
	}
	for _, c := range l.serve.conns {
		if l.n.reaches(c.client.addr) {
			return reach.ClientsHeard
		}
	}
	switch {
	case len(l.serve.conns) == 0:
		return reach.NoClients
	case l.w.now-a.doubtful < evidenceTime:
		return reach.ClientsAsked
	}
	return reach.ClientsSilent
}
