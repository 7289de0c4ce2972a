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
// nodes, and another node must then lead. As in package volumeserver, package placement decides
// that from the members' views of the client network.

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
		return false // both are nodes, or both are clients
	}

	if a < clientStations {
		sender := n.world.byID[uint64(a)]
		return sender != nil && !sender.cable.sends()
	}
	receiver := n.world.byID[uint64(b)]
	return receiver != nil && !receiver.cable.hears()
}

// router is an address on the client network that always responds.
var router = netip.AddrFrom4([4]byte{203, 0, 113, 254})

// outer returns the node's own address on the client network.
func (n *simNode) outer() netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n.id)}) }

// reaches reports whether the node gets a response from an address on the client network.
func (n *simNode) reaches(ip netip.Addr) bool {
	if n.cable != plugged {
		return false
	}

	for _, other := range n.world.nodes {
		if other.outer() == ip {
			return other.cable == plugged && other.up != nil
		}
	}

	for _, client := range n.world.clients {
		if client.addr == ip {
			return !client.sleeping && !n.world.net.blockedEitherWay(station(n.id), client.station())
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

// These timings match package monitor.
const (
	settleTime    = 2 * sec        // how long other nodes take to report whether the address responds
	evidenceTime  = 700 * msec     // how long clients have to prove their presence
	maxTargets    = 2              // number of clients probed
	probeInterval = reach.Interval // between two probes
)

// probeClientNetwork periodically probes the client network, reports the result, and transfers
// leadership if another member has better connectivity.
func (sp *serverProcess) probeClientNetwork() {
	sp.after(int64(probeInterval), sp.probeClientNetwork)
	if sp.gate == nil || sp.failed != nil {
		return // a witness has no gateway and no clients
	}

	state := &sp.clientPathState
	node := sp.node
	if state.network == nil {
		state.network = reach.NewNetwork()
	}

	targets := sp.targets()
	state.network.Want(volumeID, targets)
	for _, ip := range state.network.NextProbes() {
		if node.reaches(ip) {
			state.network.RecordReply(ip)
		}
	}

	self := sp.probeResults(targets)
	sp.view = reach.View{Up: self.Up, Answer: sp.askAddress(), Own: self.Own, Reached: self.Reached}

	state.obstacles = state.history.Obstacles(sp.monotonic())
	if !self.Up {
		state.obstacles |= placement.NoCarrier
	} else if len(self.Reached)+len(self.Doubtful) == 0 {
		state.obstacles |= placement.Isolated
	}

	lowPriority := state.obstacles != 0
	sp.sendReport()
	sp.turn(func(member *core.Core, _ int64) {
		if lowPriority != state.lowPriority {
			state.lowPriority = lowPriority
			member.SetLowPriority(lowPriority || node.marked)
		}
	})

	sp.observe(&self)
	sp.place()
}

// probeResults sorts the targets by what their probes have shown.
func (sp *serverProcess) probeResults(targets []netip.Addr) reach.Leader {
	self := reach.Leader{Up: sp.node.cable != unplugged, Own: []reach.ID{reach.IDOf(sp.node.outer())}}
	for _, ip := range targets {
		switch sp.clientPathState.network.State(ip) {
		case reach.Reached:
			self.Reached = append(self.Reached, reach.IDOf(ip))
		case reach.Doubtful:
			self.Doubtful = append(self.Doubtful, reach.IDOf(ip))
		case reach.Lost:
			self.Lost = append(self.Lost, reach.IDOf(ip))
		}
	}
	return self
}

// sendReport sends the leader the process's view of the client network and of its disk.
func (sp *serverProcess) sendReport() {
	report := sp.fitness()
	report.Space = sp.diskShare.space
	sp.manual.Core.SetReport(report.Encode())
}

// targets returns the addresses to probe to assess a node's connectivity.
func (sp *serverProcess) targets() []netip.Addr {
	all := []netip.Addr{router}
	for _, other := range sp.world.nodes {
		if other != sp.node && !other.witness() {
			all = append(all, other.outer())
		}
	}
	for _, client := range sp.world.clients[:min(maxTargets, len(sp.world.clients))] {
		all = append(all, client.addr)
	}
	return all
}

// askAddress probes the volume's address as a client would, unless this node holds it.
func (sp *serverProcess) askAddress() reach.Answer {
	state := &sp.clientPathState
	holder := sp.world.addressHolder()
	if holder == nil || holder == sp.node {
		state.questions = reach.ProbeHistory{}
		return reach.NotAsked
	}

	answered := sp.node.cable == plugged && holder.cable == plugged && holder.pausedUntil <= sp.world.now
	state.questions.Record(answered)
	return state.questions.Answer()
}

// observe adds leader-only information to the process's view of the client network.
func (sp *serverProcess) observe(self *reach.Leader) {
	state := &sp.clientPathState
	if sp.phase() != serving.Serving {
		state.since = 0
		state.doubtful = 0
		state.observation = nil
		return
	}

	if state.since == 0 {
		state.since = sp.world.now
	}
	self.Settled = sp.world.now-state.since > settleTime

	doubt := len(self.Lost)+len(self.Doubtful) > 0 || slices.ContainsFunc(sp.raftStatus().Peers, findsAddressSilent)
	self.Clients = sp.evidence(doubt && self.Up)
	state.observation = &reach.Observation{Leader: *self}
}

// findsAddressSilent reports whether a peer gets no response from the volume's address.
func findsAddressSilent(peer core.PeerStatus) bool {
	report, _ := peerreport.Decode(peer.Report)
	view, _ := reach.DecodeView([]byte(report.View))
	return view.Answer == reach.Silent
}

// evidence reports whether the connected clients are present. It looks only while there is doubt
// about the node's connectivity, and gives them evidenceTime before it calls them silent.
func (sp *serverProcess) evidence(doubt bool) reach.Clients {
	state := &sp.clientPathState
	if !doubt {
		state.doubtful = 0
		return reach.NoClients
	}
	if state.doubtful == 0 {
		state.doubtful = sp.world.now
	}

	for _, conn := range sp.serve.conns {
		if sp.node.reaches(conn.client.addr) {
			return reach.ClientsHeard
		}
	}

	switch {
	case len(sp.serve.conns) == 0:
		return reach.NoClients
	case sp.world.now-state.doubtful < evidenceTime:
		return reach.ClientsAsked
	}
	return reach.ClientsSilent
}
