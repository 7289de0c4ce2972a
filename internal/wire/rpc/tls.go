package rpc

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
	"holdfast/internal/wire/xdr"
)

// StartTLS is the verifier with which a server agrees to TLS (RFC 9289 section 4.1).
const StartTLS = "STARTTLS"

// ALPN is the protocol name of RPC with TLS. Some clients offer no name.
const ALPN = "sunrpc"

const (
	// procNull is the procedure that does nothing. A probe for TLS calls it.
	procNull = 0
	// probeBufferBytes is enough for a probe or its reply, with the record mark.
	probeBufferBytes = 64
)

// ErrHandshake wraps the error of a TLS handshake.
var ErrHandshake = errors.New("rpc: TLS handshake")

// tlsSession is the TLS session of a connection.
type tlsSession struct {
	conn  *tls.Conn
	under *batchingConn
	state tls.ConnectionState
}

// TLS returns the state of the connection's TLS session, or nil if it has none. The caller must not
// modify it.
func (c *Conn) TLS() *tls.ConnectionState {
	if session := c.tls.Load(); session != nil {
		return &session.state
	}
	return nil
}

// isTLSProbe reports whether a call asks for TLS: it is a NULL call with the flavor AuthTLS.
func isTLSProbe(call []byte) bool {
	const procOffset = 5 * 4 // after XID, message type, RPC version, program, version
	return FlavorOf(call) == AuthTLS && binary.BigEndian.Uint32(call[procOffset:]) == procNull
}

// startTLS answers a probe and performs the handshake. The probe must be the first record of the
// connection, so that nothing else is written meanwhile, and nothing that was sent in clear text is
// taken for part of the session.
func (c *Conn) startTLS(probe []byte, config *tls.Config) error {
	if c.reader.buffer.Buffered() > 0 {
		return fmt.Errorf("%w: the client did not wait for the reply to its probe", ErrHandshake)
	}

	// The reply bypasses the output queue, so its record mark is added here.
	xid := binary.BigEndian.Uint32(probe)
	e := xdr.NewEncoder(make([]byte, markBytes, probeBufferBytes))
	AppendVerified(e, xid, AuthNone, []byte(StartTLS), Success)
	e.PutUint32(0, recordMark(e.Len()))

	return c.handshake(c.cfg.ReadTimeout, func(under net.Conn) (*tls.Conn, error) {
		if _, err := under.Write(e.Bytes()); err != nil {
			return nil, err
		}
		return tls.Server(&helloConn{Conn: under, owner: c}, config), nil
	})
}

// helloConn makes a server's handshake wait for its turn. It waits once the client's hello has
// begun to arrive, because only then does the work start.
type helloConn struct {
	net.Conn
	owner    *Conn
	admitted bool
}

func (h *helloConn) Read(buf []byte) (int, error) {
	n, err := h.Conn.Read(buf)
	if h.admitted || err != nil {
		return n, err
	}

	h.admitted = true
	if err := h.owner.awaitTurn(pace.HandshakeCost); err != nil {
		return 0, err
	}
	// The wait is not the client's fault, so the timeout starts again.
	return n, h.SetDeadline(time.Now().Add(h.owner.cfg.ReadTimeout))
}

// UseTLS asks the server for TLS on behalf of a program, and performs the handshake. It must be
// called before Run and before anything is sent.
func (c *Conn) UseTLS(prog, vers uint32, config *tls.Config, timeout time.Duration) error {
	// The probe bypasses the output queue, so its record mark is added here.
	xid := c.NextXID()
	e := xdr.NewEncoder(make([]byte, markBytes, probeBufferBytes))
	AppendCall(e, xid, prog, vers, procNull, &Auth{Flavor: AuthTLS})
	e.PutUint32(0, recordMark(e.Len()))

	return c.handshake(timeout, func(under net.Conn) (*tls.Conn, error) {
		if _, err := under.Write(e.Bytes()); err != nil {
			return nil, err
		}

		reply, err := c.reader.next()
		if err != nil {
			return nil, err
		}
		if !bytes.Contains(reply, []byte(StartTLS)) {
			return nil, errors.New("the server does not offer TLS")
		}
		return tls.Client(under, config), nil
	})
}

// handshake switches the connection to TLS. begin finishes the exchange in clear text, and returns
// the client or server side of a session over under. timeout covers both begin and the handshake.
func (c *Conn) handshake(timeout time.Duration, begin func(under net.Conn) (*tls.Conn, error)) error {
	fail := func(err error) error { return fmt.Errorf("%w: %w", ErrHandshake, err) }

	if err := c.netConn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return fail(err)
	}
	under := &batchingConn{Conn: c.netConn}
	tlsConn, err := begin(under)
	if err != nil {
		return fail(err)
	}
	if err := tlsConn.Handshake(); err != nil {
		return fail(err)
	}
	if err := c.netConn.SetDeadline(time.Time{}); err != nil {
		return fail(err)
	}

	session := &tlsSession{conn: tlsConn, under: under, state: tlsConn.ConnectionState()}
	c.reader.source = tlsConn
	c.reader.buffer = bufio.NewReaderSize(tlsConn, firstBufferBytes)
	c.tls.Store(session)
	return nil
}

// tlsBatchBytes is the amount of TLS records that are written with one system call.
const tlsBatchBytes = buffers.MinBytes

// batchingConn collects the TLS records of a batch of replies. crypto/tls would make a system call
// for each 16 KiB.
type batchingConn struct {
	net.Conn
	// mu guards pending. The reader writes too, when it sends an alert or answers a key update.
	mu      wait.Mutex
	pending []byte // nil outside a batch
}

// Write collects data during a batch, and otherwise passes it on at once.
func (b *batchingConn) Write(data []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.pending == nil {
		return b.Conn.Write(data)
	}

	if len(b.pending)+len(data) > cap(b.pending) {
		if _, err := b.Conn.Write(b.pending); err != nil {
			return 0, err
		}
		b.pending = b.pending[:0]
	}
	b.pending = append(b.pending, data...)
	return len(data), nil
}

// batch calls write, and then sends what it has written.
func (b *batchingConn) batch(write func() error) error {
	b.mu.Lock()
	b.pending = buffers.Get(tlsBatchBytes)[:0]
	b.mu.Unlock()

	err := write()

	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil {
		_, err = b.Conn.Write(b.pending)
	}

	buffers.Put(b.pending)
	b.pending = nil
	return err
}
