package nfsclient

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/rpc"
)

// Back-off between connection attempts. The first attempt after a loss is immediate.
const (
	minReconnectDelay = time.Millisecond
	maxReconnectDelay = 20 * time.Millisecond
)

// The versions of the NFS program.
const (
	nfsVersion3 = 3
	nfsVersion4 = 4
)

// callBytes is the room that the buffer of a call starts with, besides any payload.
const callBytes = 512

// Stats counts a client's events since it was mounted.
type Stats struct {
	Reconnects uint64 // connections established after the first
	Retries    uint64 // requests sent again after a lost connection
	Delays     uint64 // DELAY, JUKEBOX or GRACE replies, which are retried later
	LostState  uint64 // replies and flags that indicate lost server state
}

type counters struct {
	reconnects, retries, delays, lostState atomic.Uint64
}

func (c *counters) stats() Stats {
	return Stats{
		Reconnects: c.reconnects.Load(),
		Retries:    c.retries.Load(),
		Delays:     c.delays.Load(),
		LostState:  c.lostState.Load(),
	}
}

// xids generates the XIDs for all clients in this process. They share one counter because a version
// 3 server tells clients apart only by their IP address, which is the same for all of them.
var xids atomic.Uint32

func init() { xids.Store(rand.Uint32()) }

// transport is a connection to one address that is reestablished whenever it is lost.
type transport struct {
	cfg Config
	counters
	platform platform.Platform // the machine that has mounted
	address  string
	readers  sync.WaitGroup // readers of connections

	mu      sync.Mutex // guards the fields below
	conn    *rpc.Conn  // nil before the first connection; may be closed
	dialing chan struct{}
	closed  bool
	dials   int   // attempts since the last reply
	dialErr error // of the last attempt
}

// newTransport returns a transport that connects when it is first used. ctx only supplies the
// platform for its connections, and does not limit their lifetime.
func newTransport(ctx context.Context, cfg Config, address string) *transport {
	return &transport{cfg: cfg, platform: platform.From(ctx), address: address}
}

// withCallTimeout returns a context that ends after Config.CallTimeout, if that is set. The caller
// must defer done with the address of its error result. done releases the context, and wraps the
// error in ErrNoAnswer if the timeout has passed.
func (t *transport) withCallTimeout(ctx context.Context) (_ context.Context, done func(err *error)) {
	if t.cfg.CallTimeout == 0 {
		return ctx, func(*error) {}
	}

	ctx, cancel := context.WithTimeoutCause(ctx, t.cfg.CallTimeout, ErrNoAnswer)
	return ctx, func(err *error) {
		if *err != nil && context.Cause(ctx) == ErrNoAnswer {
			*err = fmt.Errorf("%w: %v", ErrNoAnswer, *err)
		}
		cancel()
	}
}

// close closes the connection permanently.
func (t *transport) close() {
	t.mu.Lock()
	t.closed = true
	conn := t.conn
	t.mu.Unlock()

	if conn != nil {
		conn.Close()
	}
	t.readers.Wait()
}

// connect returns a live connection, dialing as necessary until ctx is done.
func (t *transport) connect(ctx context.Context) (*rpc.Conn, error) {
	for {
		t.mu.Lock()
		if t.closed {
			t.mu.Unlock()
			return nil, ErrClosed
		}
		if t.conn != nil && t.conn.Err() == nil {
			defer t.mu.Unlock()
			return t.conn, nil
		}

		// Only one caller dials. The others wait for its attempt.
		if dialing := t.dialing; dialing != nil {
			t.mu.Unlock()
			select {
			case <-dialing:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
			continue
		}

		done := make(chan struct{})
		t.dialing = done
		delay := t.backoffLocked()
		t.mu.Unlock()

		err := t.dial(ctx, delay)

		// Keep the previous error if ctx's deadline caused this one.
		t.mu.Lock()
		t.dialing = nil
		if !hasEnded(ctx) {
			t.dialErr = err
		}
		lastErr := t.dialErr
		t.mu.Unlock()
		close(done)

		if ctx.Err() != nil {
			return nil, fmt.Errorf("nfsclient: connecting to %s: %w (last error: %v)", t.address, ctx.Err(), lastErr)
		}
	}
}

// hasEnded reports whether ctx is done or past its deadline. A dial may notice the deadline before
// ctx does.
func hasEnded(ctx context.Context) bool {
	if ctx.Err() != nil {
		return true
	}
	deadline, ok := ctx.Deadline()
	return ok && !time.Now().Before(deadline)
}

// backoffLocked counts a connection attempt, and returns how long to wait before it.
func (t *transport) backoffLocked() time.Duration {
	earlier := t.dials
	t.dials++
	if earlier == 0 {
		return 0
	}

	// The delay grows linearly. If it doubled, it could add as much to the pause of a planned
	// failover as the failover itself takes.
	return min(minReconnectDelay*time.Duration(earlier), maxReconnectDelay)
}

// dial waits and then makes one connection attempt.
func (t *transport) dial(ctx context.Context, delay time.Duration) error {
	if !wait.Pause(ctx, delay) {
		return ctx.Err()
	}

	attempt, cancel := context.WithTimeout(platform.With(ctx, t.platform), t.cfg.DialTimeout)
	defer cancel()

	const replyOverhead = 256 << 10
	connConfig := rpc.ConnConfig{
		Alloc:     buffers.Get,
		Free:      buffers.Put,
		Log:       t.cfg.Log,
		MaxRecord: t.cfg.IOBytes + replyOverhead,
	}
	conn, err := rpc.DialReserved(attempt, t.cfg.From, t.address, connConfig)
	if err == nil && t.cfg.TLS != nil {
		err = conn.UseTLS(rpc.ProgNFS, nfsVersion4, t.cfg.TLS, t.cfg.ReplyTimeout)
		if err != nil {
			conn.Close()
		}
	}
	if err != nil {
		t.cfg.Log.Debug("connecting", "addr", t.address, "err", err)
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		conn.Close()
		return ErrClosed
	}

	if t.conn != nil {
		t.reconnects.Add(1)
	}
	t.conn = conn
	t.readers.Go(func() {
		err := conn.Run()
		t.cfg.Log.Debug("connection closed", "addr", t.address, "err", err)
	})
	return nil
}

// resetBackoff resets the back-off after a reply, so that the next lost connection is redialed
// immediately.
func (t *transport) resetBackoff() {
	t.mu.Lock()
	t.dials = 0
	t.mu.Unlock()
}

// inflightCall is a request in flight: its record and the connection on which it was last sent.
type inflightCall struct {
	transport *transport
	xid       uint32
	record    []byte
	conn      *rpc.Conn
	pending   *rpc.PendingCall // nil: to be sent
	sendCount int
}

func (f *inflightCall) needsSending() bool { return f.pending == nil }

func (t *transport) newInflightCall(xid uint32, record []byte) *inflightCall {
	return &inflightCall{transport: t, xid: xid, record: record}
}

// await returns the results of the request, resending it until a reply arrives. It may be called
// again after a context error. Other errors (*rpc.ReplyError or a malformed reply) are final.
func (f *inflightCall) await(ctx context.Context) ([]byte, error) {
	for {
		if f.needsSending() {
			if err := f.send(ctx); err != nil {
				return nil, err
			}
			if f.needsSending() {
				continue // the connection was lost during the send
			}
		}

		replyCtx, cancel := context.WithTimeout(ctx, f.transport.cfg.ReplyTimeout)
		results, err := f.pending.Wait(replyCtx)
		timedOut := replyCtx.Err() != nil
		cancel()

		_, rejected := errors.AsType[*rpc.ReplyError](err)
		switch {
		case err == nil || rejected:
			f.transport.resetBackoff()
			return results, err
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case timedOut:
			f.transport.cfg.Log.Warn("timed out waiting for a reply; closing the connection",
				"addr", f.transport.address, "after", f.transport.cfg.ReplyTimeout)
			f.conn.Close()
		case f.conn.Err() == nil:
			// The connection is intact, so the reply was malformed.
			return nil, err
		}

		// The connection is lost, so the request must be sent again.
		f.pending = nil
	}
}

// send sends the request once. It leaves pending nil if the connection was lost during the send.
func (f *inflightCall) send(ctx context.Context) error {
	conn, err := f.transport.connect(ctx)
	if err != nil {
		return err
	}

	if f.sendCount > 0 {
		f.transport.retries.Add(1)
	}
	f.sendCount++
	f.conn = conn
	f.pending, err = conn.Start(f.xid, net.Buffers{f.record})
	if err != nil && conn.Err() == nil {
		return fmt.Errorf("nfsclient: sending: %w", err)
	}
	return nil
}

// done releases the buffers. Neither the results nor the record may be used afterwards.
func (f *inflightCall) done() {
	if f.pending != nil {
		f.pending.Free()
	}

	// If the request was resent, an earlier connection may still be reading the record, so its
	// buffer cannot be reused.
	if f.sendCount == 1 {
		buffers.Put(f.record)
	}
	f.record = nil
}
