package sim

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume"
	"holdfast/internal/wire/xdr"
)

// service is clients' connections, the address, and requests that wait, as package node keeps them.
type service struct {
	*serving.Server
	address int64 // when the address came here; 0 while it is not here
	conns   []*conn
	waiting []func() // requests that wait for another phase
	front   *nfs4.Front
	// recalled are the delegations of which clients were told; in no order.
	recalled []uint64

	watch serving.Watch
	stall serving.Stall
	// applying is the index of the entry that is being applied, while replies to it leave.
	applying uint64
}

// handleEvents is replica's event worker: package node hears of events a little later, in order.
func (l *life) handleEvents() {
	if l.handling || len(l.events) == 0 {
		return
	}
	l.handling = true
	d := l.rng.between(0, 300*usec)
	if l.rng.chance(0.02) {
		d += l.rng.Int64N(30 * msec)
	}
	if l.late.chance(0.01) {
		d += l.late.Int64N(sec) // an address that is hard to take, or exports to publish: leaderships come and go meanwhile
	}
	l.after(d, func() {
		l.handling = false
		e := l.events[0]
		l.events = l.events[1:]
		l.event(e)
		l.handleEvents()
	})
}

// event hands an event on, as package node does, or holds the end of a leadership back (mutation).
func (l *life) event(e replica.Event) {
	if l.gate == nil {
		return // a witness
	}
	if l.stale {
		other := e.Kind == replica.LeaderChanged && e.Leader != 0 && e.Leader.Node() != l.n.id
		if other || e.Kind == replica.LeaderReady {
			l.stale = false
			l.serve.Event(replica.Event{Kind: replica.LeaderLost, Term: l.serve.Term()})
		} else if e.Kind == replica.LeaderLost {
			return
		}
	}
	l.serve.Event(e)
}

// host does what package serving decides.
type host struct{ l *life }

// Prepare implements serving.Host: the export table is published before clients may ask for it.
func (h host) Prepare(term uint64) {
	l, proposed := h.l, false
	var look func()
	look = func() {
		switch {
		case l.serve.Term() != term:
		case len(l.volume.Exports()) > 0:
			l.serve.Prepared(term, l.newFront())
		default:
			if !proposed {
				spec := []volume.ExportSpec{{Path: exportPath, Mode: 0o777}}
				proposed = l.gate.Command(volume.EntryExports, netip.AddrPort{}, volume.EncodeExports(spec)) == nil
			}
			l.after(msec, look)
		}
	}
	look()
}

// newFront makes the front of a new leadership, or takes that of the last one (mutation).
func (l *life) newFront() *nfs4.Front {
	if l.serve.front == nil || l.w.cfg.Mutation != KeepFront {
		l.serve.front = l.gate.NewFront()
		l.serve.recalled = nil
	}
	return l.serve.front
}

// Lead implements serving.Host.
func (h host) Lead(uint64) {
	if h.l.w.stats.Leaders++; h.l.w.stats.Leaders > 1 {
		h.l.w.takeovers = append(h.l.w.takeovers, h.l.appliedIndex())
	}
}

// Unlead implements serving.Host.
func (h host) Unlead() {}

// TakeAddress implements serving.Host.
func (h host) TakeAddress() { h.l.serve.address = h.l.w.now }

// GiveUpAddress implements serving.Host.
func (h host) GiveUpAddress() { h.l.serve.address = 0 }

// ResetConns implements serving.Host.
func (h host) ResetConns() { h.l.serve.resetConns() }

// PhaseChanged implements serving.Host.
func (h host) PhaseChanged(serving.Phase) {
	l := h.l
	waiting := l.serve.waiting
	l.serve.waiting = nil
	for _, try := range waiting {
		l.after(0, try)
	}
}

// resetConns resets all connections. Those of a process that is gone are reset by its host, when it
// hears of them again.
func (sv *service) resetConns() {
	conns := sv.conns
	sv.conns = nil
	for _, c := range conns {
		c.reset()
	}
}

// serviceTick is package node's periodic work, more often where leases are so short that a second
// would be taken for a process that stood still.
func (l *life) serviceTick() {
	l.after(min(sec, int64(l.w.cfg.Lease)/4), l.serviceTick)
	if l.gate != nil {
		l.gate.Tick()
		l.recall(true)
	}
}

// conn is a client's connection to a process.
type conn struct {
	w      *World
	client *client
	life   *life
	addr   netip.AddrPort
	up     pipe // to the server
	down   pipe
	gone   bool // closed at the server
	hungUp bool // closed at the client
}

// Ended implements serving.Conn.
func (c *conn) Ended() bool { return c.gone }

// RemoteAddr implements gateway.Conn.
func (c *conn) RemoteAddr() netip.AddrPort { return c.addr }

// Call implements nfs4.BackChannel. The simulated clients have no back channel.
func (c *conn) Call(context.Context, uint32, uint32, uint32, *rpcAuth, []byte) ([]byte, error) {
	return nil, errors.New("sim: no back channel")
}

// Reply implements gateway.Conn.
func (c *conn) Reply(record []byte) {
	if index := c.life.serve.applying; index != 0 {
		c.w.oracle.acknowledged(index)
	}
	c.send(record)
}

func (c *conn) send(record []byte) {
	if !c.gone {
		c.down.put(record)
	}
}

// reset closes the connection at the server's side; the client hears of it if the network lets it.
func (c *conn) reset() {
	if c.gone {
		return
	}
	c.gone = true
	c.up.closed = true
	w := c.w
	d := w.net.delay(c.down.from, c.down.to)
	if w.net.link(c.down.from, c.down.to).chance(0.1) {
		c.down.closed = true // what was on its way is lost
	}
	w.after(d, func() {
		if !w.net.blocked(c.down.from, c.down.to) {
			c.down.closed = true
			c.client.disconnected(c)
		}
	})
}

// accept takes a connection at a node. It is closed at once by a node that does not lead.
func (l *life) accept(c *conn) {
	c.life = l
	c.up = pipe{w: l.w, from: c.client.station(), to: station(l.n.id)}
	c.up.deliver = func(record []byte) { l.run(func() { l.handle(c, record) }) }
	c.down = pipe{w: l.w, from: station(l.n.id), to: c.client.station()}
	c.down.deliver = func(record []byte) { c.client.received(c, record) }
	if l.phase() == serving.Following {
		c.reset()
		return
	}
	l.serve.conns = append(l.serve.conns, c)
}

// closed: the client has hung up, and the server has read to the end.
func (l *life) closed(c *conn) {
	if i := slices.Index(l.serve.conns, c); i >= 0 {
		l.serve.conns = slices.Delete(l.serve.conns, i, i+1)
	}
	if !c.gone {
		c.gone = true
		c.up.closed = true
		l.serve.Closed(c)
	}
}

// handle takes a request, as package node's service.Handle does.
func (l *life) handle(c *conn, record []byte) {
	if c.gone || l.failed != nil {
		return
	}
	defer l.catch()
	l.overhear(c, record)
	var req serving.Request
	// The record gets room in front for the entry's header, as package node gives it.
	off := volume.HeadroomBytes(1)
	buf := append(make([]byte, off), record...)
	reply, err := l.gate.Decode(c, buf[off:], &req.Request)
	switch {
	case err != nil:
		l.w.fail("the gateway refuses a call: %v", err)
	case reply != nil:
		c.Reply(reply)
	default:
		began := l.serve.watch.Begin()
		done := func([]byte) { l.serve.watch.End(began) }
		if req.Mutates {
			if m := l.w.cfg.Mutation; m != IgnoreDelegations && m != ForgetDelegations {
				l.gate.Conflict(&req.Request) // without waiting: the client is told to come again
			}
			l.propose(c, &req, buf, off, done)
		} else {
			l.read(c, &req, done)
		}
	}
}

func (l *life) read(c *conn, req *serving.Request, done func([]byte)) {
	var e xdr.Encoder
	next, _ := l.serve.Read(c, req, &e)
	if next == serving.HandOver {
		next = serving.Answered
		if l.successor() != 0 {
			next = serving.Pause
		}
	}
	if next == serving.Hear {
		l.hear(req, func() {
			defer l.catch()
			l.read(c, req, done)
		})
		return
	}
	if next == serving.Answered {
		c.send(e.Bytes())
		done(nil)
		return
	}
	l.await(c, next, func() { l.read(c, req, done) }, done)
}

func (l *life) propose(c *conn, req *serving.Request, buf []byte, off int, done func([]byte)) {
	if next := l.serve.Propose(c, req, buf, done); next != serving.Answered {
		l.await(c, next, func() { l.propose(c, req, buf, off, done) }, done)
	}
}

// await lets a request be tried again, or forgets it.
func (l *life) await(c *conn, next serving.Next, try func(), done func([]byte)) {
	again := func() {
		defer l.catch()
		try()
	}
	switch next {
	case serving.Pause:
		l.after(int64(serving.RetryPause), again)
	case serving.Wait:
		l.serve.waiting = append(l.serve.waiting, again)
	case serving.Reset:
		c.reset()
		done(nil)
	default:
		done(nil)
	}
}

// watchRequests gives the lead up while clients wait for this process, as package node does.
func (l *life) watchRequests() {
	l.after(int64(serving.WatchInterval), l.watchRequests)
	if l.gate == nil || l.failed != nil || l.w.cfg.Mutation == LeadWithoutDisk {
		return
	}
	sv, now := &l.serve, l.n.clock()
	sv.stall = sv.watch.Look(now, l.phase() == serving.Serving && l.manual.Core.Serving(now), l.turns.Len() > 0)
	if sv.stall.Waits() > 0 {
		l.place()
	}
}

// phase is what clients meet here.
func (l *life) phase() serving.Phase {
	if l.gate == nil {
		return serving.Following // a witness
	}
	return l.serve.Phase()
}
