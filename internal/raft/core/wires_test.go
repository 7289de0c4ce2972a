package core

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/raft/transport"
)

// wires replaces a sim's network by links that have a rate. Each node has one full-duplex port,
// which its connections share equally, as TCP makes them do. As in the transport, entries have a
// connection of their own, and the messages on a connection stay in order.
//
// The sim's messages are small, so rates are in full messages per second. With messages of 1 MiB, a
// rate of 110 is that of 1 Gbit/s.
type wires struct {
	s     *sim
	flows []*flow
	// portRate is the rate of each port. linkRate lowers that of single links.
	portRate float64
	linkRate map[link]float64
	// distance is the extra time that the messages from or to a node take.
	distance map[uint64]time.Duration
}

// flow is the connection for entries from one node to another.
type flow struct {
	link
	queue []*raftpb.Message
	// credit is how much of the first message has been carried, and carried is the total, in bytes.
	credit, carried float64
}

const (
	simMessageBytes = 512
	wireStep        = simMS / 2
	wireLatency     = 100 * time.Microsecond
)

func (s *sim) useWires(portRate float64) {
	s.wires = &wires{s: s, portRate: portRate, linkRate: map[link]float64{}, distance: map[uint64]time.Duration{}}
	s.steady = true
	s.wires.step()
}

func (w *wires) flow(path link) *flow {
	at := slices.IndexFunc(w.flows, func(f *flow) bool { return f.link == path })
	if at < 0 {
		at = len(w.flows)
		w.flows = append(w.flows, &flow{link: path})
	}
	return w.flows[at]
}

// send sends a message. A cut link loses heartbeats, and stalls entries as TCP does.
func (w *wires) send(msg raftpb.Message) {
	path := link{from: msg.From, to: msg.To}
	isBulk := msg.Type == raftpb.MsgApp || msg.Type == transport.MsgPassed
	switch {
	case w.s.byID[msg.To].core == nil:
	case isBulk:
		from := w.s.byID[msg.From]
		from.sending = append(from.sending, &msg)
		w.flow(path).queue = append(w.flow(path).queue, &msg)
	case !w.s.cut[[2]uint64{msg.From, msg.To}]:
		w.arrive(msg)
	}
}

// arrive delivers a message that has left its sender.
func (w *wires) arrive(msg raftpb.Message) {
	to := w.s.byID[msg.To]
	latency := wireLatency + w.distance[msg.From] + w.distance[msg.To]
	w.s.after(int64(latency), func() { to.receive(msg) })
}

// step carries what the ports allow in one wireStep.
func (w *wires) step() {
	defer w.s.after(wireStep, w.step)

	var active []*flow
	for _, f := range w.flows {
		from := w.s.byID[f.from]
		to := w.s.byID[f.to]
		if from.core == nil || to.core == nil {
			f.queue = nil
		}

		stalled := w.s.now < max(from.paused, to.paused) || w.s.cut[[2]uint64{f.from, f.to}]
		if len(f.queue) > 0 && !stalled {
			active = append(active, f)
		}
	}

	// The slowest flows take their share first, and leave the rest to the others.
	limit := func(f *flow) float64 {
		if rate, ok := w.linkRate[f.link]; ok {
			return rate
		}
		return math.Inf(1)
	}
	slices.SortStableFunc(active, func(a, b *flow) int { return int(min(limit(a), 1e6) - min(limit(b), 1e6)) })

	sent := map[uint64]float64{}
	received := map[uint64]float64{}
	for i, f := range active {
		var senders, receivers float64
		for _, other := range active[i:] {
			if other.from == f.from {
				receivers++
			}
			if other.to == f.to {
				senders++
			}
		}

		rate := min((w.portRate-sent[f.from])/receivers, (w.portRate-received[f.to])/senders, limit(f))
		sent[f.from] += rate
		received[f.to] += rate
		w.carry(f, rate*simMessageBytes*time.Duration(wireStep).Seconds())
	}
}

// carry moves a number of bytes along a flow.
func (w *wires) carry(f *flow, bytes float64) {
	f.credit += bytes
	for len(f.queue) > 0 {
		msg := f.queue[0]
		size := float64(payloadBytes(msg.Entries))
		if size > f.credit {
			return
		}

		f.credit -= size
		f.carried += size
		f.queue = f.queue[1:]

		from := w.s.byID[f.from]
		from.sending = slices.DeleteFunc(from.sending, func(other *raftpb.Message) bool { return other == msg })
		w.arrive(*msg)
	}
	f.credit = 0
}

// carried returns the bytes that the chosen links have carried.
func (w *wires) carried(chosen func(link) bool) (bytes float64) {
	for _, f := range w.flows {
		if chosen(f.link) {
			bytes += f.carried
		}
	}
	return bytes
}

// writer is a client that keeps a number of writes in flight on one leader.
type writer struct {
	leader      *simNode
	size, depth int

	// inFlight holds the writes that were not answered, oldest first.
	inFlight []pendingWrite
	written  float64 // bytes
	// longestWait is the highest latency, and longestPause the longest time without an answer.
	longestWait, longestPause time.Duration
	answeredAt                int64
}

type pendingWrite struct {
	sentAt int64
	index  uint64 // 0 until it is proposed
}

func (s *sim) startWriter(size, depth int) *writer {
	w := &writer{leader: s.leader(), size: size, depth: depth, answeredAt: s.now}
	w.step()
	return w
}

func (w *writer) step() {
	node := w.leader
	group := node.s
	node.guarded(wireStep, w.step)

	for len(w.inFlight) > 0 && w.inFlight[0].index != 0 && w.inFlight[0].index <= node.core.applied {
		w.longestWait = max(w.longestWait, time.Duration(group.now-w.inFlight[0].sentAt))
		w.longestPause = max(w.longestPause, time.Duration(group.now-w.answeredAt))
		w.answeredAt = group.now
		w.written += float64(w.size)
		w.inFlight = w.inFlight[1:]
	}
	for len(w.inFlight) < w.depth {
		w.inFlight = append(w.inFlight, pendingWrite{sentAt: group.now})
	}

	for i := range w.inFlight {
		if w.inFlight[i].index != 0 {
			continue
		}

		group.count++
		entry := make([]byte, w.size)
		binary.BigEndian.PutUint64(entry, group.count)
		if taken, _ := node.core.Propose(node.clock(), [][]byte{entry}); taken == 0 {
			break
		}
		node.proposed[group.count] = true
		w.inFlight[i].index = node.core.lastIndex
	}
	node.flush()
}

// throughput describes a writer's stream over some time.
type throughput struct {
	// share is its rate, as a part of the rate of a port.
	share float64
	// sends is how often the leader has sent each byte, and crossings how often each byte has gone
	// from one zone to another.
	sends, crossings float64
}

// measure runs the sim for d.
func (w *writer) measure(d time.Duration) throughput {
	group := w.leader.s
	fromLeader := func(path link) bool { return path.from == w.leader.id }
	betweenZones := func(path link) bool { return group.zones[path.from] != group.zones[path.to] }

	written := w.written
	sent := group.wires.carried(fromLeader)
	crossed := group.wires.carried(betweenZones)
	group.run(d)
	written = w.written - written

	return throughput{
		share:     written / d.Seconds() / simMessageBytes / group.wires.portRate,
		sends:     (group.wires.carried(fromLeader) - sent) / written,
		crossings: (group.wires.carried(betweenZones) - crossed) / written,
	}
}
