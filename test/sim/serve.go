package sim

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/raft/core"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// service holds the client connections, the address and the waiting requests, as in package
// volumeserver.
type service struct {
	*serving.Server
	address int64 // when this node acquired the address; 0 if it does not hold it
	conns   []*simConn
	waiting []func() // requests waiting for another phase
	front   *nfs4.Leader
	// recalled lists, in no particular order, the delegations whose recall was sent to clients.
	recalled []uint64

	watch serving.Watch
	stall serving.Stall
	// applying is the index of the entry being applied, while its replies are sent.
	applying uint64
}

// handleEvents mirrors the replica's event worker. Package volumeserver receives events in order,
// after a short delay.
func (sp *serverProcess) handleEvents() {
	if sp.handling || len(sp.events) == 0 {
		return
	}
	sp.handling = true

	delay := sp.rng.between(0, 300*usec)
	if sp.rng.chance(0.02) {
		delay += sp.rng.Int64N(30 * msec)
	}
	if sp.late.chance(0.01) {
		// Acquiring the address or publishing exports is slow, and leadership may change meanwhile.
		delay += sp.late.Int64N(sec)
	}

	sp.after(delay, func() {
		sp.handling = false
		event := sp.events[0]
		sp.events = sp.events[1:]
		sp.event(event)
		sp.handleEvents()
	})
}

// event forwards an event as package volumeserver does, or withholds a loss of leadership
// (mutation).
func (sp *serverProcess) event(event core.Event) {
	if sp.gate == nil {
		return // a witness
	}

	// Under ServeAfterLease, the loss is held back until the process learns of a new leader, which
	// may be itself.
	if sp.stale {
		other := event.Kind == core.LeaderChanged && event.Leader != 0 && event.Leader.Node() != sp.node.id
		if other || event.Kind == core.LeaderReady {
			sp.stale = false
			sp.serve.Event(core.Event{Kind: core.LeaderLost, Term: sp.serve.Term()})
		} else if event.Kind == core.LeaderLost {
			return
		}
	}
	sp.serve.Event(event)
}

// host carries out the decisions of package serving.
type host struct{ server *serverProcess }

// Prepare implements serving.Host. It publishes the cluster version and the export table before
// clients can use them.
func (h host) Prepare(term uint64) {
	server := h.server
	proposed := false

	var look func()
	look = func() {
		if server.serve.Term() != term {
			return
		}
		if len(server.volume.Exports()) > 0 && server.volume.Version() == clusterversion.Newest {
			server.proposeSettings(term)
			server.serve.Prepared(term, server.newFront())
			return
		}

		if !proposed {
			payload := schema.EncodeExports([]schema.ExportSpec{server.world.exportSpec()})
			version := volume.VersionPayload(clusterversion.Newest, schema.Secret{})
			err := server.gate.Command(volume.EntryVersion, netip.AddrPort{}, version)
			if err == nil {
				err = server.gate.Command(volume.EntryExports, netip.AddrPort{}, payload)
			}
			proposed = err == nil
		}
		server.after(msec, look)
	}
	look()
}

// exportSpec describes the export that the clients use.
func (w *World) exportSpec() schema.ExportSpec {
	return schema.ExportSpec{
		Path:     exportPath,
		Mode:     0o777,
		NFS4Root: w.exportIsRoot(),
		Traits:   exportfs.Traits{Audit: w.auditLevel()},
	}
}

// proposeSettings offers the volume the settings of a new leader. Two of three are as old as the
// first leader's, as on a node that is behind in the cluster's log.
func (sp *serverProcess) proposeSettings(term uint64) {
	settings := volume.Settings{Line: 1, Revision: 1, Encoded: fmt.Append(nil, "the settings of term ", term)}
	if term%3 == 0 {
		settings.Revision = term
	}
	_ = sp.gate.Command(volume.EntrySettings, netip.AddrPort{}, settings.Payload()) // the term may have ended
}

// exportIsRoot reports whether NFSv4 clients see the export as /, which they do in half of the
// runs.
func (w *World) exportIsRoot() bool { return w.cfg.Seed%2 == 1 }

// newFront creates the NFSv4 leader state for a new term. Under KeepFront, it reuses that of the
// previous term.
func (sp *serverProcess) newFront() *nfs4.Leader {
	if sp.serve.front == nil || sp.world.cfg.Mutation != KeepFront {
		sp.serve.front = sp.gate.NewLeader()
		sp.serve.recalled = nil
	}
	if sp.world.cfg.Mutation == TrustPredecessor {
		// A leader allows for its predecessor's unlogged opens for one lease. Backdating its start
		// skips that.
		sp.serve.front = nfs4.NewLeader(sp.nfs4, sp.volume, processClock{sp}.MonotonicNS()-int64(sp.world.cfg.Lease))
	}
	return sp.serve.front
}

// Lead implements serving.Host.
func (h host) Lead(term uint64) {
	h.server.settle(term)
	h.server.world.stats.Leaders++
	if h.server.world.stats.Leaders > 1 {
		h.server.world.takeovers = append(h.server.world.takeovers, h.server.appliedIndex())
	}
}

// settle periodically logs the opens that the leader has granted without the log, as
// nfs4.Leader.RunSettle does, for as long as the process leads in term.
func (sp *serverProcess) settle(term uint64) {
	sp.after(int64(nfs4.SettleInterval), func() {
		if sp.world.cfg.Mutation == NeverLogOpens && sp.world.working {
			return
		}
		if sp.serve.Term() == term && sp.failed == nil {
			sp.gate.Settle()
			sp.settle(term)
		}
	})
}

// StopLeading implements serving.Host.
func (h host) StopLeading() {}

// TakeAddress implements serving.Host.
func (h host) TakeAddress() { h.server.serve.address = h.server.world.now }

// ReleaseAddress implements serving.Host.
func (h host) ReleaseAddress() { h.server.serve.address = 0 }

// ResetConns implements serving.Host.
func (h host) ResetConns() { h.server.serve.resetConns() }

// PhaseChanged implements serving.Host. It resumes the requests that were waiting for the lease.
func (h host) PhaseChanged(serving.Phase) {
	server := h.server
	waiting := server.serve.waiting
	server.serve.waiting = nil
	for _, try := range waiting {
		server.after(0, try)
	}
}

// resetConns resets all connections. The connections of a dead process are reset by its host when
// traffic next arrives on them.
func (sv *service) resetConns() {
	conns := sv.conns
	sv.conns = nil
	for _, conn := range conns {
		conn.Reset()
	}
}

// serviceTick mirrors package volumeserver's periodic work. It runs more often if leases are so
// short that a one-second gap would look like a paused process.
func (sp *serverProcess) serviceTick() {
	sp.after(min(sec, int64(sp.world.cfg.Lease)/4), sp.serviceTick)
	if sp.gate != nil {
		sp.gate.Tick()
		sp.recall(true /* again */)
	}
}

// simConn is a client's connection to a process.
type simConn struct {
	world         *World
	client        *simClient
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
func (c *simConn) Ended() bool { return c.gone }

// RemoteAddr implements gateway.Conn.
func (c *simConn) RemoteAddr() netip.AddrPort { return c.addr }

// Call implements nfs4.BackChannel. The simulated clients have no back channel.
func (c *simConn) Call(context.Context, uint32, uint32, uint32, *rpc.Auth, []byte) ([]byte, error) {
	return nil, errors.New("sim: no back channel")
}

// Reply implements gateway.Conn.
func (c *simConn) Reply(record []byte) {
	// A reply that is sent while an entry is being applied acknowledges that entry.
	if index := c.serverProcess.serve.applying; index != 0 {
		c.world.oracle.acknowledged(index)
	}
	c.send(record)
}

func (c *simConn) send(record []byte) {
	if !c.gone {
		c.down.put(record)
	}
}

// Reset closes the server's end of the connection. The client is notified if the network allows.
func (c *simConn) Reset() {
	if c.gone {
		return
	}
	c.gone = true
	c.up.closed = true

	world := c.world
	delay := world.net.delay(c.down.from, c.down.to)
	if world.net.link(c.down.from, c.down.to).chance(0.1) {
		c.down.closed = true // data in flight is lost
	}

	world.after(delay, func() {
		if !world.net.blocked(c.down.from, c.down.to) {
			c.down.closed = true
			c.client.disconnected(c)
		}
	})
}

// accept accepts a connection on a node. A node that is not the leader closes it immediately.
func (sp *serverProcess) accept(conn *simConn) {
	conn.serverProcess = sp
	conn.up = pipe{world: sp.world, from: conn.client.station(), to: station(sp.node.id)}
	conn.up.deliver = func(record []byte) {
		sp.run(func() {
			conn.unread = append(conn.unread, record)
			conn.read()
		})
	}

	conn.down = pipe{world: sp.world, from: station(sp.node.id), to: conn.client.station()}
	conn.down.deliver = func(record []byte) { conn.client.received(conn, record) }

	if sp.phase() == serving.Following {
		conn.Reset()
		return
	}
	sp.serve.conns = append(sp.serve.conns, conn)
}

// closed handles the server reading EOF after the client has closed the connection.
func (sp *serverProcess) closed(conn *simConn) {
	if i := slices.Index(sp.serve.conns, conn); i >= 0 {
		sp.serve.conns = slices.Delete(sp.serve.conns, i, i+1)
	}
	if !conn.gone {
		conn.gone = true
		conn.up.closed = true
		sp.serve.Closed(conn)
	}
}

// watchRequests steps down if clients are stalled on this process, as package node does.
func (sp *serverProcess) watchRequests() {
	sp.after(int64(serving.WatchInterval), sp.watchRequests)
	if sp.gate == nil || sp.failed != nil || sp.world.cfg.Mutation == LeadWithoutDisk {
		return
	}

	serve := &sp.serve
	now := sp.node.clock()
	serve.stall = serve.watch.Sample(now, sp.isServing(), sp.turns.Len() > 0)
	if serve.stall.StalledFor() > 0 {
		sp.place()
	}
}

// isServing reports whether the process can answer clients at this instant.
func (sp *serverProcess) isServing() bool {
	return sp.phase() == serving.Serving && sp.manual.Core.Serving(sp.node.clock())
}

// phase returns the serving phase that clients see on this node.
func (sp *serverProcess) phase() serving.Phase {
	if sp.gate == nil {
		return serving.Following // a witness
	}
	return sp.serve.Phase()
}
