package rpc

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
)

// shared holds the state that the connections of one server share. A nil *shared has no limits.
type shared struct {
	budget         budget
	plan           *memory.Plan
	group          uint32 // see ServerConfig.Group
	authorized     func(addr netip.Addr) bool
	prepare        func(c *Conn) // may be nil
	maxOutputBytes int64
	outputBytes    atomic.Int64 // bytes queued on all connections

	peerLogs struct {
		mu    sync.Mutex
		since time.Time
		lines int // lines logged in the current interval
	}
}

// maxPeerLogs is the number of log lines about bad peer input allowed per warnInterval.
const maxPeerLogs = 10

// allowPeerLog reports whether bad peer input should be logged. The limit is shared because a
// client can send garbage over one connection after another.
func (s *shared) allowPeerLog() bool {
	if s == nil {
		return true
	}

	logs := &s.peerLogs
	logs.mu.Lock()
	defer logs.mu.Unlock()

	if now := time.Now(); now.Sub(logs.since) > warnInterval {
		logs.since = now
		logs.lines = 0
	}
	logs.lines++
	return logs.lines <= maxPeerLogs
}

// addOutput records n more bytes of queued output and reports whether the total exceeds the limit.
func (s *shared) addOutput(n int) bool {
	if s == nil {
		return false
	}
	s.plan.AddOutput(n)
	total := s.outputBytes.Add(int64(n))
	return total > s.maxOutputBytes
}

func (s *shared) subOutput(n int) {
	if s != nil {
		s.plan.AddOutput(-n)
		s.outputBytes.Add(-int64(n))
	}
}

// addHostOutput records n more bytes of unread output for the peer's address and reports whether
// the address now has more than its share (1/hostShareDivisor) of the server's limit on output. If
// so, the peer is not reading, however many connections it uses.
func (c *Conn) addHostOutput(n int) bool {
	if c.host == nil {
		return false
	}
	total := c.host.outputBytes.Add(int64(n))
	return total > c.shared.maxOutputBytes/hostShareDivisor
}

// subOutput subtracts n bytes that were written or dropped from both totals of queued output: that
// of the peer's address, and that of the whole server.
func (c *Conn) subOutput(n int) {
	if c.host != nil {
		c.host.outputBytes.Add(-int64(n))
	}
	c.shared.subOutput(n)
}

// budget is a pool of bytes that connections acquire before they read a record and release when the
// call is done. Once half of the pool is in use, each address is limited to its share. A connection
// that cannot get its bytes waits in FIFO order and reads nothing from its peer in the meantime. A
// connection that waits only because its address has used up its share does not block other
// connections.
type budget struct {
	mu             sync.Mutex // guards the fields below, and host.inflightBytes
	freeBytes      int        // bytes that are not in use
	halfPoolBytes  int        // half of the pool's size
	hostShareBytes int        // the limit for one address
	waiters        []*budgetWaiter
}

// newBudget returns a pool of the given size. One address may always use at least minShare bytes.
func newBudget(bytes, minShare int) budget {
	return budget{freeBytes: bytes, halfPoolBytes: bytes / 2, hostShareBytes: max(bytes/hostShareDivisor, minShare)}
}

type budgetWaiter struct {
	size  int
	host  *host
	ready chan struct{} // closed when the bytes are granted
}

// acquire takes size bytes for a connection from an address. It returns false, having taken
// nothing, if done is closed first. size must not exceed hostShareBytes, the limit for one address.
func (b *budget) acquire(peer *host, size int, done <-chan struct{}) bool {
	b.mu.Lock()
	// A call without data takes too little to delay the writes that are waiting.
	isNext := len(b.waiters) == 0 || size <= firstBufferBytes
	availableNow := isNext && b.freeBytes >= size && b.withinShareLocked(peer, size)
	if availableNow {
		b.adjustLocked(peer, size)
		b.mu.Unlock()
		return true
	}

	waiter := &budgetWaiter{size: size, host: peer, ready: make(chan struct{})}
	b.waiters = append(b.waiters, waiter)
	// The new waiter may be served at once, because all earlier waiters may be blocked on their own
	// address's share.
	b.wakeLocked()
	b.mu.Unlock()

	select {
	case <-waiter.ready:
		return true
	case <-done:
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-waiter.ready:
		// The bytes were granted in the meantime, so they must be given back.
		b.adjustLocked(peer, -size)
	default:
		if i := slices.Index(b.waiters, waiter); i >= 0 {
			b.waiters = slices.Delete(b.waiters, i, i+1)
		}
	}
	b.wakeLocked()
	return false
}

func (b *budget) release(peer *host, size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.adjustLocked(peer, -size)
	b.wakeLocked()
}

// withinShareLocked reports whether the per-address limit allows peer to take size more bytes. An
// address may exceed that limit as long as half of the pool stays free. It does not check that the
// bytes are available.
func (b *budget) withinShareLocked(peer *host, size int) bool {
	return peer.inflightBytes+size <= b.hostShareBytes || b.freeBytes-size >= b.halfPoolBytes
}

// adjustLocked moves size bytes from the pool to peer. A negative size gives bytes back.
func (b *budget) adjustLocked(peer *host, size int) {
	b.freeBytes -= size
	peer.inflightBytes += size
}

// wakeLocked grants bytes to the waiters in order, up to the first for which too few are left. It
// skips waiters whose address has used up its share.
func (b *budget) wakeLocked() {
	if len(b.waiters) == 0 {
		return
	}

	stillWaiting := b.waiters[:0]
	for i, waiter := range b.waiters {
		if !b.withinShareLocked(waiter.host, waiter.size) {
			stillWaiting = append(stillWaiting, waiter)
			continue
		}
		if waiter.size > b.freeBytes {
			stillWaiting = append(stillWaiting, b.waiters[i:]...)
			break
		}

		b.adjustLocked(waiter.host, waiter.size)
		close(waiter.ready)
	}

	clear(b.waiters[len(stillWaiting):])
	b.waiters = stillWaiting
}
