package rpc

import (
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// shared is what the connections of one server share. A nil *shared has no limits.
type shared struct {
	budget    budget
	entitled  func(addr netip.Addr) bool
	prepare   func(c *Conn) // may be nil
	maxOutput int64
	output    atomic.Int64 // bytes queued on all connections

	blames struct {
		mu    sync.Mutex
		since time.Time
		lines int // logged since then
	}
}

// maxBlames is how many lines the log gets in a complaintInterval about what peers have sent.
const maxBlames = 10

// blame reports whether a line about what a peer has sent is worth writing: a client can send
// rubbish over one connection after the other.
func (s *shared) blame() bool {
	if s == nil {
		return true
	}
	b := &s.blames
	b.mu.Lock()
	defer b.mu.Unlock()
	if now := time.Now(); now.Sub(b.since) > complaintInterval {
		b.since, b.lines = now, 0
	}
	b.lines++
	return b.lines <= maxBlames
}

// addOutput notes n more bytes of queued output and reports whether that is over the limit.
func (s *shared) addOutput(n int) bool {
	return s != nil && s.output.Add(int64(n)) > s.maxOutput
}

func (s *shared) subOutput(n int) {
	if s != nil {
		s.output.Add(-int64(n))
	}
}

// addOutput notes n more bytes of output that the peer's address has not read, and reports whether
// that is more than its share: then it reads nothing, over whatever number of connections.
func (c *Conn) addOutput(n int) bool {
	return c.host != nil && c.host.output.Add(int64(n)) > c.shared.maxOutput/hostShare
}

// subOutput takes n bytes off that were read or dropped.
func (c *Conn) subOutput(n int) {
	if c.host != nil {
		c.host.output.Add(-int64(n))
	}
	c.shared.subOutput(n)
}

// budget is a number of bytes that connections take before they read a record and give back when
// the call is done. Once half of it is taken, no address gets more than a share of it. Who does not
// get his bytes waits, first come first served, and meanwhile reads nothing from its peer; who
// waits for his own address is in nobody's way.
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
	ready chan struct{} // closed when the bytes are the waiter's
}

// acquire takes n bytes for a connection of an address; false: done was closed first, and nothing
// was taken. n must not exceed a share.
func (b *budget) acquire(h *host, n int, done <-chan struct{}) bool {
	b.mu.Lock()
	if len(b.waiters) == 0 && b.left >= n && b.sharesLocked(h, n) {
		b.takeLocked(h, n)
		b.mu.Unlock()
		return true
	}
	w := &budgetWaiter{n: n, host: h, ready: make(chan struct{})}
	b.waiters = append(b.waiters, w)
	b.wakeLocked() // those before it may all wait for their own address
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

// sharesLocked reports whether an address may have n bytes more, if they are there.
func (b *budget) sharesLocked(h *host, n int) bool {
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
		if full || !b.sharesLocked(w.host, w.n) {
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
