package link

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/base/wait"
)

const (
	// attemptTimeout is how long a connection attempt may take before another is considered. The
	// kernel would wait a full second before resending a lost first packet.
	attemptTimeout = 400 * time.Millisecond
	// maxAttempts is the maximum number of attempts per connection.
	maxAttempts = 4
	// connectTimeout is how long a node's machine has to accept a TCP connection.
	connectTimeout = 2 * time.Second
	// guessInterval is the least time between a wrong guess and the next one for the same node.
	guessInterval = 10 * time.Second
	// guessGrace is how much later than a guess the first handshake may be answered, in addition
	// to the time that the guess took. A process that wakes up answers both at about the same time.
	guessGrace = 50 * time.Millisecond
)

// errSuperfluous ends an attempt whose handshake would only duplicate that of another.
var errSuperfluous = errors.New("another attempt has connected first")

// attempt is the outcome of one of the parallel connection attempts.
type attempt struct {
	conn      *Conn
	err       error
	sizeIndex int // index into segments
}

// attempts opens one connection to a node, with the largest segment size that works.
//
// A TCP connection is cheap, but a handshake costs both nodes CPU time, whose lack is the usual
// reason for a slow one. A second handshake, with smaller segments, therefore needs evidence: the
// kernel cannot deliver the first. Only if large packets are lost just on the way back is there
// none, because the peer then looks like a stopped process. Telling the two apart takes a guess: a
// handshake with the smallest segments. All connections to a node share one guess per
// guessInterval, and a node that is stalled itself makes none.
type attempts struct {
	paths     *Paths
	node      uint64
	dial      func(context.Context, dialOptions) (*Conn, error)
	connectBy time.Time

	outcomes  chan attempt
	connected chan struct{}
	// handshakes holds the socket that connected first, for each segment size.
	handshakes [len(segments)]atomic.Pointer[wire]

	begun, running int
	// sizeIndex belongs to the latest attempt, except for a guess. A greater index means smaller
	// segments.
	sizeIndex   int
	connectedAt time.Time
	waiting     pace.Span // since connectedAt
	guessedAt   time.Time // zero if no guess was made
}

// connect connects to a node, and calls dial for each attempt. The first success wins.
func (p *Paths) connect(
	ctx context.Context, node uint64, dial func(context.Context, dialOptions) (*Conn, error),
) (*Conn, error) {
	all := &attempts{
		paths:     p,
		node:      node,
		dial:      dial,
		connectBy: time.Now().Add(connectTimeout + p.pace.Allowance()),
		outcomes:  make(chan attempt, maxAttempts),
		connected: make(chan struct{}, maxAttempts),
		sizeIndex: p.sizeIndexFor(node),
	}
	defer all.discardRest()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return all.run(ctx)
}

// run makes attempts until one has succeeded or all have failed.
func (a *attempts) run(ctx context.Context) (*Conn, error) {
	firstSize := a.sizeIndex
	a.begin(ctx, firstSize)
	timeout := time.NewTimer(attemptTimeout)
	defer timeout.Stop()

	var firstErr error
	for a.running > 0 {
		var outcome attempt
		select {
		case <-a.connected:
			a.connectedAt = time.Now()
			a.waiting = a.paths.pace.Begin()
			timeout.Reset(attemptTimeout)
			continue
		case <-timeout.C:
			a.considerAnother(ctx)
			timeout.Reset(attemptTimeout)
			continue
		case outcome = <-a.outcomes:
			a.running--
		}

		isGuess := outcome.sizeIndex > a.sizeIndex
		switch {
		case outcome.err != nil:
			if firstErr == nil && !errors.Is(outcome.err, errSuperfluous) {
				firstErr = outcome.err
			}
		case !isGuess:
			if outcome.sizeIndex > firstSize {
				a.paths.recordFallback(a.node, outcome.sizeIndex)
			}
			return outcome.conn, nil
		case a.guessedRight(ctx):
			a.paths.recordFallback(a.node, smallerSize(a.sizeIndex))
			return outcome.conn, nil
		default:
			outcome.conn.Abort()
		}
	}
	return nil, firstErr
}

// begin starts an attempt with segments[size].
func (a *attempts) begin(ctx context.Context, size int) {
	opts := dialOptions{maxSegmentBytes: segments[size], connectBy: a.connectBy, timeout: HandshakeTimeout}
	if !a.connectedAt.IsZero() {
		opts.connectBy = time.Time{} // the machine has responded
	}
	opts.onConnect = func(socket *wire) error {
		if first := a.handshakes[size].CompareAndSwap(nil, socket); !first {
			return errSuperfluous
		}
		a.connected <- struct{}{}
		return nil
	}

	a.begun++
	a.running++
	go func() {
		conn, err := a.dial(ctx, opts)
		a.outcomes <- attempt{conn: conn, err: err, sizeIndex: size}
	}()
}

// considerAnother starts another attempt if that is likely to help.
func (a *attempts) considerAnother(ctx context.Context) {
	justConnected := len(a.connected) > 0
	if a.begun == maxAttempts || !a.guessedAt.IsZero() || justConnected {
		return
	}

	socket := a.handshakes[a.sizeIndex].Load()
	if socket == nil {
		a.begin(ctx, a.sizeIndex)
		return
	}
	stats, open := socket.tcpStats()
	if !open || a.sizeIndex == smallestSizeIndex {
		return
	}

	if stats.stalled() || a.paths.sizeIndexFor(a.node) > a.sizeIndex {
		a.sizeIndex = smallerSize(a.sizeIndex)
		a.begin(ctx, a.sizeIndex)
		return
	}

	overdue := stats.receivedBytes == 0 && time.Since(a.connectedAt) > a.paths.pace.Allowance()
	if overdue && !a.waiting.Disturbed() && a.paths.takeGuess(a.node) {
		a.guessedAt = time.Now()
		a.begin(ctx, smallestSizeIndex)
	}
}

// guessedRight reports whether the handshake with larger segments stays unanswered, although the
// guess has succeeded.
func (a *attempts) guessedRight(ctx context.Context) bool {
	grace := guessGrace + min(time.Since(a.guessedAt), attemptTimeout)
	if !wait.Pause(ctx, grace) {
		return false
	}

	stats, open := a.handshakes[a.sizeIndex].Load().tcpStats()
	return open && stats.receivedBytes == 0
}

// discardRest waits for the attempts that have lost the race. They may still succeed, and their
// connections must not leak.
func (a *attempts) discardRest() {
	for ; a.running > 0; a.running-- {
		if late := <-a.outcomes; late.err == nil {
			late.conn.Abort()
		}
	}
}

// takeGuess reports whether a guess may be made for a node, and counts it if so.
func (p *Paths) takeGuess(node uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	path := p.pathState(node)
	if p.now().Before(path.guessAt) {
		return false
	}
	path.guessAt = p.now().Add(guessInterval)
	return true
}
