package link

import (
	"context"
	"time"
)

const (
	// attemptPatience is how long an attempt may take until another one is made beside it. While
	// TCP is not connected that is one more of the same kind: the kernel itself waits for a second
	// when the first packet is lost. Once it is, it is one with smaller segments: certificates are
	// large.
	attemptPatience = 400 * time.Millisecond
	// maxAttempts is how many there are.
	maxAttempts = 4
)

// attempt is the outcome of one of the attempts to connect that run at the same time.
type attempt struct {
	conn *Conn
	err  error
	size int
}

// connect connects to a node with the largest segments that get through. dial must call connected
// when TCP is.
func (p *Paths) connect(ctx context.Context, node uint64, dial func(ctx context.Context, segment int, connected func()) (*Conn, error)) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	outcomes, connected := make(chan attempt, maxAttempts), make(chan struct{}, maxAttempts)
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
	patience := time.NewTimer(attemptPatience)
	defer patience.Stop()
	var failed error // of the first attempt that did
	for {
		select {
		case <-connected:
			there = true
			patience.Reset(attemptPatience)
		case <-patience.C:
			if there {
				size = min(size+1, len(segments)-1)
			}
			if begun < maxAttempts {
				begin(size)
				patience.Reset(attemptPatience)
			}
		case o := <-outcomes:
			running--
			if o.err == nil {
				if o.size > first {
					p.suspect(node, o.size)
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
