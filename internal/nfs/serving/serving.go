// Package serving decides whether a node serves a volume's clients, and takes each decoded request
// to the log or answers it from the local state. Its inputs are Raft events, requests and closed
// connections. Its outputs are actions on the volume's address and the connections, replies, and
// the reasons for which requests must wait. It has no goroutines, clock, network or disk of its
// own. Package volumeserver supplies real ones, and the simulator supplies simulated ones.
package serving

import (
	"sync/atomic"

	"holdfast/internal/base/limit"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/core"
	"holdfast/internal/wire/xdr"
)

// Phase is a node's state as seen by a volume's clients.
type Phase uint32

const (
	// Following means that this node is not the leader. Connections are reset.
	Following Phase = iota
	// Pausing means that this node is the leader but its lease has expired. Requests wait.
	Pausing
	// Serving means that requests are answered.
	Serving
)

// String returns the phase's name in lowercase.
func (p Phase) String() string { return [...]string{"following", "pausing", "serving"}[p] }

// Host carries out a Server's decisions. Its methods run on the goroutine that calls Event,
// Prepared or Stop. They must not block on disk I/O, even indirectly, because another node can take
// over only when the address is free.
type Host interface {
	// Prepare is called after this node has become leader in term, and starts the work that must
	// finish before clients are admitted. When the work is done, the host calls Server.Prepared,
	// either from within Prepare or later.
	Prepare(term uint64)
	// Lead starts the leader's work.
	Lead(term uint64)
	// StopLeading cancels the work started by Prepare and Lead, without waiting for it to stop.
	StopLeading()
	// TakeAddress acquires the address so that clients can connect. It is called again after an
	// interruption of the lease.
	TakeAddress()
	// ReleaseAddress releases the address.
	ReleaseAddress()
	// ResetConns resets all connections. It follows ReleaseAddress, so that a client that
	// reconnects immediately does not reach this node.
	ResetConns()
	// PhaseChanged wakes the waiting requests.
	PhaseChanged(to Phase)
}

// Gateway is the part of gateway.Gateway that a Server uses.
type Gateway interface {
	Lead(term uint64, leader *nfs4.Leader)
	Follow()
	ResolveIDs(req *gateway.Request)
	Conflict(req *gateway.Request) *nfs4.Conflict
	Read(conn gateway.Conn, req *gateway.Request, reply *xdr.Encoder) error
	Hold(conn gateway.Conn, req *gateway.Request, reply []byte) bool
	Propose(conn gateway.Conn, req *gateway.Request, buf []byte, done func(reply []byte)) error
	ConnClosed(conn gateway.Conn)
}

// Server serves one volume on one node. Event, Prepared and Stop must be called by one goroutine at
// a time. The other methods are safe for concurrent use.
type Server struct {
	gate             Gateway
	host             Host
	phase            atomic.Uint32
	slots, seekSlots *limit.Semaphores // see newReadSlots

	term        uint64 // the term in which this node is the leader; 0 if it is not
	leads       bool   // preparation is complete and the gateway is leading
	leaseLapsed bool   // the lease has expired
	stopped     bool
}

// New returns a Server in the Following phase, for a node with that many processors.
func New(gate Gateway, host Host, processors int) *Server {
	return &Server{gate: gate, host: host, slots: newReadSlots(processors), seekSlots: newReadSlots(processors)}
}

// Phase returns the current phase.
func (s *Server) Phase() Phase { return Phase(s.phase.Load()) }

// Term returns the term in which this node is the leader according to the events so far, or 0 if it
// is not the leader.
func (s *Server) Term() uint64 { return s.term }

// Event handles a Raft event for this node's replica.
func (s *Server) Event(event core.Event) {
	if s.stopped {
		return
	}

	switch event.Kind {
	case core.LeaderReady:
		s.term = event.Term
		s.leaseLapsed = false
		s.host.Prepare(event.Term)
	case core.LeaderLost:
		s.follow()
	case core.LeaseLapsed:
		s.leaseLapsed = true
		s.updatePhase()
	case core.LeaseRegained:
		s.leaseLapsed = false
		s.updatePhase()
		if s.leads {
			// The address is gone if the lapse has outlasted its lifetime.
			s.host.TakeAddress()
		}
	}
}

// Prepared reports that the work of Host.Prepare for a term is done. Clients are then admitted,
// unless that term is over. leader must have been created for the term, and the host runs
// leader.Run.
func (s *Server) Prepared(term uint64, leader *nfs4.Leader) {
	if s.term != term || s.leads {
		return
	}

	s.leads = true
	s.gate.Lead(term, leader)
	s.updatePhase()
	s.host.Lead(term)
	s.host.TakeAddress()
}

// Stop stops serving permanently.
func (s *Server) Stop() {
	s.follow()
	s.stopped = true
}

// follow stops serving. When it returns, all connections have ended and the address is released.
func (s *Server) follow() {
	if s.term == 0 {
		return
	}

	wasLeading := s.leads
	s.term = 0
	s.leads = false
	s.updatePhase()
	s.host.StopLeading()
	if !wasLeading {
		return // no clients were admitted
	}

	s.gate.Follow()
	s.host.ReleaseAddress()
	s.host.ResetConns()
}

// updatePhase derives the phase from the other fields.
func (s *Server) updatePhase() {
	phase := Serving
	switch {
	case !s.leads:
		phase = Following
	case s.leaseLapsed:
		phase = Pausing
	}

	previous := Phase(s.phase.Swap(uint32(phase)))
	if previous != phase {
		s.host.PhaseChanged(phase)
	}
}

// Admits reports whether a new connection may stay open. If not, the caller must reset it. A node
// that is not the leader can still receive connections if it held the address a moment ago.
func (s *Server) Admits() bool { return s.Phase() != Following }

// Closed removes the state of a closed connection.
func (s *Server) Closed(conn Conn) { s.gate.ConnClosed(conn) }

// Conn is a client's connection.
type Conn interface {
	gateway.Conn
	// Ended reports whether either side has closed the connection.
	Ended() bool
	// Reset aborts the connection.
	Reset()
}
