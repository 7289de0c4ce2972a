package sim

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/core"
	"holdfast/internal/raft/transport"
)

// station is a link endpoint: a node ID, or a client number offset by clientStations.
type station uint64

const clientStations = 100

// network carries messages between stations. Each cut affects one direction.
type network struct {
	world *World
	links map[[2]station]stream
	cut   map[[2]station]bool
	// Probabilities that a message between nodes is lost, duplicated or delayed.
	drop, dup, slow float64
	// lag is added to every message's delay, plus a random amount of jitter.
	lag, jitter int64
}

// init resets the network to one without faults. The links keep their random sources, so that they
// do not repeat their draws after each heal.
func (n *network) init(world *World) {
	*n = network{world: world, links: n.links, cut: map[[2]station]bool{}, jitter: 400 * usec}
	if n.links == nil {
		n.links = map[[2]station]stream{}
	}
}

// heal removes all network faults.
func (n *network) heal() {
	n.init(n.world)
	for _, other := range n.world.all {
		other.cable = plugged
	}
}

// blocked reports whether traffic from a to b is blocked.
func (n *network) blocked(a, b station) bool { return n.cut[[2]station{a, b}] || n.outside(a, b) }

// blockedEitherWay reports whether traffic between a and b is blocked in at least one direction.
func (n *network) blockedEitherWay(a, b station) bool { return n.blocked(a, b) || n.blocked(b, a) }

// sever cuts the link from a to b.
func (n *network) sever(a, b station) {
	if a != b {
		n.cut[[2]station{a, b}] = true
	}
}

// link returns the random source for traffic from a to b.
func (n *network) link(a, b station) stream {
	rng, ok := n.links[[2]station{a, b}]
	if !ok {
		rng = n.world.stream("link", uint64(a), uint64(b))
		n.links[[2]station{a, b}] = rng
	}
	return rng
}

// delay draws how long a message from a to b takes.
func (n *network) delay(a, b station) int64 {
	return 50*usec + n.lag + n.link(a, b).Int64N(n.jitter+1)
}

// send sends a Raft message.
func (n *network) send(msg raftpb.Message) {
	world := n.world
	world.note("send", msg.From, msg.To, uint64(msg.Type), msg.Term, msg.Index, msg.Commit)
	if ack, ok := forgeAck(msg); ok && world.cfg.Mutation == AckBeforeMajority && world.chaos {
		world.after(0, func() {
			world.byID[msg.From].input(func(server *serverProcess) {
				server.turn(func(member *core.Core, now int64) { member.Step(now, ack) })
			})
		})
	}

	from := station(msg.From)
	to := station(msg.To)
	link := n.link(from, to)
	if n.blocked(from, to) || link.chance(n.drop) || world.cascading.drops(&msg) {
		return
	}
	if msg.Type == transport.MsgPassed {
		world.stats.Passed += len(msg.Entries)
	}

	copies := 1
	if link.chance(n.dup) {
		copies = 2
	}
	for range copies {
		delay := n.delay(from, to)
		if link.chance(n.slow) {
			delay += link.Int64N(500 * msec)
		}
		world.after(delay, func() {
			if n.blocked(from, to) {
				return // the link was cut while the message was on its way
			}

			world.byID[msg.To].input(func(server *serverProcess) {
				// As on a real network, each delivery gets slices of its own.
				received := msg
				received.Context = slices.Clone(msg.Context)
				received.Entries = slices.Clone(msg.Entries)
				server.turn(func(member *core.Core, now int64) { member.Step(now, received) })
			})
		})
	}
}

// pipe is one direction of a stream connection. Data arrives in order or not at all.
type pipe struct {
	world    *World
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

// move sends the first record of the queue on its way, unless one is in transit.
func (p *pipe) move() {
	if p.moving || p.closed || len(p.queue) == 0 {
		return
	}

	p.moving = true
	delay := p.world.net.delay(p.from, p.to)
	if p.world.net.link(p.from, p.to).chance(p.world.net.drop) {
		delay += stallRetry // a stream loses nothing, but has to retransmit
	}
	p.world.after(delay, p.arrive)
}

// arrive delivers the record in transit as soon as the link allows.
func (p *pipe) arrive() {
	if p.closed {
		return
	}
	if p.world.net.blocked(p.from, p.to) {
		p.world.after(stallRetry, p.arrive)
		return
	}

	record := p.queue[0]
	p.queue = p.queue[1:]
	p.moving = false
	p.deliver(record)
	p.move()
}
