// Package serving decides whether a node serves a volume's clients, and how to handle requests that
// cannot be answered immediately. Its inputs are Raft events, requests and closed connections. Its
// outputs are actions on the volume's address, the connections and the requests. It has no
// goroutines, clock, network or disk of its own. Package node supplies real implementations, and
// the simulator supplies simulated ones.
package serving

import (
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/replica"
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
	Read(conn gateway.Conn, req *gateway.Request, reply *xdr.Encoder) error
	Propose(conn gateway.Conn, req *gateway.Request, buf []byte, done func(reply []byte)) error
	ConnClosed(conn gateway.Conn)
}

// Server serves one volume on one node. Event, Prepared and Stop must be called by one goroutine at
// a time. The other methods are safe for concurrent use.
type Server struct {
	gate  Gateway
	host  Host
	phase atomic.Uint32

	term    uint64 // the term in which this node is the leader; 0 if it is not
	leads   bool   // preparation is complete and the gateway is leading
	lapsed  bool   // the lease has expired
	stopped bool
}

// New returns a Server in the Following phase.
func New(gate Gateway, host Host) *Server { return &Server{gate: gate, host: host} }

// Phase returns the current phase.
func (s *Server) Phase() Phase { return Phase(s.phase.Load()) }

// Term returns the term in which this node is the leader according to the events so far, or 0 if it
// is not the leader.
func (s *Server) Term() uint64 { return s.term }

// Event handles a Raft event for this node's replica.
func (s *Server) Event(e replica.Event) {
	if s.stopped {
		return
	}
	switch e.Kind {
	case replica.LeaderReady:
		s.term, s.lapsed = e.Term, false
		s.host.Prepare(e.Term)
	case replica.LeaderLost:
		s.follow()
	case replica.LeaseLapsed:
		s.lapsed = true
		s.updatePhase()
	case replica.LeaseRegained:
		s.lapsed = false
		s.updatePhase()
		if s.leads {
			// The address may have been released while the lease was expired, or may be about to be
			// released.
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

// follow stops serving. When it returns, no client is connected and the address has been released.
func (s *Server) follow() {
	if s.term == 0 {
		return
	}
	led := s.leads
	s.term, s.leads = 0, false
	s.updatePhase()
	s.host.StopLeading()
	if !led {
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
	case s.lapsed:
		phase = Pausing
	}
	if Phase(s.phase.Swap(uint32(phase))) != phase {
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
}

// Request is a client's request in progress.
type Request struct {
	gateway.Request
	deferred bool // an earlier attempt to serve it failed
}

// Next is the action to take for a request.
type Next uint8

const (
	// Answered means that the request is handled. After Read, send the contents of the encoder.
	Answered Next = iota
	// Pause means retry the request after RetryPause.
	Pause
	// Wait means retry the request when the phase has changed (Host.PhaseChanged).
	Wait
	// Drop means discard the request. Its connection is reset with all others when the address is
	// released.
	//
	// If the connection were reset earlier, the client would immediately reconnect to this node.
	// The next leader would not know about the new connection, and so could not send it a tickle
	// ACK. If the address then moved before that connection's reset was sent, the client would
	// consider the connection healthy and wait 20 s for its keepalive.
	Drop
	// Reset means reset the request's connection, because the log will never accept the request.
	Reset
	// HandOver means that this node's replica cannot read the data that the request needs. If
	// another node can take over, transfer leadership to it and retry the request after RetryPause.
	// Otherwise send the reply, which reports the error.
	HandOver
	// RunCallbacks means run the pending callbacks (gateway.Gateway.RunCallbacks) and then retry
	// the request.
	RunCallbacks
	// AwaitOpens means retry the request when its OpensLogged is closed.
	AwaitOpens
	// Log means propose the request, because Read cannot answer it.
	Log
)

// RetryPause is the delay before retrying a request that was rejected while the phase is still
// Serving. This can happen because Raft detects an expired lease or a transfer slightly before
// Event is called.
const RetryPause = time.Millisecond

// Read tries to answer a read-only request and appends the reply record to reply. If the result is
// HandOver, the error describes the damage.
func (s *Server) Read(conn Conn, req *Request, reply *xdr.Encoder) (Next, error) {
	if req.deferred {
		if next, ok := s.retry(conn); !ok {
			return next, nil
		}
	}
	err := s.gate.Read(conn, &req.Request, reply)
	switch {
	case err == nil:
		return Answered, nil
	case errors.Is(err, gateway.ErrDamaged):
		req.deferred = true
		return HandOver, err
	case errors.Is(err, gateway.ErrCallbacksPending):
		return RunCallbacks, nil
	case errors.Is(err, gateway.ErrNeedsLog):
		return Log, nil
	}
	return s.deferRequest(req, err), nil
}

// Propose tries to submit a mutating request to the log; see gateway.Propose. done is called if and
// only if the result is Answered.
func (s *Server) Propose(conn Conn, req *Request, buf []byte, done func(reply []byte)) Next {
	if req.deferred {
		if next, ok := s.retry(conn); !ok {
			return next
		}
	}
	err := s.gate.Propose(conn, &req.Request, buf, done)
	switch {
	case err == nil:
		return Answered
	case errors.Is(err, replica.ErrTooLarge):
		return Reset
	}
	return s.deferRequest(req, err)
}

// deferRequest decides when to retry a request that the gateway has just rejected.
func (s *Server) deferRequest(req *Request, err error) Next {
	req.deferred = true
	if errors.Is(err, gateway.ErrOpensPending) {
		return AwaitOpens
	}
	switch s.Phase() {
	case Following:
		return Drop
	case Pausing:
		return Wait
	}
	return Pause
}

// retry reports whether a deferred request may be retried now, and otherwise returns the action to
// take. A request whose connection has closed is dropped. Losing leadership resets all connections,
// so the request may date from an earlier term, and its client may have received the answer from
// another leader and moved on.
func (s *Server) retry(conn Conn) (next Next, ok bool) {
	switch phase := s.Phase(); {
	case phase == Following || conn.Ended():
		return Drop, false
	case phase == Pausing:
		return Wait, false
	}
	return Answered, true
}
