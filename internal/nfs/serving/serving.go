// Package serving decides whether a node serves a volume's clients, and what becomes of each of
// their requests when it cannot be answered at once. Raft's events, requests and ends of
// connections go in; what is to happen to the address, to connections and to requests comes out. It
// has no goroutine, clock, network or disk of its own: package node drives it with real ones, the
// simulator with simulated ones.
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

// Phase is what clients of a volume meet at a node.
type Phase uint32

const (
	// Following: another node leads, or nobody does. Connections are reset.
	Following Phase = iota
	// Pausing: this node leads, but its lease has run out. Requests wait.
	Pausing
	// Serving: requests are answered.
	Serving
)

func (p Phase) String() string { return [...]string{"following", "pausing", "serving"}[p] }

// Host does what a Server decides. It is called by whoever calls Event, Prepared or Stop, and must
// not wait for a disk, nor for anything that may: another node takes over only when the address is
// free.
type Host interface {
	// Prepare begins what must be done before clients are let in, as this node leads in term. When
	// it is done the host calls Server.Prepared, from Prepare or later.
	Prepare(term uint64)
	// Lead begins the leader's work.
	Lead(term uint64)
	// Unlead tells what Prepare and Lead have begun to end. It does not wait for it.
	Unlead()
	// TakeAddress lets clients in: the address comes here, or is taken again after the lease was
	// interrupted.
	TakeAddress()
	// GiveUpAddress gives the address up.
	GiveUpAddress()
	// ResetConns resets all connections. It follows GiveUpAddress: a client that is back at once
	// must not find this node.
	ResetConns()
	// PhaseChanged wakes the requests that wait.
	PhaseChanged(to Phase)
}

// Gateway is what a Server needs of a gateway.Gateway.
type Gateway interface {
	Lead(term uint64, front *nfs4.Front)
	Follow()
	Read(conn gateway.Conn, req *gateway.Request, reply *xdr.Encoder) error
	Propose(conn gateway.Conn, req *gateway.Request, buf []byte, done func(reply []byte)) error
	ConnClosed(conn gateway.Conn)
}

// Server serves one volume at one node. Event, Prepared and Stop are called by one goroutine at a
// time; the other methods are safe for concurrent use.
type Server struct {
	gate  Gateway
	host  Host
	phase atomic.Uint32

	term    uint64 // in which this node leads; 0 if it does not
	leads   bool   // the gateway leads: what was to be prepared is
	lapsed  bool   // the lease has run out
	stopped bool
}

// New returns a Server that follows.
func New(gate Gateway, host Host) *Server { return &Server{gate: gate, host: host} }

// Phase returns the current phase.
func (s *Server) Phase() Phase { return Phase(s.phase.Load()) }

// Term returns the term in which this node leads as far as events told, 0 if it does not.
func (s *Server) Term() uint64 { return s.term }

// Event follows what raft says of this node's replica.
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
		s.settle()
	case replica.LeaseRegained:
		s.lapsed = false
		s.settle()
		if s.leads {
			// The address may have been given up meanwhile, or be about to be.
			s.host.TakeAddress()
		}
	}
}

// Prepared tells that what Host.Prepare began for a term is done: clients are let in, unless that
// term is over. front was made for it; the host runs its Run.
func (s *Server) Prepared(term uint64, front *nfs4.Front) {
	if s.term != term || s.leads {
		return
	}
	s.leads = true
	s.gate.Lead(term, front)
	s.settle()
	s.host.Lead(term)
	s.host.TakeAddress()
}

// Stop ends serving for good.
func (s *Server) Stop() {
	s.follow()
	s.stopped = true
}

// follow ends serving. When it returns no client is connected and the address is given up.
func (s *Server) follow() {
	if s.term == 0 {
		return
	}
	led := s.leads
	s.term, s.leads = 0, false
	s.settle()
	s.host.Unlead()
	if !led {
		return // nobody was let in
	}
	s.gate.Follow()
	s.host.GiveUpAddress()
	s.host.ResetConns()
}

// settle makes the phase what follows from the rest.
func (s *Server) settle() {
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

// Admits reports whether a new connection may stay. If not, it is to be reset: only the leader
// serves, and the address may have been here a moment ago.
func (s *Server) Admits() bool { return s.Phase() != Following }

// Closed forgets a connection that has ended.
func (s *Server) Closed(conn Conn) { s.gate.ConnClosed(conn) }

// Conn is a client's connection.
type Conn interface {
	gateway.Conn
	// Ended reports whether the connection has ended, at either end.
	Ended() bool
}

// Request is a client's request on its way.
type Request struct {
	gateway.Request
	turned bool // it was tried, and could not be served
}

// Next is what is to happen to a request.
type Next uint8

const (
	// Answered: nothing more. What is in the encoder of Read is to be sent.
	Answered Next = iota
	// Pause: the request is to be tried again after RetryPause.
	Pause
	// Wait: it is to be tried again when the phase has changed (Host.PhaseChanged).
	Wait
	// Drop: it is to be forgotten. Its connection ends with all others when the address is given
	// up.
	//
	// Reset before that, the client would be back at once, here still, on a connection that the
	// next leader does not know of and so cannot tickle: if the address goes before the reset of
	// that one is sent, the client takes it for a good connection and waits for its keepalive, 20
	// s.
	Drop
	// Reset: its connection is to be reset, as the log will never take the request.
	Reset
	// HandOver: this node's copy does not give back what the request needs. If another node can
	// take over, the lead is to be given to it and the request to be tried again after RetryPause;
	// if none can, the reply says so and is to be sent.
	HandOver
	// Hear: clients are to be heard first (gateway.Gateway.Hear). Then the request is to be tried
	// again.
	Hear
)

// RetryPause is how long a request waits that was turned away although the phase is still Serving:
// raft knows of the end of a lease, or of a transfer, a little earlier than Event does.
const RetryPause = time.Millisecond

// Read tries to answer a request that does not mutate; the reply record is appended to reply. The
// error says what is damaged when the answer is HandOver.
func (s *Server) Read(conn Conn, req *Request, reply *xdr.Encoder) (Next, error) {
	if req.turned {
		if next, ok := s.retry(conn); !ok {
			return next, nil
		}
	}
	err := s.gate.Read(conn, &req.Request, reply)
	switch {
	case err == nil:
		return Answered, nil
	case errors.Is(err, gateway.ErrDamaged):
		req.turned = true
		return HandOver, err
	case errors.Is(err, gateway.ErrUnheard):
		return Hear, nil
	}
	return s.turnAway(req), nil
}

// Propose tries to send a request that mutates to the log, see gateway.Propose. done is called if
// the answer is Answered, and only then.
func (s *Server) Propose(conn Conn, req *Request, buf []byte, done func(reply []byte)) Next {
	if req.turned {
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
	return s.turnAway(req)
}

// turnAway says when a request is tried again that was just turned away.
func (s *Server) turnAway(req *Request) Next {
	req.turned = true
	switch s.Phase() {
	case Following:
		return Drop
	case Pausing:
		return Wait
	}
	return Pause
}

// retry reports whether a request that was turned away may be tried again now, and what becomes of
// it if not. One whose connection has ended meanwhile may be of an earlier leadership of this node,
// as the end of each resets all connections: its client may have had the answer from another
// leader, and gone on.
func (s *Server) retry(conn Conn) (next Next, ok bool) {
	switch phase := s.Phase(); {
	case phase == Following || conn.Ended():
		return Drop, false
	case phase == Pausing:
		return Wait, false
	}
	return Answered, true
}
