package forward

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/memory"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
)

const (
	// bigBufferBytes is the maximum size of one read from a client. smallBufferBytes, the size of a
	// TLS record, is the buffer size that is always available for each direction of a connection.
	bigBufferBytes   = 256 << 10
	smallBufferBytes = 16 << 10
	// halfCloseTimeout is the time allowed for the remaining replies after the client has closed
	// its side.
	halfCloseTimeout = 15 * time.Second
)

// relay copies data in both directions between a client and the serving node, until either side
// closes or the serving node changes.
func (p *Proxy) relay(ctx context.Context, client, stream net.Conn, target Target) {
	var (
		wg           sync.WaitGroup
		clientClosed atomic.Bool // the client has closed its side
		broken       = make(chan struct{})
		repliesEnded = make(chan struct{})
	)

	// This node has its own heartbeats to answer, and may lead other volumes.
	turnstile := pace.TurnstileFrom(ctx)
	addr := platform.AddrPort(client.RemoteAddr()).Addr()
	awaitTurn := func(bytes int) { turnstile.Pass(addr, pace.MessageCost(bytes)) }

	wg.Go(func() {
		if err := p.copyUp(stream, client, awaitTurn); !errors.Is(err, io.EOF) {
			close(broken)
			return
		}

		// The client may still wait for replies, so only one direction of the stream is closed.
		clientClosed.Store(true)
		_ = stream.SetReadDeadline(time.Now().Add(halfCloseTimeout))
		if closed := closeWrite(stream); !closed {
			close(broken)
		}
	})
	wg.Go(func() {
		p.copyDown(client, stream, awaitTurn)
		close(repliesEnded)
	})

	orderly := p.awaitEnd(ctx, target, broken, repliesEnded, &clientClosed)
	turnstile.Pass(addr, pace.ConnCost) // a change of leader ends all relays at once

	// Unless the client itself ended the connection, it must see a reset. After a graceful close, a
	// Linux client would wait 3 s before it reconnects.
	if orderly {
		setLinger(client, -1) // the default: deliver the remaining data, and send no reset
		_ = client.Close()
	} else {
		resetConn(client)
	}
	resetConn(stream)
	wg.Wait()
}

// awaitEnd waits until a relay to target must end. The end is orderly if the replies have ended
// after the client closed its side. broken is closed when forwarding the client's requests fails,
// and repliesEnded when copying the replies stops for any reason.
func (p *Proxy) awaitEnd(
	ctx context.Context, target Target, broken, repliesEnded <-chan struct{}, clientClosed *atomic.Bool,
) (orderly bool) {
	for {
		select {
		case <-broken:
			return false
		case <-repliesEnded:
			return clientClosed.Load()
		case <-ctx.Done():
			return false
		case <-target.Changed:
		}

		// Keep relaying while no serving node is known, because the previous node may resume.
		// If it does not, either the stream breaks or a successor appears.
		current := p.cfg.Target()
		moved := current.Node != 0 && current.Node != target.Node
		if current.Local || moved {
			return false
		}
		target.Changed = current.Changed
	}
}

// closeWrite closes the sending side of a stream, and reports whether that was possible.
func closeWrite(stream net.Conn) bool {
	closer, ok := stream.(interface{ CloseWrite() error })
	if !ok {
		return false
	}
	return closer.CloseWrite() == nil
}

// copyUp copies from the client to the stream and returns the error that stopped it, which is
// io.EOF if the client closed its side.
func (p *Proxy) copyUp(stream, client net.Conn, awaitTurn func(bytes int)) error {
	src, err := p.buffers.source(client)
	if err != nil {
		return err
	}

	write := func(b []byte) error {
		_, err := stream.Write(b)
		return err
	}
	if w, ok := stream.(bufferWriter); ok {
		write = func(b []byte) error { return w.WriteBuffers([][]byte{b}) }
	}

	for {
		buf, n, err := src.read()
		if n > 0 {
			awaitTurn(n)
			writeErr := write((*buf)[:n])
			err = errors.Join(err, writeErr)
		}
		p.buffers.put(buf)
		if err != nil {
			return err
		}
	}
}

// copyDown copies from the stream to the client until either is closed.
func (p *Proxy) copyDown(client, stream net.Conn, awaitTurn func(bytes int)) {
	// TLS returns one record at a time, so a larger buffer would not help.
	buf := smallPool.Get().(*[]byte)
	defer smallPool.Put(buf)

	for {
		n, err := stream.Read(*buf)
		if n > 0 {
			awaitTurn(n)
			if _, err := client.Write((*buf)[:n]); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}

var (
	bigPool   = sync.Pool{New: func() any { return newBuffer(bigBufferBytes) }}
	smallPool = sync.Pool{New: func() any { return newBuffer(smallBufferBytes) }}
)

func newBuffer(size int) *[]byte {
	buf := make([]byte, size)
	return &buf
}

// buffers hands out big buffers up to a total of limit bytes, and small buffers after that. A
// connection therefore never waits for a buffer, even if other connections are blocked on a slow
// node.
type buffers struct {
	limit     int64
	shared    *memory.Pool // all proxies are one owner
	usedBytes atomic.Int64 // bytes in big buffers
}

// get returns a big buffer if the limit allows one more, and a small buffer otherwise.
func (b *buffers) get() *[]byte {
	used := b.usedBytes.Add(bigBufferBytes)
	if used <= b.limit && b.shared.TryAcquire(memory.Owner{}, bigBufferBytes) {
		return bigPool.Get().(*[]byte)
	}
	b.usedBytes.Add(-bigBufferBytes)
	return smallPool.Get().(*[]byte)
}

// put releases a buffer that get returned. It ignores nil.
func (b *buffers) put(buf *[]byte) {
	if buf == nil {
		return
	}

	if len(*buf) == bigBufferBytes {
		bigPool.Put(buf)
		b.shared.Release(memory.Owner{}, bigBufferBytes)
		b.usedBytes.Add(-bigBufferBytes)
	} else {
		smallPool.Put(buf)
	}
}

// source reads from a client. It holds no buffer while the socket has no data.
type source struct {
	conn    net.Conn
	raw     syscall.RawConn // nil if conn is not a socket
	buffers *buffers
	tryRead func(fd uintptr) bool // created once, to avoid an allocation per read

	// These are the results of the last call of tryRead.
	buf *[]byte
	n   int
	err error
}

// source returns a source that reads from conn into these buffers.
func (b *buffers) source(conn net.Conn) (*source, error) {
	src := &source{conn: conn, buffers: b}
	if socket, ok := conn.(syscall.Conn); ok {
		raw, err := socket.SyscallConn()
		if err != nil {
			return nil, err
		}
		src.raw = raw
	}

	src.tryRead = func(fd uintptr) bool {
		src.buf = b.get()
		for {
			src.n, src.err = unix.Read(int(fd), *src.buf)
			if src.err != unix.EINTR {
				break
			}
		}

		if src.err == unix.EAGAIN {
			// RawConn.Read calls again once there is data. Until then, others can use the buffer.
			b.put(src.buf)
			src.buf = nil
			return false
		}
		return true
	}
	return src, nil
}

// read waits for data and returns it in a buffer that the caller must release. The buffer may be
// nil if n is 0. At the end of the stream, the error is io.EOF.
func (s *source) read() (buf *[]byte, n int, err error) {
	if s.raw == nil {
		buf = s.buffers.get()
		n, err = s.conn.Read(*buf)
		return buf, n, err
	}

	s.buf = nil
	s.n = 0
	s.err = nil
	if err := s.raw.Read(s.tryRead); err != nil {
		return s.buf, 0, err
	}

	if s.err == nil && s.n == 0 {
		s.err = io.EOF
	}
	return s.buf, max(s.n, 0), s.err // a failed read(2) returns -1
}
