package sim

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
)

// station is a link endpoint: a node ID, or a client number offset by clientStations.
type station uint64

const clientStations = 100

// network carries messages between stations. Each cut affects one direction.
type network struct {
	w     *World
	links map[[2]station]stream
	cut   map[[2]station]bool
	// Probabilities that a message between nodes is lost, duplicated or delayed.
	drop, dup, slow float64
	// lag is added to every message's delay, plus a random amount of jitter.
	lag, jitter int64
}

func (n *network) init(w *World) {
	*n = network{w: w, links: n.links, cut: map[[2]station]bool{}, jitter: 400 * usec}
	if n.links == nil {
		n.links = map[[2]station]stream{}
	}
}

// heal removes all network faults.
func (n *network) heal() {
	n.init(n.w)
	for _, o := range n.w.all {
		o.cable = plugged
	}
}

// blocked reports whether traffic from a to b is blocked.
func (n *network) blocked(a, b station) bool { return n.cut[[2]station{a, b}] || n.outside(a, b) }

// sever cuts the link from a to b.
func (n *network) sever(a, b station) {
	if a != b {
		n.cut[[2]station{a, b}] = true
	}
}

// link returns the random source for traffic from a to b.
func (n *network) link(a, b station) stream {
	s, ok := n.links[[2]station{a, b}]
	if !ok {
		s = n.w.stream("link", uint64(a), uint64(b))
		n.links[[2]station{a, b}] = s
	}
	return s
}

// delay draws how long a message from a to b takes.
func (n *network) delay(a, b station) int64 {
	return 50*usec + n.lag + n.link(a, b).Int64N(n.jitter+1)
}

// send sends a Raft message.
func (n *network) send(m raftpb.Message) {
	w := n.w
	w.note("send", m.From, m.To, uint64(m.Type), m.Term, m.Index, m.Commit)
	if ack, ok := forgeAck(m); ok && w.cfg.Mutation == AckBeforeMajority && w.chaos {
		w.after(0, func() {
			w.byID[m.From].input(func(l *serverProcess) { l.turn(func(member *core.Core, now int64) { member.Step(now, ack) }) })
		})
	}
	a, b := station(m.From), station(m.To)
	link := n.link(a, b)
	if n.blocked(a, b) || link.chance(n.drop) {
		return
	}
	copies := 1
	if link.chance(n.dup) {
		copies = 2
	}
	for range copies {
		d := n.delay(a, b)
		if link.chance(n.slow) {
			d += link.Int64N(500 * msec)
		}
		w.after(d, func() {
			if n.blocked(a, b) {
				return
			}
			to := w.byID[m.To]
			to.input(func(l *serverProcess) {
				c := m
				c.Context = slices.Clone(m.Context)
				c.Entries = slices.Clone(m.Entries)
				l.turn(func(member *core.Core, now int64) { member.Step(now, c) })
			})
		})
	}
}

// pipe is one direction of a stream connection. Data arrives in order or not at all.
type pipe struct {
	w        *World
	from, to station
	queue    [][]byte
	moving   bool
	closed   bool
	deliver  func(record []byte)
}

// stallRetry is the retransmission interval of a blocked stream, as in TCP.
const stallRetry = 40 * msec

func (p *pipe) put(record []byte) {
	if p.closed {
		return
	}
	p.queue = append(p.queue, record)
	p.move()
}

func (p *pipe) move() {
	if p.moving || p.closed || len(p.queue) == 0 {
		return
	}
	p.moving = true
	d := p.w.net.delay(p.from, p.to)
	if p.w.net.link(p.from, p.to).chance(p.w.net.drop) {
		d += stallRetry
	}
	p.w.after(d, p.arrive)
}

func (p *pipe) arrive() {
	if p.closed {
		return
	}
	if p.w.net.blocked(p.from, p.to) {
		p.w.after(stallRetry, p.arrive)
		return
	}
	record := p.queue[0]
	p.queue = p.queue[1:]
	p.moving = false
	p.deliver(record)
	p.move()
}
