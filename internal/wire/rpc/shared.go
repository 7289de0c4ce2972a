package rpc

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/base/memory"
)

// shared holds the state that the connections of one server share. A nil *shared has no limits.
type shared struct {
	inflight       *memory.Pool // see ServerConfig.MaxInflightBytes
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
