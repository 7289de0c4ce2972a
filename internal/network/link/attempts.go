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
	conn *Conn
	err  error
	size int
}

// connect connects to a node with the largest segment size that works. dial must call connected
// once the TCP connection is established.
func (p *Paths) connect(ctx context.Context, node uint64, dial func(ctx context.Context, segment int, connected func()) (*Conn, error)) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	outcomes := make(chan attempt, maxAttempts)
	connected := make(chan struct{}, maxAttempts)
	begun, running := 0, 0
	begin := func(size int) {
		begun++
		running++
		go func() {
			conn, err := dial(ctx, segments[size], func() { connected <- struct{}{} })
			outcomes <- attempt{conn, err, size}
		}()
	}
	defer func() {
		cancel()
		for ; running > 0; running-- {
			if late := <-outcomes; late.err == nil {
				late.conn.Abort()
			}
		}
	}()
	first := p.size(node)
	size, there := first, false
	begin(size)
	timeout := time.NewTimer(attemptTimeout)
	defer timeout.Stop()
	var failed error // error of the first failed attempt
	for {
		select {
		case <-connected:
			there = true
			timeout.Reset(attemptTimeout)
		case <-timeout.C:
			if there {
				size = min(size+1, len(segments)-1)
			}
			if begun < maxAttempts {
				begin(size)
				timeout.Reset(attemptTimeout)
			}
		case o := <-outcomes:
			running--
			if o.err == nil {
				if o.size > first {
					p.recordFallback(node, o.size)
				}
				return o.conn, nil
			}
			if failed == nil {
				failed = o.err
			}
			if running == 0 {
				return nil, failed
			}
		}
	}
}
