package serving

import (
	"errors"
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
	// The driver sets RepairErr during AwaitRepair, and NoSuccessor during AwaitSuccessor.
	RepairErr   error
	NoSuccessor bool
	// MaySeek is set by the driver, before the first step, if the request reads from a slower disk
	// than that of the metadata. Such reads have slots of their own.
	MaySeek bool

	stage     stage
	begun     bool        // Driver.Begin has been called
	isRetry   bool        // an earlier attempt to serve it failed
	lookups   uint8       // waits for users and groups so far
	repairs   uint8       // repairs of blocks so far
	heldSlots int         // the read slots that it holds
	reply     xdr.Encoder // has a pooled buffer once it is being read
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

// maxLookups is the maximum number of name service lookups that a request waits for: one each for
// the owner, the group, the caller's groups, and the owner and the group in the reply. The names in
// an ACL or a listing are looked up together.
const maxLookups = 5

// stage is the next step of a request.
type stage uint8

const (
	admitting stage = iota
	resolving       // after AwaitIdentities
	proposing
	reading
	repairing        // after AwaitRepair
	seekingSuccessor // after AwaitSuccessor
	replying
	dropping
)

// FaultyBlocks returns the blocks that the last read could not deliver, or nil if the damage is of
// another kind.
func (r *Request) FaultyBlocks() *filedata.BlockError {
	blockErr, _ := errors.AsType[*filedata.BlockError](r.Damage)
	return blockErr
}

// Drop makes the next step discard the request. Its connection is reset with all others when the
// address is released.
//
// If the connection were reset earlier, the client would immediately reconnect to this node. The
// next leader would not know about the new connection, and so could not send it a tickle ACK. If
// the address then moved before that connection's reset was sent, the client would consider the
// connection healthy and wait 20 s for its keepalive.
func (r *Request) Drop() { r.stage = dropping }

// LeavesReader reports whether req must move off the goroutine that reads its connection before it
// waits for the reason next, so that the connection's later requests are read meanwhile. Otherwise
// those requests wait too, which keeps mutating requests in order.
func (s *Server) LeavesReader(req *Request, next gateway.Wait) bool {
	switch next {
	case gateway.AwaitIdentities:
		return true // one user's lookup must not block the client's other users
	case gateway.AwaitRepair, gateway.AwaitOpens, gateway.AwaitLog:
		return true // the client's other requests need not wait for another node
	case gateway.AwaitDelegations:
		return true // the awaited messages may arrive on the same connection
	case gateway.AwaitSlots:
		return !s.SlotsFree(req)
	}
	return false
}

// Step performs the next step of a request, and returns what the driver must wait for before it
// calls Step again, or gateway.Finished. It blocks only on the disk and on the back pressure of the
// log.
func (s *Server) Step(req *Request, driver Driver) gateway.Wait {
	switch req.stage {
	case resolving:
		s.gate.ResolveIDs(&req.Request)
		return s.admit(req, driver)
	case admitting:
		return s.admit(req, driver)
	case proposing, reading:
		return s.attempt(req, driver)
	case repairing:
		return req.afterRepair(driver)
	case seekingSuccessor:
		if !req.NoSuccessor {
			// Leadership is being transferred. If it has moved by the next attempt, that drops the
			// request, and the client repeats it on the successor.
			req.stage = reading
			return gateway.AwaitRetry
		}
		// No other replica can take over, so the client gets the reply that reports the error.
		fallthrough
	case replying:
		driver.Done(req.reply.Bytes())
		if held := s.gate.Hold(driver.Conn(), &req.Request, req.reply.Bytes()); held {
			putReply(req.reply.Bytes())
			break
		}
		driver.Answer(req.reply.Bytes(), putReply)
	case dropping:
		driver.Done(nil)
	}

	s.releaseSlots(req)
	return gateway.Finished
}

// admit resolves a request's users and groups, and directs it to the log or to the local state.
func (s *Server) admit(req *Request, driver Driver) gateway.Wait {
	req.LookupsExhausted = req.lookups == maxLookups
	if req.PendingLookup != nil && !req.LookupsExhausted {
		return req.awaitIdentities()
	}

	triesLocalState := !req.Mutates || req.Bypass
	if triesLocalState {
		req.stage = reading
		return gateway.AwaitSlots
	}

	req.stage = proposing
	// A request comes here again after a lookup, or after a read that needed the log.
	if !req.begun {
		req.begun = true
		driver.Begin()
	}

	req.Conflict = s.gate.Conflict(&req.Request)
	if req.Conflict != nil {
		req.isRetry = true // The wait may outlast the connection or the term.
		return gateway.AwaitDelegations
	}
	return gateway.Proceed
}

// awaitIdentities makes the request wait for its pending lookup, and counts the wait.
func (r *Request) awaitIdentities() gateway.Wait {
	r.lookups++
	r.stage = resolving
	return gateway.AwaitIdentities
}

// attempt proposes or reads a request. A request whose earlier attempt has failed is dropped if its
// connection has closed or this node is no longer the leader. Losing leadership resets all
// connections, so the request may date from an earlier term, and its client may have received the
// answer from another leader and moved on.
func (s *Server) attempt(req *Request, driver Driver) gateway.Wait {
	if req.isRetry {
		phase := s.Phase()
		switch {
		case phase == Following || driver.Conn().Ended():
			req.Drop()
			return gateway.Proceed
		case phase == Pausing:
			return gateway.AwaitLease
		}
	}

	if req.stage == proposing {
		return s.propose(req, driver)
	}
	return s.read(req, driver)
}

// propose tries to send a mutating request to the log, which then owns the record's buffer.
func (s *Server) propose(req *Request, driver Driver) gateway.Wait {
	err := s.gate.Propose(driver.Conn(), &req.Request, driver.Buffer(), driver.Done)
	switch {
	case err == nil:
		return gateway.Finished
	case errors.Is(err, gateway.ErrLacksSpace):
		// Propose has set Bypass, so admit now directs the request to the local state.
		req.stage = admitting
		return gateway.Proceed
	case errors.Is(err, replica.ErrTooLarge):
		// The log will never accept the request.
		driver.Conn().Reset()
		req.Drop()
		return gateway.Proceed
	default:
		return s.planRetry(req, err)
	}
}

// read tries to answer a request from the local state.
func (s *Server) read(req *Request, driver Driver) gateway.Wait {
	if !req.begun {
		// Time spent behind other requests from the same address does not count as waiting for this
		// node.
		req.begun = true
		driver.Begin()
		req.reply.Reset(getReply(req.ReplyBytes()))
	}

	req.reply.Reset(req.reply.Bytes()[:0])
	err := s.gate.Read(driver.Conn(), &req.Request, &req.reply)
	switch {
	case err == nil:
		req.stage = replying
		return gateway.Proceed
	case errors.Is(err, gateway.ErrDamaged):
		// Damaged blocks can be fetched from another replica. Any other damage needs another
		// leader.
		req.isRetry = true
		req.Damage = err
		repairable := req.FaultyBlocks() != nil && req.repairs < maxRepairs
		if repairable {
			s.releaseSlots(req)
			req.stage = repairing
			return gateway.AwaitRepair
		}
		req.stage = seekingSuccessor
		return gateway.AwaitSuccessor
	case errors.Is(err, gateway.ErrNeedsLog):
		// Read has set Mutates and cleared Bypass, so admit now directs the request to the log.
		s.releaseSlots(req)
		putReply(req.reply.Bytes())
		req.reply.Reset(nil)
		req.stage = admitting
		return gateway.Proceed
	default:
		return s.planRetry(req, err)
	}
}

// afterRepair decides whether to repeat a read or to send its error.
func (r *Request) afterRepair(driver Driver) gateway.Wait {
	switch {
	case r.RepairErr == nil:
		r.repairs++
		r.stage = reading
		return gateway.Proceed
	case errors.Is(r.RepairErr, filedata.ErrBlockLost) && driver.IsServing():
		// The block cannot be recovered, so the client gets the I/O error that the read has left in
		// the reply. Like any reply, that requires the lease.
		r.stage = replying
		return gateway.Proceed
	default:
		// A node that is silent now may still have the blocks.
		putReply(r.reply.Bytes())
		r.reply.Reset(nil)
		r.stage = reading
		return gateway.AwaitSource
	}
}

// planRetry decides when to retry a request that the gateway has just rejected.
func (s *Server) planRetry(req *Request, err error) gateway.Wait {
	req.isRetry = true

	if reason, ok := errors.AsType[gateway.Wait](err); ok {
		if reason == gateway.AwaitIdentities {
			// The request goes through admit again, which makes it acquire new slots.
			s.releaseSlots(req)
			return req.awaitIdentities()
		}
		return reason
	}

	switch s.Phase() {
	case Following:
		req.Drop()
		return gateway.Proceed
	case Pausing:
		return gateway.AwaitLease
	}

	// Raft has rejected the request before its event has changed the phase; see RetryPause.
	return gateway.AwaitRetry
}
