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
	s := &session{transport: t, minor: minor}
	var ch serverChannel
	if minor == 0 {
		return s, serverChannel{maxReplyBytes: 1 << 30}, nil
	}
	// An EXCHANGE_ID that was sent twice replaces its own client ID if the first copy arrives late
	// (RFC 8881 section 18.35.4, case 4). The client must then start over.
	var err error = nfsstatus.ErrStaleClientID
	for try := 0; try < 3 && errors.Is(err, nfsstatus.ErrStaleClientID); try++ {
		var seq uint32
		if seq, err = s.exchangeID(ctx); err == nil {
			ch, err = s.createSession(ctx, seq)
		}
	}
	if err != nil {
		return nil, ch, err
	}
	n := min(t.cfg.Slots, int(ch.maxRequests))
	if n < 1 {
		return nil, ch, fmt.Errorf("nfsclient: the server granted a session without slots")
	}
	s.slots = make([]slot, n)
	s.free = make(chan struct{}, n)
	s.busy = make([]bool, n)
	for i := range s.slots {
		s.slots[i].id = uint32(i)
		s.free <- struct{}{}
	}
	return s, ch, nil
}

// serverChannel holds the limits that the server grants for the fore channel.
type serverChannel struct {
	maxRequestBytes, maxReplyBytes, maxRequests uint32
}

// doSessionless sends a COMPOUND without SEQUENCE. The request must be safe to execute twice.
func (s *session) doSessionless(ctx context.Context, build func(c *compound), parse func(r *results)) (err error) {
	ctx, done := s.limit(ctx)
	defer done(&err)
	for {
		xid := xids.Add(1)
		e := xdr.NewEncoder(make([]byte, 0, 512))
		rpc.AppendCall(e, xid, rpc.ProgNFS, 4, 1, s.cfg.Auth)
		build(newCompound(e, s.minor))
		res, err := s.newInflightCall(xid, e.Bytes()).await(ctx)
		if err != nil {
			return err
		}
		r := parseCompound(res)
		parse(r)
		if err = r.check(); !errors.Is(err, nfsstatus.ErrDelay) && !errors.Is(err, nfsstatus.ErrGrace) {
			return s.countLostState(err)
		}
		s.delays.Add(1)
		if !wait.Pause(ctx, retryDelay) {
			return ctx.Err()
		}
	}
}

func (s *session) exchangeID(ctx context.Context) (seq uint32, err error) {
	var verifier [verifierBytes]byte
	_, _ = rand.Read(verifier[:]) // never fails
	name := s.cfg.Name
	if name == "" {
		host, _ := os.Hostname() // the name is unique even without it
		name = fmt.Sprintf("holdfast-client %s %d %x", host, os.Getpid(), verifier)
	}
	err = s.doSessionless(ctx, func(c *compound) {
		c.op(opExchangeID)
		c.Fixed(verifier[:])
		c.String(name)
		c.Uint32(exchangeNonPNFS)
		c.Uint32(0) // SP4_NONE
		c.Uint32(0) // no implementation id
	}, func(r *results) {
		r.expect(opExchangeID)
		s.clientID = r.Uint64()
		seq = r.Uint32()
		r.Uint32() // flags
		r.Uint32() // SP4_NONE
		r.Uint64() // the server owner's minor ID
		r.Opaque(maxOpaqueLimit)
		s.scope = slices.Clone(r.Opaque(maxOpaqueLimit))
	})
	return seq, err
}

func (s *session) createSession(ctx context.Context, seq uint32) (ch serverChannel, err error) {
	size := uint32(s.cfg.IOBytes + sessionOverhead)
	err = s.doSessionless(ctx, func(c *compound) {
		c.op(opCreateSession)
		c.Uint64(s.clientID)
		c.Uint32(seq)
		c.Uint32(0) // no flags: the session is not persistent, and needs no back channel because this client takes no delegations
		encodeChannel(c.Encoder, size, uint32(s.cfg.Slots))
		encodeChannel(c.Encoder, sessionOverhead, 1)
		c.Uint32(0x40000000) // a callback program number, from the transient range
		c.Uint32(1)
		c.Uint32(rpc.AuthNone)
	}, func(r *results) {
		r.expect(opCreateSession)
		copy(s.id[:], r.Fixed(sessionIDBytes))
		r.Uint32() // sequence
		r.Uint32() // flags
		r.Uint32() // header padding
		ch.maxRequestBytes, ch.maxReplyBytes = r.Uint32(), r.Uint32()
		r.Uint32() // cached reply bytes
		r.Uint32() // operations
		ch.maxRequests = r.Uint32()
	})
	return ch, err
}

func encodeChannel(e *xdr.Encoder, size, requests uint32) {
	e.Uint32(0)
	e.Uint32(size)
	e.Uint32(size)
	e.Uint32(cachedReplyBytes)
	e.Uint32(maxOperations)
	e.Uint32(requests)
	e.Uint32(0)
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

func (s *session) release(sl *slot) {
	s.mu.Lock()
	s.busy[sl.id] = false
	s.mu.Unlock()
	s.free <- struct{}{}
}

// request is one COMPOUND for a slot.
type request struct {
	mutates bool // ask the server to cache the reply
	bytes   int  // payload size, used to size the record
	build   func(c *compound)
	parse   func(r *results) // parses the results after SEQUENCE; must not retain them
}

// do executes a request. It resends the request if the server asks for a retry.
func (s *session) do(ctx context.Context, req request) (err error) {
	if s.minor == 0 {
		return s.doSessionless(ctx, req.build, req.parse)
	}
	ctx, done := s.limit(ctx)
	defer done(&err)
	for {
		sl, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		again, err := s.doSlot(ctx, sl, &req)
		s.release(sl)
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

// doSlot executes a request once. again means that it was not executed and may be retried.
func (s *session) doSlot(ctx context.Context, sl *slot, req *request) (again bool, err error) {
	if err := s.resolve(ctx, sl); err != nil {
		return false, err
	}
	xid := xids.Add(1)
	e := xdr.NewEncoder(buffers.Get(512 + req.bytes)[:0])
	rpc.AppendCall(e, xid, rpc.ProgNFS, 4, 1, s.cfg.Auth)
	c := newCompound(e, s.minor)
	c.op(opSequence)
	c.Fixed(s.id[:])
	c.Uint32(sl.seq + 1)
	c.Uint32(sl.id)
	c.Uint32(uint32(len(s.slots) - 1))
	c.Bool(req.mutates)
	req.build(c)
	f := s.newInflightCall(xid, e.Bytes())
	res, err := f.await(ctx)
	if err != nil {
		if ctx.Err() != nil && f.sent > 0 {
			sl.unresolved = f
		}
		return false, err
	}
	defer f.done()
	r := parseCompound(res)
	if again, err := s.parseSequence(sl, r, !req.mutates); err != nil || again {
		return again, err
	}
	req.parse(r)
	err = r.check()
	failed, ok := errors.AsType[*Error](err)
	if ok && (failed.Status == nfsstatus.ErrDelay || failed.Status == nfsstatus.ErrGrace) && (!req.mutates || failed.index <= c.main) {
		s.delays.Add(1)
		return true, nil
	}
	return false, err
}

// parseSequence reads the result of SEQUENCE and advances the slot. again means that the request
// was not executed, or that its reply was lost and it is safe to repeat.
func (s *session) parseSequence(sl *slot, r *results, repeatable bool) (again bool, err error) {
	r.expect(opSequence)
	err = r.check()
	switch {
	case errors.Is(err, nfsstatus.ErrDelay):
		s.delays.Add(1)
		return true, nil
	case errors.Is(err, nfsstatus.ErrRetryUncachedRep) && repeatable:
		sl.seq++
		return true, nil
	case err != nil:
		return false, err
	}
	sl.seq++
	r.Fixed(sessionIDBytes)
	seq, id := r.Uint32(), r.Uint32()
	r.Uint32()
	r.Uint32()
	flags := r.Uint32()
	if err := r.check(); err != nil {
		return false, err
	}
	if seq != sl.seq || id != sl.id {
		return false, fmt.Errorf("nfsclient: the reply to request %d of slot %d is for request %d of slot %d", sl.seq, sl.id, seq, id)
	}
	if flags&seqLostState != 0 {
		s.lostStateOnce.Do(func() { s.lostState.Add(1) })
	}
	return false, nil
}

// resolve waits for the reply to an abandoned request, so that the slot's sequence number is known
// again.
func (s *session) resolve(ctx context.Context, sl *slot) error {
	if sl.unresolved == nil {
		return nil
	}
	res, err := sl.unresolved.await(ctx)
	if err != nil {
		if ctx.Err() == nil {
			sl.unresolved = nil
		}
		return err
	}
	_, err = s.parseSequence(sl, parseCompound(res), true)
	sl.unresolved.done()
	sl.unresolved = nil
	return err
}

// renew renews the lease of an idle client until ctx is done.
func (s *session) renew(ctx context.Context, lease time.Duration) {
	for wait.Pause(ctx, max(lease/3, 100*time.Millisecond)) {
		err := s.do(ctx, request{build: func(*compound) {}, parse: func(*results) {}})
		if err != nil && ctx.Err() == nil {
			s.cfg.Log.Error("failed to renew the lease", "err", err)
		}
	}
}

// destroy destroys the session and the client ID. A busy client ID remains until its lease expires.
func (s *session) destroy(ctx context.Context) error {
	if s.minor == 0 {
		return nil
	}
	end := func() error {
		return s.doSessionless(ctx, func(c *compound) {
			c.op(opDestroySession)
			c.Fixed(s.id[:])
		}, func(r *results) { r.expect(opDestroySession) })
	}
	err := end()
	if errors.Is(err, nfsstatus.ErrConnNotBound) { // the connection is new; any request with SEQUENCE binds it to the session
		if err = s.do(ctx, request{build: func(*compound) {}, parse: func(*results) {}}); err == nil {
			err = end()
		}
	}
	if err != nil {
		return err
	}
	err = s.doSessionless(ctx, func(c *compound) {
		c.op(opDestroyClientID)
		c.Uint64(s.clientID)
	}, func(r *results) { r.expect(opDestroyClientID) })
	if errors.Is(err, nfsstatus.ErrClientIDBusy) {
		return nil
	}
	return err
}
