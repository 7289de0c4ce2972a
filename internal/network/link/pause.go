package link

import (
	"cmp"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxPause is how long the peer of a connection that allows pauses may read nothing. It leaves
	// a margin over the 15 minutes that a transfer must survive.
	maxPause = 16 * time.Minute
	// deadProbes is the number of unanswered window probes after which the peer counts as dead.
	deadProbes = 3
	// watchSamples is how often a watchdog samples its connection within the user timeout.
	watchSamples = 4
)

// AllowPauses lets the peer stop reading for up to 15 minutes, as it does when its disk hangs or
// its process is stopped. A peer whose machine stops answering is still detected within seconds,
// unless it does so during a pause. AllowPauses must not be called concurrently with a write.
// Connections for ProtoAPI allow pauses from the start.
func (c *Conn) AllowPauses() {
	c.timeoutMu.Lock()
	defer c.timeoutMu.Unlock()

	alreadyAllowed := c.watchdog != nil
	if alreadyAllowed || !c.wire.isKernelSocket() {
		return
	}

	// Turn off the user timeout, which would mistake a pause for a dead peer. The watchdog replaces
	// it.
	c.setUserTimeout(0)

	timeout := cmp.Or(c.userTimeout, defaultUserTimeout)
	c.watchdog = &watchdog{conn: c, interval: timeout / watchSamples}
}

// setAllowance lengthens the user timeout of a connection for Raft messages, so that it survives
// any silence that the Raft groups tolerate.
func (c *Conn) setAllowance(allowance time.Duration) {
	c.timeoutMu.Lock()
	defer c.timeoutMu.Unlock()

	applies := c.proto == ProtoRaft && c.watchdog == nil && c.wire.isKernelSocket()
	if !applies || allowance == c.allowance {
		return
	}
	c.allowance = allowance
	c.setUserTimeout(cmp.Or(c.userTimeout, defaultUserTimeout) + allowance)
}

// setUserTimeout sets TCP_USER_TIMEOUT. c.timeoutMu must be held.
func (c *Conn) setUserTimeout(timeout time.Duration) {
	// An error means that the connection is closed, which the next write reports.
	_ = c.wire.raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
	})
}

// watchdog replaces TCP_USER_TIMEOUT, which does not distinguish a dead peer from a full window. A
// longer timeout would not do, because it also postpones the verdict of the keepalives. The
// watchdog runs only while data is outstanding; keepalives cover the rest of the time.
type watchdog struct {
	conn     *Conn
	interval time.Duration

	mu             sync.Mutex
	activeWrites   int // number of writes in progress
	running        bool
	ackedBytes     uint64        // bytes acknowledged at the last sample
	pausedFor      time.Duration // time without progress
	stalledSamples int           // consecutive samples with retransmissions but no progress
}

// beginWrite starts the watchdog, and keeps it running until endWrite. w may be nil.
func (w *watchdog) beginWrite() {
	if w == nil {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	w.activeWrites++
	if !w.running {
		w.running = true
		time.AfterFunc(w.interval, w.check)
	}
}

func (w *watchdog) endWrite() {
	if w == nil {
		return
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.activeWrites--
}

// check samples the connection and aborts it if it has expired. Otherwise it schedules the next
// check, as long as data is outstanding.
func (w *watchdog) check() {
	w.mu.Lock()
	stats, open := w.conn.tcpStats()
	expired := false
	if open {
		expired = w.expiredLocked(stats)
	}

	busy := w.activeWrites > 0 || stats.outstanding()
	w.running = open && !expired && busy
	if w.running {
		time.AfterFunc(w.interval, w.check)
	}
	w.mu.Unlock()

	if expired {
		w.conn.Abort()
	}
}

// expiredLocked takes a sample into account, and reports whether the peer is dead or has paused for
// too long. w.mu must be held.
func (w *watchdog) expiredLocked(stats sample) bool {
	progressed := stats.ackedBytes != w.ackedBytes
	if progressed || !stats.outstanding() {
		w.ackedBytes = stats.ackedBytes
		w.pausedFor = 0
		w.stalledSamples = 0
		return false
	}

	// A peer that has only paused closes its window and answers the window probes, so nothing is
	// retransmitted. Retransmissions for watchSamples samples amount to the user timeout.
	w.pausedFor += w.interval
	if stats.timeouts == 0 {
		w.stalledSamples = 0
	} else {
		w.stalledSamples++
	}

	dead := w.stalledSamples >= watchSamples || stats.probes > deadProbes
	return dead || w.pausedFor > maxPause
}
