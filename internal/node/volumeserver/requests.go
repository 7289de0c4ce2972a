package volumeserver

import (
	"context"
	"errors"
	"sync"
	"time"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/nfs/idmap"
	"holdfast/internal/nfs/serving"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// replyBufferBytes is the size of a pooled reply buffer. Most replies are far smaller. A READ's
// buffer grows once and then stays in the pool.
const replyBufferBytes = 4 << 10

// maxSettles is the number of name service lookups for which a request waits: the owner, the group,
// and the caller's groups.
const maxSettles = 3

var replyPool = sync.Pool{New: func() any { b := make([]byte, 0, replyBufferBytes); return &b }}

func putReply(b []byte) { replyPool.Put(&b) }

// Handle takes one NFS record from a connection's reader (rpc.Handler). Mutating requests are
// proposed immediately. Read-only requests are answered inline, unless more input is waiting on the
// connection. In that case they get their own goroutine, so that a client with many requests in
// flight is not served one request at a time. Requests that must wait for a read slot also get
// their own goroutine.
func (s *Server) Handle(c *rpc.Conn, rec rpc.Record) {
	defer s.catch()
	conn := connOf(c)
	var req serving.Request
	reply, err := s.gate.Decode(conn, rec.Bytes(), &req.Request)
	if req.Postponed {
		reply, err = s.decodeNamed(conn, rec, &req)
	}
	switch {
	case errors.Is(err, gateway.ErrRetryLater):
		c.Close()
		rec.Done()
		return
	case err != nil:
		c.Fail(err)
		rec.Done()
		return
	case reply != nil:
		conn.Reply(reply)
		rec.Done()
		return
	}
	if !conn.noted && req.Call.Proc != 0 {
		// Nothing can be recorded while the lease is lapsed. The next request retries.
		conn.noted = s.noteClient(c, volume.ClientOpened) == nil
	}
	if req.PendingLookup != nil { // the client's other users do not wait for this user's groups
		s.requests.Go(func() {
			for range maxSettles {
				if req.PendingLookup != nil {
					idmap.Wait(s.ctx, req.PendingLookup)
					s.gate.ResolveIDs(&req.Request)
				}
			}
			s.answer(conn, rec, &req)
		})
		return
	}
	conn.lastRequest.Store(time.Now().UnixNano())
	if req.Mutates || c.Buffered() == 0 && s.reads.free(c.RemoteAddr().Addr()) {
		s.answer(conn, rec, &req)
		return
	}
	s.requests.Go(func() { s.answer(conn, rec, &req) })
}

// decodeNamed decodes a request that depends on host names again, once they are resolved or the
// lookup has failed.
func (s *Server) decodeNamed(conn *clientConn, rec rpc.Record, req *serving.Request) (reply []byte, err error) {
	s.prepare(conn.Conn)
	ctx, cancel := context.WithTimeout(s.ctx, nameTimeout)
	defer cancel()
	for {
		answered := s.exports.Answered()
		if reply, err = s.gate.Decode(conn, rec.Bytes(), &req.Request); !errors.Is(err, gateway.ErrRetryLater) {
			break
		}
		select {
		case <-answered:
			continue
		case <-ctx.Done():
		}
		break
	}
	if req.Postponed {
		s.mountRefusals.logUnresolved(s.log, req.Client)
	}
	return reply, err
}

// answer proposes a request or answers it from the local state.
func (s *Server) answer(conn *clientConn, rec rpc.Record, req *serving.Request) {
	if req.Mutates {
		began := s.begin(&req.Request)
		done := func(reply []byte) { s.done(rec, began, reply) }
		if conflict := s.gate.Conflict(&req.Request); conflict != nil {
			s.requests.Go(func() { // the delegation returns may arrive on the same connection
				conflict.Wait(s.ctx)
				s.propose(conn, rec, req, done)
			})
			return
		}
		s.propose(conn, rec, req, done)
		return
	}
	// Time spent behind other requests from the same address does not count as waiting for this
	// node.
	if !s.reads.enter(s.ctx, conn.RemoteAddr().Addr()) {
		rec.Done()
		return
	}
	defer s.reads.leave(conn.RemoteAddr().Addr())
	s.read(conn, rec, req, s.begin(&req.Request))
}

// done records that a request was answered, or dropped if reply is nil.
func (s *Server) done(rec rpc.Record, began inFlight, reply []byte) {
	s.watch.End(began.slot)
	s.count(began, reply)
	rec.Done()
}

// read answers a request that does not mutate, or drops it.
func (s *Server) read(conn *clientConn, rec rpc.Record, req *serving.Request, began inFlight) {
	buf := replyPool.Get().(*[]byte)
	var e xdr.Encoder
	for {
		e.Reset((*buf)[:0])
		next, err := s.serving.Read(conn, req, &e)
		if next == serving.HandOver {
			next = serving.Answered
			if s.escape(err) {
				next = serving.Pause
			}
		}
		if next == serving.RunCallbacks {
			putReply(e.Bytes())
			s.requests.Go(func() { // the client being called may respond on this connection
				s.gate.RunCallbacks(s.ctx, &req.Request)
				s.read(conn, rec, req, began)
			})
			return
		}
		if next == serving.Answered {
			s.done(rec, began, e.Bytes())
			// A failure means that the connection is gone, and the reply with it.
			_ = conn.SendRelease(e.Bytes(), putReply)
			return
		}
		if !s.await(next) {
			putReply(e.Bytes())
			s.done(rec, began, nil)
			return
		}
	}
}

// propose sends a mutating request to the log, or drops it. The record's buffer belongs to the log
// from then on.
func (s *Server) propose(conn *clientConn, rec rpc.Record, req *serving.Request, done func(reply []byte)) {
	for {
		s.barrier.enter()
		next := s.serving.Propose(conn, req, rec.Buf, done)
		s.barrier.leave()
		if next == serving.Answered {
			return
		}
		if next == serving.Reset {
			conn.Reset()
		}
		if !s.await(next) {
			done(nil)
			return
		}
	}
}

// await waits until a request may be retried, and returns false if it must be dropped.
func (s *Server) await(next serving.Next) bool {
	switch next {
	case serving.Pause:
		wait.Pause(s.ctx, serving.RetryPause)
	case serving.Wait:
		changed := s.phases.Next()
		if s.serving.Phase() != serving.Pausing {
			return true
		}
		select {
		case <-changed:
		case <-s.ctx.Done():
		}
	default:
		return false
	}
	return s.ctx.Err() == nil
}
