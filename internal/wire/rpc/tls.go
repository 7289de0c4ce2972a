package rpc

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"holdfast/internal/base/buffers"
	"holdfast/internal/base/pace"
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

// Read waits for data, and returns as much as has been taken from the socket. crypto/tls returns
// one TLS record at a time. Linux sends one for each call, so its calls would never seem pipelined.
func (s *tlsSession) Read(buf []byte) (int, error) {
	total, err := s.conn.Read(buf)
	if err != nil {
		return total, err
	}

	s.under.draining = true
	for err == nil && total < len(buf) {
		var n int
		n, err = s.conn.Read(buf[total:])
		total += n
	}
	s.under.draining = false

	if errors.Is(err, os.ErrDeadlineExceeded) {
		return total, nil
	}
	return total, err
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

	under.established = true
	session := &tlsSession{conn: tlsConn, under: under, state: tlsConn.ConnectionState()}
	c.reader.source = session
	c.reader.buffer = bufio.NewReaderSize(session, firstBufferBytes)
	c.tls.Store(session)
	return nil
}

const (
	// tlsBatchBytes is the amount of data that is encrypted for one system call.
	tlsBatchBytes = buffers.MinBytes
	// maxControlBytes limits the TLS records that wait for the next batch.
	maxControlBytes = 4 << 10
)

// batchingConn is the connection under a TLS session. After the handshake, it only collects the
// records that are written, and the output's driver sends them. crypto/tls would make a system call
// for each 16 KiB, and wait for the peer with a lock that every sender needs.
//
// The reader writes too, when it answers a key update. That record leaves with the next batch, as
// RFC 8446 section 4.6.3 allows. An alert is lost, because the connection closes after it.
type batchingConn struct {
	net.Conn
	established bool // the handshake is complete
	draining    bool // see Read; only the reader uses it

	mu      sync.Mutex // guards the fields below
	pending []byte
	inBatch bool
}

// Read reads from the peer. While draining is set, it reports a timeout instead, which is the only
// error after which a TLS session can go on.
func (b *batchingConn) Read(buf []byte) (int, error) {
	if b.draining {
		return 0, os.ErrDeadlineExceeded
	}
	return b.Conn.Read(buf)
}

// Write passes on the records of the handshake, and collects all later ones.
func (b *batchingConn) Write(data []byte) (int, error) {
	if !b.established {
		return b.Conn.Write(data)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.inBatch && len(b.pending) > maxControlBytes {
		return 0, errors.New("rpc: peer has sent too many TLS key updates")
	}
	b.pending = append(b.pending, data...)
	return len(data), nil
}

// beginBatch makes room for the records of tlsBatchBytes of data.
func (b *batchingConn) beginBatch() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending = append(buffers.Get(tlsBatchBytes)[:0], b.pending...)
	b.inBatch = true
}

// endBatch hands the collected records to the caller, which must send them.
func (b *batchingConn) endBatch() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()

	records := b.pending
	b.pending = nil
	b.inBatch = false
	return records
}
