package rpc

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// shared holds the state that the connections of one server share. A nil *shared has no limits.
type shared struct {
	budget     budget
	authorized func(addr netip.Addr) bool
	prepare    func(c *Conn) // may be nil
	maxOutput  int64
	output     atomic.Int64 // bytes queued on all connections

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
	b := &s.peerLogs
	b.mu.Lock()
	defer b.mu.Unlock()
	if now := time.Now(); now.Sub(b.since) > warnInterval {
		b.since = now
		b.lines = 0
	}
	b.lines++
	return b.lines <= maxPeerLogs
}

// addOutput records n more bytes of queued output and reports whether the total exceeds the limit.
func (s *shared) addOutput(n int) bool {
	return s != nil && s.output.Add(int64(n)) > s.maxOutput
}

func (s *shared) subOutput(n int) {
	if s != nil {
		s.output.Add(-int64(n))
	}
}

// addOutput records n more bytes of unread output for the peer's address and reports whether the
// address exceeds its share. If so, the peer is not reading, however many connections it uses.
func (c *Conn) addOutput(n int) bool {
	return c.host != nil && c.host.output.Add(int64(n)) > c.shared.maxOutput/hostShare
}

// subOutput subtracts n bytes that were read or dropped.
func (c *Conn) subOutput(n int) {
	if c.host != nil {
		c.host.output.Add(-int64(n))
	}
	c.shared.subOutput(n)
}

// budget is a pool of bytes that connections acquire before they read a record and release when the
// call is done. Once half of the pool is in use, each address is limited to its share. A connection
// that cannot get its bytes waits in FIFO order and reads nothing from its peer in the meantime. A
// connection that waits only because its address has used up its share does not block other
// connections.
type budget struct {
	mu      sync.Mutex // guards the fields below, and host.bytes
	left    int
	half    int
	share   int
	waiters []*budgetWaiter
}

func newBudget(bytes, least int) budget {
	return budget{left: bytes, half: bytes / 2, share: max(bytes/hostShare, least)}
}

type budgetWaiter struct {
	n     int
	host  *host
	ready chan struct{} // closed when the bytes are granted
}

// acquire takes n bytes for a connection from an address. It returns false, having taken nothing,
// if done is closed first. n must not exceed a share.
func (b *budget) acquire(h *host, n int, done <-chan struct{}) bool {
	b.mu.Lock()
	if len(b.waiters) == 0 && b.left >= n && b.withinShareLocked(h, n) {
		b.takeLocked(h, n)
		b.mu.Unlock()
		return true
	}
	w := &budgetWaiter{n: n, host: h, ready: make(chan struct{})}
	b.waiters = append(b.waiters, w)
	b.wakeLocked() // all earlier waiters may be blocked on their own address's share
	b.mu.Unlock()
	select {
	case <-w.ready:
		return true
	case <-done:
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	select {
	case <-w.ready:
		b.takeLocked(h, -n)
	default:
		for i := range b.waiters {
			if b.waiters[i] == w {
				b.waiters = append(b.waiters[:i], b.waiters[i+1:]...)
				break
			}
		}
	}
	b.wakeLocked()
	return false
}

func (b *budget) release(h *host, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.takeLocked(h, -n)
	b.wakeLocked()
}

// withinShareLocked reports whether the per-address limit allows h to take n more bytes. It does
// not check that the bytes are available.
func (b *budget) withinShareLocked(h *host, n int) bool {
	return h.bytes+n <= b.share || b.left-n >= b.half
}

func (b *budget) takeLocked(h *host, n int) {
	b.left -= n
	h.bytes += n
}

func (b *budget) wakeLocked() {
	if len(b.waiters) == 0 {
		return
	}
	full := false
	b.waiters = slices.DeleteFunc(b.waiters, func(w *budgetWaiter) bool {
		if full || !b.withinShareLocked(w.host, w.n) {
			return false
		}
		if full = w.n > b.left; full {
			return false
		}
		b.takeLocked(w.host, w.n)
		close(w.ready)
		return true
	})
}
