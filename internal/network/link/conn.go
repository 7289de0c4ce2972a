package link

import (
	"crypto/tls"
	"sync"
	"time"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/identity"
)

// Conn is a connection with an identified peer.
type Conn struct {
	*tls.Conn
	wire  *wire
	peer  identity.Peer
	proto string
	// tookDetour means that a Dialer did not reach the peer at its own address.
	tookDetour bool

	userTimeout time.Duration // 0: the default
	watchdog    *watchdog     // nil unless the connection allows pauses

	// timeoutMu orders the changes of the socket's user timeout, and guards allowance.
	timeoutMu sync.Mutex
	allowance time.Duration // see setAllowance

	// gathering and record are owned by the single writing goroutine.
	gathering bool
	record    []byte

	closing sync.Once
	onClose func() // may be nil
	paths   *Paths // may be nil
}

// Peer returns the other end of the connection. The peer is unauthenticated if it was not asked for
// a certificate.
func (c *Conn) Peer() identity.Peer { return c.peer }

// PeerName implements inbound.Authenticated.
func (c *Conn) PeerName() string {
	if c.peer.Kind == identity.KindUnauthenticated {
		return ""
	}
	return c.peer.String()
}

// UsesSmallSegments reports whether the connection uses small segments because large segments were
// lost.
func (c *Conn) UsesSmallSegments() bool { return c.wire.smallSegmentBytes != 0 }

// Proto returns the connection's protocol.
func (c *Conn) Proto() string { return c.proto }

// Read reads as tls.Conn does. If the peer refused the connection, the error wraps
// identity.ErrRefused.
func (c *Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil {
		err = identity.Explain(err, c.proto)
	}
	return n, err
}

// Close closes the connection immediately, even during concurrent reads and writes and even if the
// peer is not reading.
func (c *Conn) Close() error {
	c.closing.Do(func() {
		// TLS sends a final record when it closes, which must not wait for socket space.
		c.wire.startClosing()
		if c.onClose != nil {
			c.onClose()
		}
		if c.paths != nil {
			c.paths.remove(c)
		}
	})
	return c.Conn.Close()
}

// Abort closes a stuck connection and discards unsent data, so that the peer finds out immediately.
func (c *Conn) Abort() {
	if tcp, ok := c.wire.Conn.(platform.TCPConn); ok {
		_ = tcp.SetLinger(0) // closing then sends a reset
	}
	_ = c.Close()
}

// CloseWrite flushes pending data and then signals the end of the stream to the peer. The
// connection can still be read afterward.
func (c *Conn) CloseWrite() error {
	if err := c.wire.flush(); err != nil {
		return err
	}
	if err := c.Conn.CloseWrite(); err != nil {
		return err
	}
	if !c.gathering {
		return nil
	}

	// tls.Conn.CloseWrite leaves an expired write deadline behind, but its final record is still in
	// our buffer and must be flushed.
	if err := c.Conn.SetWriteDeadline(time.Now().Add(closeTimeout)); err != nil {
		return err
	}
	return c.wire.flush()
}

// closeTimeout is how long CloseWrite waits for buffer space, as in tls.Conn.
const closeTimeout = 5 * time.Second

// Sizes of writes.
const (
	recordBytes = 16 << 10  // maximum payload of a TLS record
	flushBytes  = 256 << 10 // bytes to encrypt before writing them
)

// gather permanently switches the wire to buffering its writes. It never switches back, because TLS
// replies to some messages while reading, and a reply that was waiting for socket space would block
// TryWrite.
func (c *Conn) gather() {
	if !c.gathering {
		c.wire.startGathering()
		c.gathering = true
		c.record = make([]byte, 0, recordBytes)
	}
}

// Write writes b, waiting for buffer space if necessary.
func (c *Conn) Write(b []byte) (int, error) {
	if !c.gathering {
		c.watchdog.beginWrite()
		defer c.watchdog.endWrite()
		return c.Conn.Write(b)
	}

	if err := c.WriteBuffers([][]byte{b}); err != nil {
		return 0, err
	}
	return len(b), nil
}

// WriteBuffers writes the buffers back to back, with as few records and system calls as possible,
// waiting for buffer space if necessary. Write, WriteBuffers, TryWrite and Flush must not be called
// concurrently.
func (c *Conn) WriteBuffers(bufs [][]byte) error {
	c.watchdog.beginWrite()
	defer c.watchdog.endWrite()

	c.gather()
	if err := c.encrypt(bufs, c.wire.flush); err != nil {
		return err
	}
	return c.wire.flush()
}

// TryWrite writes the buffers back to back without blocking. Data that does not fit into the socket
// stays in memory, encrypted. TryWrite reports whether everything was written. If not, a goroutine
// that can block must call Flush before too much data accumulates.
func (c *Conn) TryWrite(bufs [][]byte) (done bool, err error) {
	c.gather()
	if err := c.encrypt(bufs, nil /* flush */); err != nil {
		return false, err
	}
	return c.wire.tryFlush(), nil
}

// Flush writes the data that TryWrite left in memory, blocking as necessary.
func (c *Conn) Flush() error { return c.wire.flush() }

// encrypt packs the buffers into records, filling each record as far as possible. flush, if not
// nil, is called whenever flushBytes are buffered.
func (c *Conn) encrypt(bufs [][]byte, flush func() error) error {
	writeRecord := func(payload []byte) error {
		if _, err := c.Conn.Write(payload); err != nil {
			return err
		}
		if flush != nil && c.wire.buffered() >= flushBytes {
			return flush()
		}
		return nil
	}

	record := c.record[:0]
	for _, rest := range bufs {
		for len(rest) > 0 {
			wholeRecord := len(record) == 0 && len(rest) >= recordBytes
			if wholeRecord {
				// Skip the record buffer, since TLS copies the data as it encrypts.
				if err := writeRecord(rest[:recordBytes]); err != nil {
					return err
				}
				rest = rest[recordBytes:]
				continue
			}

			n := min(len(rest), recordBytes-len(record))
			record = append(record, rest[:n]...)
			rest = rest[n:]
			if len(record) == recordBytes {
				if err := writeRecord(record); err != nil {
					return err
				}
				record = record[:0]
			}
		}
	}

	if len(record) == 0 {
		return nil
	}
	return writeRecord(record)
}
