package rpc

import (
	"time"

	"golang.org/x/sys/unix"
)

// Progress is the kernel's information about the peer of a connection.
type Progress struct {
	// Silence is the time since anything arrived from the peer, including acknowledgments.
	Silence time.Duration
	// Idle is the time since data arrived from the peer.
	Idle time.Duration
	// Acknowledged is the number of bytes that the peer has acknowledged. AllAcknowledged reports
	// whether that is everything that was sent.
	Acknowledged    uint64
	AllAcknowledged bool
	// Unanswered reports whether a probe or a retransmission is still unanswered.
	Unanswered bool
}

// Silence returns the time since anything arrived from the peer; see Progress.Silence.
func (c *Conn) Silence() (time.Duration, bool) {
	p, ok := c.Progress()
	return p.Silence, ok
}

// While Probe is on, the kernel sends a keepalive probe every second on an idle connection
// (tcp(7)), and declares the peer dead only after many unanswered probes.
const (
	quickProbeInterval = time.Second
	quickProbeCount    = 120
)

// Probe enables a keepalive probe every second if on is true, and restores the settings of Tune
// otherwise. Replies to the probes reset Silence.
func (c *Conn) Probe(on bool) {
	idle := keepAliveIdle
	interval := keepAliveInterval
	count := keepAliveCount
	if on {
		idle = quickProbeInterval
		interval = quickProbeInterval
		count = quickProbeCount
	}
	c.control(func(fd int) error {
		for _, o := range []struct{ name, value int }{{unix.TCP_KEEPCNT, count}, {unix.TCP_KEEPINTVL, int(interval.Seconds())}, {tcpKeepIdle, int(idle.Seconds())}} {
			if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, o.name, o.value); err != nil {
				return err
			}
		}
		return nil
	})
}

// control calls f with the socket's file descriptor. It returns false if the connection is not a
// socket or f fails.
func (c *Conn) control(f func(fd int) error) bool {
	if c.raw == nil {
		return false
	}
	var err error
	return c.raw.Control(func(fd uintptr) { err = f(int(fd)) }) == nil && err == nil
}
