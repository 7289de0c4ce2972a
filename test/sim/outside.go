package sim

import (
	"net/netip"
	"slices"

	"holdfast/internal/network/reach"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/node/placement"
	"holdfast/internal/raft/replica"
)

// Clients come by a network of their own. A node can be cut off from it while the nodes reach each
// other: then another one has to lead. Package placement decides that, from what the members see of
// that network, as in package node.

// cable is how a node hangs on the clients' network.
type cable uint8

const (
	plugged   cable = iota
	unplugged       // without a carrier, which the node sees
	cut             // somewhere behind the switch
	mute            // nothing gets out
	deaf            // nothing comes in
	cables
)

// sends and hears report whether anything gets out, and in.
func (c cable) sends() bool { return c == plugged || c == deaf }
func (c cable) hears() bool { return c == plugged || c == mute }

// outside reports whether a cable lets nothing through between a client and a node.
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

// router is an address on the clients' network that always answers.
var router = netip.AddrFrom4([4]byte{203, 0, 113, 254})

// outer is the node's own address on the clients' network.
func (n *node) outer() netip.Addr { return netip.AddrFrom4([4]byte{203, 0, 113, byte(n.id)}) }

// reaches reports whether the node gets an answer from an address on the clients' network.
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

// approach is what a process knows of the clients' network, as monitor.Monitor does.
type approach struct {
	network     *reach.Network
	questions   reach.Questions
	history     placement.History
	observation *reach.Observation // nil while it does not serve
	obstacles   peerreport.Obstacles
	since       int64 // when it began to serve; 0 while it does not
	doubtful    int64 // since when there is doubt whether clients are there; 0 without
	reluctant   bool
}

// Times as in package node.
const (
	settleTime   = 2 * sec        // how long others take to tell whether the address answers
	evidenceTime = 700 * msec     // how long clients have to show that they are there
	maxTargets   = 2              // clients that are asked
	lookInterval = reach.Interval // between two looks
)

// lookOutside looks at the clients' network again and again, tells what it sees, and hands over
// where another member is better placed.
func (l *life) lookOutside() {
	l.after(int64(lookInterval), l.lookOutside)
	if l.gate == nil || l.failed != nil {
		return
	}
	a, n := &l.approach, l.n
	if a.network == nil {
		a.network = reach.NewNetwork()
	}
	targets := l.targets()
	a.network.Want(volumeID, targets)
	for _, ip := range a.network.Ask() {
		if n.reaches(ip) {
			a.network.Heard(ip)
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
		a.obstacles |= peerreport.ObstacleCarrier
	} else if len(self.Reached)+len(self.Doubtful) == 0 {
		a.obstacles |= peerreport.ObstacleAlone
	}
	reluctant := a.obstacles != 0
	l.sendReport()
	l.turn(func(core *replica.Core, _ int64) {
		if reluctant != a.reluctant {
			a.reluctant = reluctant
			core.SetReluctant(reluctant || n.marked)
		}
	})
	l.observe(&self)
	l.place()
}

// sendReport tells the leader what the process sees of the clients' network, and of its disk.
func (l *life) sendReport() {
	r := l.fitness()
	if d := l.n.shared; d != nil {
		if have, err := d.capacity.Usage(); err == nil {
			r.Free, r.Total, r.Below = have.Free, have.Total, have.Below(sharedReserve*diskScale)
			r.Files, r.AllFiles = have.Inodes.Free, have.Inodes.Total
		}
	}
	l.manual.Core.SetReport(r.Encode())
}

// targets are the addresses whose answers tell how well a node is placed.
func (l *life) targets() []netip.Addr {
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

// askAddress asks the volume's address as a client does, unless it is here.
func (l *life) askAddress() reach.Answer {
	a, holder := &l.approach, l.w.addressHolder()
	if holder == nil || holder == l.n {
		a.questions = reach.Questions{}
		return reach.NotAsked
	}
	a.questions.Note(l.n.cable == plugged && holder.cable == plugged && holder.pausedUntil <= l.w.now)
	return a.questions.Answer()
}

// observe adds what only a leader knows to what the process sees of the clients' network.
func (l *life) observe(self *reach.Leader) {
	a := &l.approach
	if l.phase() != serving.Serving {
		a.since, a.doubtful, a.observation = 0, 0, nil
		return
	}
	if a.since == 0 {
		a.since = l.w.now
	}
	self.Settled = l.w.now-a.since > settleTime
	doubt := len(self.Lost)+len(self.Doubtful) > 0 || slices.ContainsFunc(l.manual.Core.Status(l.n.clock()).Peers, func(p replica.PeerStatus) bool {
		r, _ := peerreport.Decode(p.Report)
		view, _ := reach.DecodeView([]byte(r.View))
		return view.Answer == reach.Silent
	})
	self.Clients = l.evidence(doubt && self.Up)
	a.observation = &reach.Observation{Leader: *self}
}

// evidence is whether clients that are connected are there.
func (l *life) evidence(doubt bool) reach.Clients {
	a := &l.approach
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
