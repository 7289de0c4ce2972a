package link

import (
	"context"
	"time"
)

const (
	// attemptTimeout is how long a connection attempt may take before another starts in parallel.
	// If TCP has not connected yet, the new attempt uses the same settings; the kernel would wait a
	// full second before resending a lost first packet. If TCP has connected, the new attempt uses
	// smaller segments, because the large packets that carry the certificates may be getting lost.
	attemptTimeout = 400 * time.Millisecond
	// maxAttempts is the maximum number of attempts per connection.
	maxAttempts = 4
)

// attempt is the outcome of one of the parallel connection attempts.
type attempt struct {
	conn      *Conn
	err       error
	sizeIndex int // index into segments
}

// connect connects to a node with the largest segment size that works. Whenever attemptTimeout
// passes without a result, it starts another attempt in parallel, and the first success wins. dial
// must call connected once the TCP connection is established.
func (p *Paths) connect(
	ctx context.Context, node uint64, dial func(ctx context.Context, segment int, connected func()) (*Conn, error),
) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan attempt, maxAttempts)
	connected := make(chan struct{}, maxAttempts)
	begun := 0
	running := 0
	begin := func(size int) {
		begun++
		running++
		go func() {
			conn, err := dial(ctx, segments[size], func() { connected <- struct{}{} })
			outcomes <- attempt{conn: conn, err: err, sizeIndex: size}
		}()
	}

	// An attempt that loses the race may still succeed, and its connection must not leak.
	defer func() {
		cancel()
		for ; running > 0; running-- {
			if late := <-outcomes; late.err == nil {
				late.conn.Abort()
			}
		}
	}()

	// A size is an index into segments, so a greater value means smaller segments.
	firstSize := p.sizeIndexFor(node)
	size := firstSize
	begin(size)
	timeout := time.NewTimer(attemptTimeout)
	defer timeout.Stop()

	tcpConnected := false
	var firstErr error
	for {
		select {
		case <-connected:
			// The TLS handshake gets a timeout of its own.
			tcpConnected = true
			timeout.Reset(attemptTimeout)
		case <-timeout.C:
			// If small packets get through but the handshake does not, large ones may be lost.
			if tcpConnected {
				size = smallerSize(size)
			}
			if begun < maxAttempts {
				begin(size)
				timeout.Reset(attemptTimeout)
			}
		case outcome := <-outcomes:
			running--
			if outcome.err == nil {
				if outcome.sizeIndex > firstSize {
					p.recordFallback(node, outcome.sizeIndex)
				}
				return outcome.conn, nil
			}

			if firstErr == nil {
				firstErr = outcome.err
			}
			if running == 0 {
				return nil, firstErr
			}
		}
	}
}
