package sim

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// service holds the client connections, the address and the waiting requests, as in package node.
type service struct {
	*serving.Server
	address int64 // when this node acquired the address; 0 if it does not hold it
	conns   []*conn
	waiting []func() // requests waiting for another phase
	front   *nfs4.Leader
	// recalled lists, in no particular order, the delegations whose recall was sent to clients.
	recalled []uint64

	watch serving.Watch
	stall serving.Stall
	// applying is the index of the entry being applied, while its replies are sent.
	applying uint64
}

// handleEvents mirrors the replica's event worker. Package node receives events in order, after a
// short delay.
func (l *serverProcess) handleEvents() {
	if l.handling || len(l.events) == 0 {
		return
	}
	l.handling = true
	d := l.rng.between(0, 300*usec)
	if l.rng.chance(0.02) {
		d += l.rng.Int64N(30 * msec)
	}
	if l.late.chance(0.01) {
		d += l.late.Int64N(sec) // acquiring the address or publishing exports is slow, and leadership may change meanwhile
	}
	l.after(d, func() {
		l.handling = false
		e := l.events[0]
		l.events = l.events[1:]
		l.event(e)
		l.handleEvents()
	})
}

// event forwards an event as package node does, or withholds a loss of leadership (mutation).
func (l *serverProcess) event(e core.Event) {
	if l.gate == nil {
		return // a witness
	}
	if l.stale {
		other := e.Kind == core.LeaderChanged && e.Leader != 0 && e.Leader.Node() != l.n.id
		if other || e.Kind == core.LeaderReady {
			l.stale = false
			l.serve.Event(core.Event{Kind: core.LeaderLost, Term: l.serve.Term()})
		} else if e.Kind == core.LeaderLost {
			return
		}
	}
	l.serve.Event(e)
}

// host carries out the decisions of package serving.
type host struct{ l *serverProcess }

// Prepare implements serving.Host. It publishes the export table before clients can request it.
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
				spec := []schema.ExportSpec{{Path: exportPath, Mode: 0o777, NFS4Root: l.w.exportIsRoot(), Traits: exportfs.Traits{Audit: l.w.auditLevel()}}}
				proposed = l.gate.Command(volume.EntryExports, netip.AddrPort{}, schema.EncodeExports(spec)) == nil
			}
			l.after(msec, look)
		}
	}
	look()
}

// exportIsRoot reports whether NFSv4 clients see the export as /, which they do in half of the
// runs.
func (w *World) exportIsRoot() bool { return w.cfg.Seed%2 == 1 }

// newFront creates the front for a new term of leadership, or reuses the previous front (mutation).
func (l *serverProcess) newFront() *nfs4.Leader {
	if l.serve.front == nil || l.w.cfg.Mutation != KeepFront {
		l.serve.front = l.gate.NewLeader()
		l.serve.recalled = nil
	}
	if l.w.cfg.Mutation == TrustPredecessor {
		l.serve.front = nfs4.NewLeader(l.nfs4, l.volume, processClock{l}.MonotonicNS()-int64(l.w.cfg.Lease))
	}
	return l.serve.front
}

// Lead implements serving.Host.
func (h host) Lead(term uint64) {
	h.l.settle(term)
	h.l.w.stats.Leaders++
	if h.l.w.stats.Leaders > 1 {
		h.l.w.takeovers = append(h.l.w.takeovers, h.l.appliedIndex())
	}
}

// settle mirrors nfs4.Leader.RunSettle for as long as the process leads in term.
func (l *serverProcess) settle(term uint64) {
	l.after(int64(nfs4.SettleInterval), func() {
		if l.w.cfg.Mutation == NeverLogOpens && l.w.working {
			return
		}
		if l.serve.Term() == term && l.failed == nil {
			l.gate.Settle()
			l.settle(term)
		}
	})
}

// StopLeading implements serving.Host.
func (h host) StopLeading() {}

// TakeAddress implements serving.Host.
func (h host) TakeAddress() { h.l.serve.address = h.l.w.now }

// ReleaseAddress implements serving.Host.
func (h host) ReleaseAddress() { h.l.serve.address = 0 }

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

// resetConns resets all connections. The connections of a dead process are reset by its host when
// traffic next arrives on them.
func (sv *service) resetConns() {
	conns := sv.conns
	sv.conns = nil
	for _, c := range conns {
		c.Reset()
	}
}

// serviceTick mirrors package node's periodic work. It runs more often if leases are so short that
// a one-second gap would look like a paused process.
func (l *serverProcess) serviceTick() {
	l.after(min(sec, int64(l.w.cfg.Lease)/4), l.serviceTick)
	if l.gate != nil {
		l.gate.Tick()
		l.recall(true)
	}
}

// conn is a client's connection to a process.
type conn struct {
	w             *World
	client        *client
	serverProcess *serverProcess
	addr          netip.AddrPort
	up            pipe // to the server
	down          pipe
	gone          bool // closed at the server
	hungUp        bool // closed at the client
	// unread holds the records that wait while a request is blocking the reader.
	unread     [][]byte
	blocked    bool
	unrepaired []uint32 // the XIDs of the reads for which a repair has given up
}

// Ended implements serving.Conn.
func (c *conn) Ended() bool { return c.gone }

// RemoteAddr implements gateway.Conn.
func (c *conn) RemoteAddr() netip.AddrPort { return c.addr }

// Call implements nfs4.BackChannel. The simulated clients have no back channel.
func (c *conn) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("sim: no back channel")
}

// Reply implements gateway.Conn.
func (c *conn) Reply(record []byte) {
	if index := c.serverProcess.serve.applying; index != 0 {
		c.w.oracle.acknowledged(index)
	}
	c.send(record)
}

func (c *conn) send(record []byte) {
	if !c.gone {
		c.down.put(record)
	}
}

// Reset closes the server's end of the connection. The client is notified if the network allows.
func (c *conn) Reset() {
	if c.gone {
		return
	}
	c.gone = true
	c.up.closed = true
	w := c.w
	d := w.net.delay(c.down.from, c.down.to)
	if w.net.link(c.down.from, c.down.to).chance(0.1) {
		c.down.closed = true // data in flight is lost
	}
	w.after(d, func() {
		if !w.net.blocked(c.down.from, c.down.to) {
			c.down.closed = true
			c.client.disconnected(c)
		}
	})
}

// accept accepts a connection on a node. A node that is not the leader closes it immediately.
func (l *serverProcess) accept(c *conn) {
	c.serverProcess = l
	c.up = pipe{w: l.w, from: c.client.station(), to: station(l.n.id)}
	c.up.deliver = func(record []byte) {
		l.run(func() {
			c.unread = append(c.unread, record)
			c.read()
		})
	}
	c.down = pipe{w: l.w, from: station(l.n.id), to: c.client.station()}
	c.down.deliver = func(record []byte) { c.client.received(c, record) }
	if l.phase() == serving.Following {
		c.Reset()
		return
	}
	l.serve.conns = append(l.serve.conns, c)
}

// closed handles the server reading EOF after the client has closed the connection.
func (l *serverProcess) closed(c *conn) {
	if i := slices.Index(l.serve.conns, c); i >= 0 {
		l.serve.conns = slices.Delete(l.serve.conns, i, i+1)
	}
	if !c.gone {
		c.gone = true
		c.up.closed = true
		l.serve.Closed(c)
	}
}

// watchRequests steps down if clients are stalled on this process, as package node does.
func (l *serverProcess) watchRequests() {
	l.after(int64(serving.WatchInterval), l.watchRequests)
	if l.gate == nil || l.failed != nil || l.w.cfg.Mutation == LeadWithoutDisk {
		return
	}
	sv, now := &l.serve, l.n.clock()
	sv.stall = sv.watch.Sample(now, l.isServing(), l.turns.Len() > 0)
	if sv.stall.StalledFor() > 0 {
		l.place()
	}
}

// isServing reports whether the process can answer clients at this instant.
func (l *serverProcess) isServing() bool {
	return l.phase() == serving.Serving && l.manual.Core.Serving(l.n.clock())
}

// phase returns the serving phase that clients see on this node.
func (l *serverProcess) phase() serving.Phase {
	if l.gate == nil {
		return serving.Following // a witness
	}
	return l.serve.Phase()
}
