package nfsclient

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Flags of EXCHANGE_ID, CREATE_SESSION and SEQUENCE (RFC 8881 sections 18.35, 18.36 and 18.46).
const (
	exchangeNonPNFS = 0x10000
	// seqLostState is the mask of the SEQUENCE flags that indicate lost state:
	// EXPIRED_ALL_STATE_REVOKED, EXPIRED_SOME_STATE_REVOKED, ADMIN_STATE_REVOKED and
	// RESTART_RECLAIM_NEEDED.
	seqLostState = 0x08 | 0x10 | 0x20 | 0x100
)

const (
	procCompound = 1
	// sessionOverhead is the size of a request or reply, excluding its payload.
	sessionOverhead = 4 << 10
	maxOperations   = 16
	// cachedReplyBytes is the longest reply that we ask the server to keep for a retry.
	cachedReplyBytes = 4 << 10
	// retryDelay is the wait before retrying after DELAY or GRACE.
	retryDelay = 10 * time.Millisecond
)

// session is an NFSv4.1 session. Its slots ensure that each request is executed exactly once, even
// if the connection is lost.
type session struct {
	*transport
	id       [sessionIDBytes]byte
	clientID uint64
	minor    uint32 // with 0, there is no session, and calls must need no state
	scope    []byte // eir_server_scope

	free  chan struct{} // one token for each free slot
	mu    sync.Mutex    // guards busy
	slots []slot
	busy  []bool // by slot

	lostStateOnce sync.Once // counts a lost-state flag only once
}

// isSessionless reports whether the version is 4.0, which has no sessions.
func (s *session) isSessionless() bool { return s.minor == 0 }

// slot is one slot of the session (RFC 8881 section 2.10.6.1). It is owned by the goroutine that
// acquired it.
type slot struct {
	id  uint32
	seq uint32 // sequence number of the last request
	// unresolved is a request that its caller abandoned. The slot cannot be reused until the
	// request is known to have been executed.
	unresolved *inflightCall
}

// newSession creates a client ID and a session.
func newSession(ctx context.Context, t *transport, minor uint32) (*session, serverChannel, error) {
	sess := &session{transport: t, minor: minor}
	if minor == 0 {
		// Version 4.0 has no sessions, and a Reader needs no client ID.
		return sess, serverChannel{maxReplyBytes: noChannelLimit}, nil
	}

	// An EXCHANGE_ID that was sent twice replaces its own client ID if the first copy arrives late
	// (RFC 8881 section 18.35.4, case 4). The client must then start over.
	const maxTries = 3
	var channel serverChannel
	var err error
	for range maxTries {
		channel, err = sess.establish(ctx)
		if !errors.Is(err, nfsstatus.ErrStaleClientID) {
			break
		}
	}
	if err != nil {
		return nil, channel, err
	}

	slotCount := min(t.cfg.Slots, int(channel.maxRequests))
	if slotCount < 1 {
		return nil, channel, fmt.Errorf("nfsclient: the server granted a session without slots")
	}

	sess.slots = make([]slot, slotCount)
	sess.free = make(chan struct{}, slotCount)
	sess.busy = make([]bool, slotCount)
	for i := range sess.slots {
		sess.slots[i].id = uint32(i)
		sess.free <- struct{}{}
	}
	return sess, channel, nil
}

// establish makes one attempt to create a client ID and a session.
func (s *session) establish(ctx context.Context) (serverChannel, error) {
	seq, err := s.exchangeID(ctx)
	if err != nil {
		return serverChannel{}, err
	}
	return s.createSession(ctx, seq)
}

// serverChannel holds the limits that the server grants for the fore channel.
type serverChannel struct {
	maxRequestBytes, maxReplyBytes, maxRequests uint32
}

// doSessionless sends a COMPOUND without SEQUENCE. The request must be safe to execute twice.
func (s *session) doSessionless(ctx context.Context, build func(c *compound), parse func(r *results)) (err error) {
	ctx, done := s.withCallTimeout(ctx)
	defer done(&err)

	for {
		xid := xids.Add(1)
		e := xdr.NewEncoder(make([]byte, 0, callBytes))
		rpc.AppendCall(e, xid, rpc.ProgNFS, nfsVersion4, procCompound, s.cfg.Auth)
		build(newCompound(e, s.minor))
		body, err := s.newInflightCall(xid, e.Bytes()).await(ctx)
		if err != nil {
			return err
		}

		reply := parseCompound(body)
		parse(reply)
		err = reply.check()
		postponed := errors.Is(err, nfsstatus.ErrDelay) || errors.Is(err, nfsstatus.ErrGrace)
		if !postponed {
			return s.countLostState(err)
		}

		s.delays.Add(1)
		if !wait.Pause(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}

// exchangeID obtains a client ID, and returns the sequence number for CREATE_SESSION.
func (s *session) exchangeID(ctx context.Context) (seq uint32, err error) {
	var verifier [verifierBytes]byte
	_, _ = rand.Read(verifier[:]) // never fails
	name := s.cfg.Name
	if name == "" {
		host, _ := os.Hostname() // the name is unique even without it
		name = fmt.Sprintf("holdfast-client %s %d %x", host, os.Getpid(), verifier)
	}

	build := func(c *compound) {
		c.op(opExchangeID)
		c.Fixed(verifier[:])
		c.String(name)
		c.Uint32(exchangeNonPNFS)
		c.Uint32(0) // SP4_NONE
		c.Uint32(0) // no implementation id
	}
	parse := func(r *results) {
		r.expect(opExchangeID)
		s.clientID = r.Uint64()
		seq = r.Uint32()
		r.Uint32()               // flags
		r.Uint32()               // SP4_NONE
		r.Uint64()               // the server owner's minor ID
		r.Opaque(maxOpaqueLimit) // its major ID
		s.scope = slices.Clone(r.Opaque(maxOpaqueLimit))
	}

	err = s.doSessionless(ctx, build, parse)
	return seq, err
}

// createSession obtains a session ID, and returns the limits that the server grants. seq is the
// sequence number that exchangeID has returned.
func (s *session) createSession(ctx context.Context, seq uint32) (channel serverChannel, err error) {
	size := uint32(s.cfg.IOBytes + sessionOverhead)
	build := func(c *compound) {
		c.op(opCreateSession)
		c.Uint64(s.clientID)
		c.Uint32(seq)
		// No flags: the session is not persistent, and needs no back channel because this client
		// takes no delegations.
		c.Uint32(0)
		encodeChannel(c.Encoder, size, uint32(s.cfg.Slots)) // the fore channel
		encodeChannel(c.Encoder, sessionOverhead, 1)        // the back channel
		c.Uint32(0x40000000)                                // a callback program number, from the transient range
		c.Uint32(1)                                         // the number of callback flavors
		c.Uint32(rpc.AuthNone)
	}
	parse := func(r *results) {
		r.expect(opCreateSession)
		copy(s.id[:], r.Fixed(sessionIDBytes))
		r.Uint32() // sequence
		r.Uint32() // flags
		r.Uint32() // header padding
		channel.maxRequestBytes = r.Uint32()
		channel.maxReplyBytes = r.Uint32()
		r.Uint32() // cached reply bytes
		r.Uint32() // operations
		channel.maxRequests = r.Uint32()
	}

	err = s.doSessionless(ctx, build, parse)
	return channel, err
}

// encodeChannel appends a channel_attrs4.
func encodeChannel(e *xdr.Encoder, size, requests uint32) {
	e.Uint32(0)    // header padding
	e.Uint32(size) // of a request
	e.Uint32(size) // of a reply
	e.Uint32(cachedReplyBytes)
	e.Uint32(maxOperations)
	e.Uint32(requests)
	e.Uint32(0) // no RDMA
}

// acquire waits for a slot. It takes the lowest free slot, so that the server caches fewer replies.
func (s *session) acquire(ctx context.Context) (*slot, error) {
	select {
	case <-s.free:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.busy, false)
	s.busy[i] = true
	return &s.slots[i], nil
}

func (s *session) release(slot *slot) {
	s.mu.Lock()
	s.busy[slot.id] = false
	s.mu.Unlock()
	s.free <- struct{}{}
}

// request is one COMPOUND for a slot.
type request struct {
	mutates      bool // ask the server to cache the reply
	payloadBytes int  // payload size, used to size the record
	build        func(c *compound)
	parse        func(r *results) // parses the results after SEQUENCE; must not retain them
}

// do executes a request. It resends the request if the server asks for a retry. req.build and
// req.parse may therefore be called more than once.
func (s *session) do(ctx context.Context, req request) (err error) {
	if s.isSessionless() {
		return s.doSessionless(ctx, req.build, req.parse)
	}

	ctx, done := s.withCallTimeout(ctx)
	defer done(&err)

	for {
		slot, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		again, err := s.doSlot(ctx, slot, &req)
		s.release(slot)
		if !again {
			return s.countLostState(err)
		}

		if !wait.Pause(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}

// countLostState counts err if it indicates lost state, and returns it.
func (s *session) countLostState(err error) error {
	if status, ok := errors.AsType[nfsstatus.Status](err); ok && isLostState(status) {
		s.lostState.Add(1)
	}
	return err
}

// doSlot executes a request once. again means that the request has changed nothing and must be
// retried.
func (s *session) doSlot(ctx context.Context, slot *slot, req *request) (again bool, err error) {
	if err := s.awaitAbandoned(ctx, slot); err != nil {
		return false, err
	}

	xid := xids.Add(1)
	e := xdr.NewEncoder(buffers.Get(callBytes + req.payloadBytes)[:0])
	rpc.AppendCall(e, xid, rpc.ProgNFS, nfsVersion4, procCompound, s.cfg.Auth)
	args := newCompound(e, s.minor)
	args.op(opSequence)
	args.Fixed(s.id[:])
	args.Uint32(slot.seq + 1) // the slot advances only with the reply
	args.Uint32(slot.id)
	args.Uint32(uint32(len(s.slots) - 1)) // the highest slot
	args.Bool(req.mutates)                // whether to cache the reply
	req.build(args)

	call := s.newInflightCall(xid, e.Bytes())
	body, err := call.await(ctx)
	if err != nil {
		abandonedInFlight := ctx.Err() != nil && call.sendCount > 0
		if abandonedInFlight {
			// The server may have executed the request. The slot's next user must find out: see
			// session.awaitAbandoned.
			slot.unresolved = call
		}
		return false, err
	}
	defer call.done()

	reply := parseCompound(body)
	repeatable := !req.mutates
	if again, err := s.parseSequence(slot, reply, repeatable); err != nil || again {
		return again, err
	}
	req.parse(reply)
	err = reply.check()
	failed, ok := errors.AsType[*Error](err)
	if !ok {
		return false, err
	}

	// A request must not be repeated once its change has been made.
	postponed := failed.Status == nfsstatus.ErrDelay || failed.Status == nfsstatus.ErrGrace
	changedNothing := repeatable || failed.index <= args.mainOpIndex
	if postponed && changedNothing {
		s.delays.Add(1)
		return true, nil
	}
	return false, err
}

// parseSequence reads the result of SEQUENCE and advances the slot. again means that the request
// was not executed, or that its reply was lost and it is safe to repeat. repeatable says whether
// the request may be executed twice.
func (s *session) parseSequence(slot *slot, reply *results, repeatable bool) (again bool, err error) {
	reply.expect(opSequence)
	err = reply.check()
	switch {
	case errors.Is(err, nfsstatus.ErrDelay):
		s.delays.Add(1)
		return true, nil
	case errors.Is(err, nfsstatus.ErrRetryUncachedRep) && repeatable:
		// The server has executed the request, which used up its number, but has not kept the
		// reply.
		slot.seq++
		return true, nil
	case err != nil:
		return false, err
	}
	slot.seq++

	reply.Fixed(sessionIDBytes)
	seq := reply.Uint32()
	slotID := reply.Uint32()
	reply.Uint32() // highest slot
	reply.Uint32() // target highest slot
	flags := reply.Uint32()
	if err := reply.check(); err != nil {
		return false, err
	}

	if seq != slot.seq || slotID != slot.id {
		return false, fmt.Errorf("nfsclient: the reply to request %d of slot %d is for request %d of slot %d",
			slot.seq, slot.id, seq, slotID)
	}
	if flags&seqLostState != 0 {
		// The server repeats these flags in every reply.
		s.lostStateOnce.Do(func() { s.lostState.Add(1) })
	}
	return false, nil
}

// awaitAbandoned waits for the reply to an abandoned request, so that the slot's sequence number is
// known again.
func (s *session) awaitAbandoned(ctx context.Context, slot *slot) error {
	if slot.unresolved == nil {
		return nil
	}

	body, err := slot.unresolved.await(ctx)
	if err != nil {
		// If only ctx has ended, the slot's next user goes on waiting. Any other error is final.
		if ctx.Err() == nil {
			slot.unresolved = nil
		}
		return err
	}

	// The results are not needed, so it does not matter if the server has not kept them.
	_, err = s.parseSequence(slot, parseCompound(body), true /* repeatable */)
	slot.unresolved.done()
	slot.unresolved = nil
	return err
}

// ping sends a request that has no operations of its own.
func (s *session) ping(ctx context.Context) error {
	empty := request{
		build: func(*compound) {},
		parse: func(*results) {},
	}
	return s.do(ctx, empty)
}

// renew renews the lease periodically until ctx is done.
func (s *session) renew(ctx context.Context, lease time.Duration) {
	interval := max(lease/3, 100*time.Millisecond)
	for wait.Pause(ctx, interval) {
		err := s.ping(ctx)
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Error("failed to renew the lease", "err", err)
		}
	}
}

// destroy destroys the session and the client ID. A busy client ID remains until its lease expires.
func (s *session) destroy(ctx context.Context) error {
	if s.isSessionless() {
		return nil // there is neither a session nor a client ID
	}

	err := s.destroySession(ctx)
	if errors.Is(err, nfsstatus.ErrConnNotBound) {
		// The connection is new. Any request with SEQUENCE binds it to the session.
		if err := s.ping(ctx); err != nil {
			return err
		}
		err = s.destroySession(ctx)
	}
	if err != nil {
		return err
	}

	build := func(c *compound) {
		c.op(opDestroyClientID)
		c.Uint64(s.clientID)
	}
	parse := func(r *results) { r.expect(opDestroyClientID) }
	err = s.doSessionless(ctx, build, parse)
	if errors.Is(err, nfsstatus.ErrClientIDBusy) {
		return nil
	}
	return err
}

// destroySession sends DESTROY_SESSION.
func (s *session) destroySession(ctx context.Context) error {
	build := func(c *compound) {
		c.op(opDestroySession)
		c.Fixed(s.id[:])
	}
	parse := func(r *results) { r.expect(opDestroySession) }
	return s.doSessionless(ctx, build, parse)
}
