package serving

import (
	"errors"
	"sync"
	"time"

	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/raft/replica"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/wire/xdr"
)

// Request is a client's request in progress. Its driver decodes it, and then alternates between
// Server.Step and the wait that Step has returned.
type Request struct {
	gateway.Request
	// Conflict is set for AwaitDelegations, and Damage for AwaitRepair and AwaitSuccessor.
	Conflict *nfs4.Conflict
	Damage   error
	// The driver sets RepairErr during AwaitRepair, and Stranded during AwaitSuccessor.
	RepairErr error
	Stranded  bool

	stage    stage
	begun    bool        // Driver.Begin has been called
	deferred bool        // an earlier attempt to serve it failed
	lookups  uint8       // waits for users and groups so far
	repairs  uint8       // of blocks, so far
	slots    int         // the read slots that it holds
	reply    xdr.Encoder // has a pooled buffer once it is being read
}

// Driver connects one request with the node that serves it.
type Driver interface {
	// Conn returns the connection on which the request has arrived.
	Conn() Conn
	// Buffer returns the buffer for gateway.Gateway.Propose.
	Buffer() []byte
	// IsServing reports whether the node holds the lease at this instant.
	IsServing() bool
	// Begin is called when the request starts to count as waiting for this node.
	Begin()
	// Done is called once, when the request is answered, or dropped if reply is nil. For a proposed
	// request that may happen on another goroutine, before or after Step has returned.
	Done(reply []byte)
	// Answer sends the reply to a read, and calls release when the reply is no longer needed.
	Answer(reply []byte, release func([]byte))
}

const (
	// RetryPause is the delay before retrying a request that was rejected while the phase is still
	// Serving. This can happen because Raft detects an expired lease or a transfer slightly before
	// Event is called. A lease that is renewed in time causes no event to wait for.
	RetryPause = time.Millisecond
	// SourcePause is the delay before a request asks again for blocks that only a silent node has.
	// Only asking shows whether that node serves blocks again.
	SourcePause = 500 * time.Millisecond
	// maxRepairs is the number of repairs after which a request's failure is blamed on the whole
	// replica, because its disk does not keep what is written.
	maxRepairs = 8
)

// replyBufferBytes is the size of a pooled reply buffer. Most replies are far smaller. A READ's
// buffer grows once and then stays in the pool.
const replyBufferBytes = 4 << 10

// maxLookups is the maximum number of name service lookups that a request waits for: one each for
// the owner, the group, the caller's groups, and the owner and the group in the reply. The names in
// an ACL or a listing are looked up together.
const maxLookups = 5

var replyPool = sync.Pool{New: func() any { b := make([]byte, 0, replyBufferBytes); return &b }}

func putReply(b []byte) { replyPool.Put(&b) }

// stage is the next step of a request.
type stage uint8

const (
	admitting stage = iota
	resolving       // after AwaitIdentities
	proposing
	reading
	repairing // after AwaitRepair
	escaping  // after AwaitSuccessor
	replying
	dropping
)

// FaultyBlocks returns the blocks that the last read could not deliver, or nil if the damage is of
// another kind.
func (r *Request) FaultyBlocks() *filedata.BlockError {
	e, _ := errors.AsType[*filedata.BlockError](r.Damage)
	return e
}

// Drop makes the next step discard the request. Its connection is reset with all others when the
// address is released.
//
// If the connection were reset earlier, the client would immediately reconnect to this node. The
// next leader would not know about the new connection, and so could not send it a tickle ACK. If
// the address then moved before that connection's reset was sent, the client would consider the
// connection healthy and wait 20 s for its keepalive.
func (r *Request) Drop() { r.stage = dropping }

// LeavesReader reports whether the connection's next requests must be read while r waits. Otherwise
// they wait too, which keeps mutating requests in order.
func (s *Server) LeavesReader(r *Request, next gateway.Wait) bool {
	switch next {
	case gateway.AwaitIdentities:
		return true // one user's lookup must not block the client's other users
	case gateway.AwaitRepair, gateway.AwaitOpens, gateway.AwaitLog:
		return true // the client's other requests need not wait for another node
	case gateway.AwaitDelegations:
		return true // the awaited messages may arrive on the same connection
	case gateway.AwaitSlots:
		return !s.SlotsFree(r)
	}
	return false
}

// Step performs the next step of a request. It blocks only on the disk and on the back pressure of
// the log.
func (s *Server) Step(r *Request, d Driver) gateway.Wait {
	switch r.stage {
	case resolving:
		s.gate.ResolveIDs(&r.Request)
		fallthrough
	case admitting:
		return s.admit(r, d)
	case proposing, reading:
		return s.attempt(r, d)
	case repairing:
		return r.afterRepair(d)
	case escaping:
		if !r.Stranded {
			r.stage = reading
			return gateway.AwaitRetry
		}
		fallthrough // the reply reports the error
	case replying:
		d.Done(r.reply.Bytes())
		d.Answer(r.reply.Bytes(), putReply)
	case dropping:
		d.Done(nil)
	}
	s.releaseSlots(r)
	return gateway.Finished
}

// admit resolves a request's users and groups, and directs it to the log or to the local state.
func (s *Server) admit(r *Request, d Driver) gateway.Wait {
	r.Impatient = r.lookups == maxLookups
	if r.PendingLookup != nil && !r.Impatient {
		return r.awaitIdentities()
	}
	if !r.Mutates || r.Bypass {
		r.stage = reading
		return gateway.AwaitSlots
	}
	r.stage = proposing
	if !r.begun {
		r.begun = true
		d.Begin()
	}
	r.Conflict = s.gate.Conflict(&r.Request)
	if r.Conflict != nil {
		return gateway.AwaitDelegations
	}
	return gateway.Proceed
}

func (r *Request) awaitIdentities() gateway.Wait {
	r.lookups++
	r.stage = resolving
	return gateway.AwaitIdentities
}

// attempt proposes or reads a request. A deferred request whose connection has closed is dropped.
// Losing leadership resets all connections, so the request may date from an earlier term, and its
// client may have received the answer from another leader and moved on.
func (s *Server) attempt(r *Request, d Driver) gateway.Wait {
	if r.deferred {
		switch phase := s.Phase(); {
		case phase == Following || d.Conn().Ended():
			r.Drop()
			return gateway.Proceed
		case phase == Pausing:
			return gateway.AwaitLease
		}
	}
	if r.stage == proposing {
		return s.propose(r, d)
	}
	return s.read(r, d)
}

// propose tries to send a mutating request to the log, which then owns the record's buffer.
func (s *Server) propose(r *Request, d Driver) gateway.Wait {
	switch err := s.gate.Propose(d.Conn(), &r.Request, d.Buffer(), d.Done); {
	case err == nil:
		return gateway.Finished
	case errors.Is(err, replica.ErrTooLarge): // the log will never accept it
		d.Conn().Reset()
		r.Drop()
		return gateway.Proceed
	default:
		return s.postpone(r, err)
	}
}

// read tries to answer a request from the local state.
func (s *Server) read(r *Request, d Driver) gateway.Wait {
	if !r.begun {
		// Time spent behind other requests from the same address does not count as waiting for this
		// node.
		r.begun = true
		d.Begin()
		r.reply.Reset(*replyPool.Get().(*[]byte))
	}
	r.reply.Reset(r.reply.Bytes()[:0])
	switch err := s.gate.Read(d.Conn(), &r.Request, &r.reply); {
	case err == nil:
		r.stage = replying
		return gateway.Proceed
	case errors.Is(err, gateway.ErrDamaged):
		r.deferred = true
		r.Damage = err
		if r.FaultyBlocks() != nil && r.repairs < maxRepairs {
			s.releaseSlots(r)
			r.stage = repairing
			return gateway.AwaitRepair
		}
		r.stage = escaping
		return gateway.AwaitSuccessor
	case errors.Is(err, gateway.ErrNeedsLog):
		s.releaseSlots(r)
		putReply(r.reply.Bytes())
		r.reply.Reset(nil)
		r.stage = admitting
		return gateway.Proceed
	default:
		return s.postpone(r, err)
	}
}

// afterRepair decides whether to repeat a read or to send its error.
func (r *Request) afterRepair(d Driver) gateway.Wait {
	r.stage = reading
	switch {
	case r.RepairErr == nil:
		r.repairs++
	case errors.Is(r.RepairErr, filedata.ErrBlockLost) && d.IsServing():
		r.stage = replying
	default:
		return gateway.AwaitSource
	}
	return gateway.Proceed
}

// postpone decides when to retry a request that the gateway has just rejected.
func (s *Server) postpone(r *Request, err error) gateway.Wait {
	r.deferred = true
	if reason, ok := errors.AsType[gateway.Wait](err); reason == gateway.AwaitIdentities {
		s.releaseSlots(r)
		return r.awaitIdentities()
	} else if ok {
		return reason
	}
	switch s.Phase() {
	case Following:
		r.Drop()
		return gateway.Proceed
	case Pausing:
		return gateway.AwaitLease
	}
	return gateway.AwaitRetry
}
