package rpc

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
)

// Defaults of ConnConfig.
const (
	// DefaultMaxRecord is the largest WRITE or READ payload that we negotiate, plus space for the
	// rest of the compound.
	DefaultMaxRecord    = 1<<20 + 64<<10
	DefaultMaxInflight  = 256
	DefaultMaxQueued    = 4 << 20
	DefaultWriteTimeout = 30 * time.Second
	DefaultReadTimeout  = 30 * time.Second
)

// Errors that close a connection.
var (
	// ErrClosed is returned for new and pending operations on a connection that its owner closed.
	ErrClosed = errors.New("rpc: connection is closed")
	// ErrBadMark means that the peer sent an invalid record mark (RFC 5531 section 11).
	ErrBadMark = errors.New("rpc: bad record mark")
	// ErrTooLarge means that the peer sent a record over the limit.
	ErrTooLarge = errors.New("rpc: record exceeds the limit")
	// ErrNotRPC means that the peer sent a record that is neither a call nor a reply.
	ErrNotRPC = errors.New("rpc: record is not an RPC message")
	// ErrSlowReader means that the peer is not reading its replies.
	ErrSlowReader = errors.New("rpc: peer does not read its replies")
)

// Handler receives the calls that arrive on a connection.
type Handler interface {
	// Handle is called by the connection's reader for each record in turn. Nothing more is read
	// from the connection while it runs, so it should pass long work to another goroutine. The
	// goroutine that finishes the work must call rec.Done exactly once. Only the record's message
	// type (CALL) has been checked; ParseCall validates the rest.
	Handle(c *Conn, rec Record)
}

// HandlerFunc adapts a function to the Handler interface.
type HandlerFunc func(c *Conn, rec Record)

// Handle calls f.
func (f HandlerFunc) Handle(c *Conn, rec Record) { f(c, rec) }

// Record is a raw call as received. Its buffer is not shared and belongs to the record's holder.
type Record struct {
	// Buf holds ConnConfig.Headroom bytes followed by the message. The headroom has unspecified
	// content and is for the holder's use.
	Buf []byte
	// Off is where the message starts.
	Off int

	conn     *Conn
	reserved recordMemory
}

// Bytes returns the message.
func (r Record) Bytes() []byte { return r.Buf[r.Off:] }

// Done marks the call as answered or dropped, so that it no longer counts as in flight. It must be
// called exactly once. The holder keeps the buffer.
func (r Record) Done() {
	if r.conn != nil {
		r.conn.recordDone()
		r.reserved.release()
	}
}

// ConnConfig holds the limits and settings of a connection. Zero values select the defaults.
type ConnConfig struct {
	// MaxRecord is the longest record accepted, in bytes.
	MaxRecord int
	// Headroom is how many bytes are left free in front of each record.
	Headroom int
	// MaxInflight is the number of calls that the handler may have in progress. At the limit,
	// reading pauses.
	MaxInflight int
	// MaxQueued limits the reply bytes queued for the peer. Beyond the limit, no more calls are
	// read from the peer.
	MaxQueued int
	// WriteTimeout is how long the peer may take to accept a batch of output, plus one second for
	// each 64 KiB.
	WriteTimeout time.Duration
	// ReadTimeout is how long a record may take to arrive once it has started. Between records, a
	// peer may be idle indefinitely.
	ReadTimeout time.Duration
	// Alloc returns a buffer of n bytes for a record. The buffer need not be zeroed. If Alloc is
	// nil, the built-in make is used.
	Alloc func(n int) []byte
	// Free receives the reply buffers that PendingCall.Free releases. If nil, they are left to the
	// garbage collector.
	Free func(buf []byte)
	// Handler receives the peer's calls. If nil, an incoming call closes the connection.
	Handler Handler
	// TLS, if set, returns the configuration for a peer that asks for TLS, or nil to pass its probe
	// to Handler like any other call.
	TLS func(c *Conn) *tls.Config
	// Log receives one line for each connection that is closed because of a peer error. If nil,
	// slog.Default is used.
	Log *slog.Logger
}

func (cfg *ConnConfig) setDefaults() {
	cfg.MaxRecord = cmp.Or(cfg.MaxRecord, DefaultMaxRecord)
	cfg.MaxInflight = cmp.Or(cfg.MaxInflight, DefaultMaxInflight)
	cfg.MaxQueued = cmp.Or(cfg.MaxQueued, DefaultMaxQueued)
	cfg.WriteTimeout = cmp.Or(cfg.WriteTimeout, DefaultWriteTimeout)
	cfg.ReadTimeout = cmp.Or(cfg.ReadTimeout, DefaultReadTimeout)
	if cfg.Alloc == nil {
		cfg.Alloc = func(n int) []byte { return make([]byte, n) }
	}
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
}

// Conn is a connection on which both ends may make calls. All methods are safe for concurrent use.
//
// One goroutine reads (Run). There is no dedicated writer. Instead, a sender writes as much of the
// queue as the socket accepts immediately, including records that other senders queued in the
// meantime. A goroutine is started for the rest (see flush), and exits when the queue is empty.
// Send therefore never waits for a peer.
type Conn struct {
	cfg     ConnConfig
	netConn net.Conn
	raw     syscall.RawConn // nil if netConn is not a socket; every write then goes through flush
	id      uint64
	local   netip.AddrPort
	remote  netip.AddrPort
	shared  *shared // limits shared by the connections of a server; nil for a standalone connection
	// host, unauthorized and turnstile are set when a server admits the connection.
	host         *host
	unauthorized bool
	turnstile    *pace.Turnstile

	tls    atomic.Pointer[tlsSession]
	reader recordReader
	out    output

	xid            atomic.Uint32
	value          atomic.Value
	closeWithReset atomic.Bool // close with a reset
	socketClosed   atomic.Bool

	done chan struct{} // closed with the connection

	// mu guards the fields below. Use canRead to wait for changes to them.
	mu        sync.Mutex
	canRead   sync.Cond // broadcast when inflight or the queue shrinks, and on close
	inflight  int
	err       error // why the connection closed; nil while it is open
	pending   map[uint32]*PendingCall
	flushWait sync.WaitGroup // the flusher, if any
}

var connIDs atomic.Uint64

// NewConn wraps an established connection. Nothing is read before Run is called, but Send works
// immediately.
func NewConn(netConn net.Conn, cfg ConnConfig) *Conn { return newConn(netConn, cfg, nil /* limits */) }

// newConn is like NewConn. limits holds the limits of the connection's server, and is nil for a
// standalone connection.
func newConn(netConn net.Conn, cfg ConnConfig, limits *shared) *Conn {
	cfg.setDefaults()

	conn := &Conn{
		cfg:     cfg,
		netConn: netConn,
		id:      connIDs.Add(1),
		local:   platform.AddrPort(netConn.LocalAddr()),
		remote:  platform.AddrPort(netConn.RemoteAddr()),
		shared:  limits,
		done:    make(chan struct{}),
	}
	conn.canRead.L = &conn.mu
	conn.reader = recordReader{source: netConn, buffer: bufio.NewReaderSize(netConn, firstBufferBytes), conn: conn}

	if socket, ok := netConn.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			conn.raw = raw
		}
	}
	conn.out.init(conn)

	// Any initial value works, because XIDs are compared only within a connection. Avoid 0, so that
	// traces of different connections differ.
	const goldenRatioHash = 2654435761 // spreads consecutive IDs over all 32 bits
	conn.xid.Store(uint32(conn.id)*goldenRatioHash + uint32(time.Now().UnixNano()))
	return conn
}

// LocalAddr returns the local address, or the zero value if the connection is not TCP.
func (c *Conn) LocalAddr() netip.AddrPort { return c.local }

// RemoteAddr returns the peer's address, or the zero value if the connection is not TCP.
func (c *Conn) RemoteAddr() netip.AddrPort { return c.remote }

// Done returns a channel that is closed when the connection closes.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns the error that closed the connection, or nil while it is open. The error is io.EOF if
// the peer closed it.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// SetValue attaches an owner-defined value to the connection. All values of one connection must
// have the same type.
func (c *Conn) SetValue(v any) { c.value.Store(v) }

// Value returns the value from SetValue, or nil.
func (c *Conn) Value() any { return c.value.Load() }

// Buffered returns the number of bytes that have been received but not yet processed. It may be
// called only from Handle, which runs on the reader's goroutine.
func (c *Conn) Buffered() int { return c.reader.buffer.Buffered() }

// Close closes the connection and drops any queued output.
func (c *Conn) Close() { c.end(ErrClosed) }

// Reset closes the connection with a reset instead of a graceful shutdown (SO_LINGER 0), so that a
// client reconnects immediately.
func (c *Conn) Reset() {
	c.closeWithReset.Store(true)
	c.end(ErrClosed)
}

// Fail closes the connection because of bad input from the peer, and logs the error. Errors from
// unauthorized peers, and those beyond the server's maxPeerLogs, are logged only at debug level.
func (c *Conn) Fail(err error) {
	if !c.end(err) {
		return
	}

	level := slog.LevelWarn
	if c.unauthorized || !c.shared.allowPeerLog() {
		level = slog.LevelDebug
	}
	c.cfg.Log.Log(context.Background(), level, "closing an RPC connection", "peer", c.peer(), "err", err)
}

// peer returns the peer's address for the log, even if the connection is not TCP.
func (c *Conn) peer() string {
	if c.remote.IsValid() {
		return c.remote.String()
	}
	return c.netConn.RemoteAddr().String()
}

// resetOnExit makes the kernel discard the connection when this process dies, instead of trying for
// minutes to close it gracefully. This matters when an address moves between nodes. A client may
// reuse its port for a new connection to another node. If the address then returned here, a
// leftover socket would answer that connection's packets and keep the client from noticing that the
// connection is gone.
func (c *Conn) resetOnExit() { c.setLinger(lingerReset) }

// ResetOnClose makes the connection end with a reset, whichever side closes it, so that no socket
// stays behind.
func (c *Conn) ResetOnClose() { c.closeWithReset.Store(true) }

// NetConn returns the underlying connection. The caller must not read from it or write to it.
func (c *Conn) NetConn() net.Conn { return c.netConn }

// The values of SO_LINGER, which decides what closing a socket does.
const (
	lingerReset    = 0  // send a reset
	lingerGraceful = -1 // shut down gracefully in the background
)

// setLinger sets SO_LINGER. It ignores an error, which means that the socket is already gone.
func (c *Conn) setLinger(seconds int) {
	if socket, ok := c.netConn.(interface{ SetLinger(int) error }); ok {
		_ = socket.SetLinger(seconds)
	}
}

// end closes the connection with the reason err and reports whether this call was the first to do
// so.
func (c *Conn) end(err error) bool {
	first := c.markEnded(err)
	c.closeSocket()
	return first
}

// markEnded is like end, but leaves the socket open. No further call is handled or answered.
func (c *Conn) markEnded(err error) bool {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return false
	}
	c.err = err
	waiting := c.pending
	c.pending = nil
	close(c.done)
	c.canRead.Broadcast()
	c.mu.Unlock()

	c.out.abort(err)
	for _, call := range waiting {
		call.finish(nil, fmt.Errorf("rpc: call interrupted: %w", err))
	}
	return true
}

// closeSocket closes the socket of a connection that has ended. Further calls do nothing.
func (c *Conn) closeSocket() {
	if closed := c.socketClosed.Swap(true); closed {
		return
	}

	// A graceful close must be requested too, because resetOnExit has made a reset the default for
	// a server's connections.
	if c.closeWithReset.Load() {
		c.setLinger(lingerReset)
	} else {
		c.setLinger(lingerGraceful)
	}
	_ = c.netConn.Close()
}

// Run reads from the connection until it closes, passing calls to the handler and replies to their
// callers. It returns the reason: io.EOF if the peer closed the connection gracefully, or ErrClosed
// after Close. It must be called exactly once.
func (c *Conn) Run() error {
	var err error
	for err == nil {
		err = c.readNext()
	}

	// Thousands of connections may close at the same time.
	c.passTurnstile(pace.ConnCost)
	if isPeerFault(err) {
		c.Fail(err)
	} else {
		c.end(err)
	}
	err = c.Err()

	// The goroutine that closed the connection may not have called abort yet, in which case a
	// flusher could still start.
	c.out.abort(err)
	c.flushWait.Wait()
	return err
}

// isPeerFault reports whether err means that the peer misbehaved, as opposed to going away.
func isPeerFault(err error) bool {
	return errors.Is(err, ErrBadMark) ||
		errors.Is(err, ErrTooLarge) ||
		errors.Is(err, ErrNotRPC) ||
		errors.Is(err, ErrSlowReader)
}

// readNext reads and dispatches one record.
func (c *Conn) readNext() error {
	if err := c.waitCanRead(); err != nil {
		return err
	}

	// This covers a record that is incomplete, or is not a call.
	defer func() { c.reader.takeReserved().release() }()

	first := !c.reader.receivedAny
	buf, err := c.reader.next()
	if errors.Is(err, net.ErrClosed) {
		return ErrClosed
	}
	if err != nil {
		return err
	}

	if err := c.dispatch(buf, first); err != nil {
		return err
	}
	if c.isUnauthorized() {
		c.throttle()
	}
	return nil
}

// dispatch routes one record. buf holds the headroom followed by the message. first is true for the
// first record of the connection.
func (c *Conn) dispatch(buf []byte, first bool) error {
	// Every message starts with its XID and its type, of four bytes each.
	msg := buf[c.cfg.Headroom:]
	if len(msg) < 8 {
		return fmt.Errorf("%w: %d bytes", ErrNotRPC, len(msg))
	}

	kind := binary.BigEndian.Uint32(msg[4:])
	switch {
	case wait.Ended(c.done):
		// The socket may stay open for a while; see Server.AbandonConns.
		return ErrClosed
	case kind == msgCall && c.cfg.Handler != nil:
		// Only the first call may ask for TLS; see startTLS.
		if first && c.cfg.TLS != nil && isTLSProbe(msg) {
			if config := c.cfg.TLS(c); config != nil {
				return c.startTLS(msg, config)
			}
		}

		// A small call pays only once it is complete, so a peer that stalls holds nothing.
		reserved := c.reader.takeReserved()
		if len(msg) <= smallBytes {
			var err error
			reserved, err = c.reserveCall(len(msg))
			if err != nil {
				return err
			}
		}

		c.mu.Lock()
		c.inflight++
		c.mu.Unlock()
		c.cfg.Handler.Handle(c, Record{Buf: buf, Off: c.cfg.Headroom, conn: c, reserved: reserved})
		return nil
	case kind == msgReply:
		c.deliver(buf)
		return nil
	default:
		return fmt.Errorf("%w: message type %d", ErrNotRPC, kind)
	}
}

// waitCanRead waits until another record may be read, or the connection is closed.
func (c *Conn) waitCanRead() error {
	c.mu.Lock()
	defer c.mu.Unlock()

	for c.err == nil && c.congestedLocked() {
		c.canRead.Wait()
	}
	return c.err
}

// congestedLocked reports whether too many calls are in flight, or the peer has left too many
// replies unread.
func (c *Conn) congestedLocked() bool {
	unread := c.out.unreadReplies()
	tooManyUnread := unread > c.cfg.MaxQueued || (unread > smallBytes && c.plan().OutputIsFull())
	return c.inflight >= c.cfg.MaxInflight || tooManyUnread
}

// hasCalls reports whether any call of the peer is in flight.
func (c *Conn) hasCalls() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inflight > 0
}

// recordDone accounts for the end of a call, and wakes the reader if it has paused at MaxInflight.
func (c *Conn) recordDone() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.inflight--
	if c.inflight == c.cfg.MaxInflight-1 {
		c.canRead.Broadcast()
	}
}

// Go calls Run in a new goroutine. It is meant for clients, and discards Run's error because their
// calls fail with that error too. stop closes the connection and waits for Run to return.
func (c *Conn) Go() (stop func()) {
	var running sync.WaitGroup
	running.Go(func() { _ = c.Run() })
	return func() {
		c.Close()
		running.Wait()
	}
}
