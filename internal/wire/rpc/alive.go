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
	// Received is the number of bytes that have arrived from the peer.
	Received uint64
	// Acknowledged is the number of bytes that the peer has acknowledged. AllAcknowledged reports
	// whether that is everything that was sent.
	Acknowledged    uint64
	AllAcknowledged bool
	// Unanswered reports whether a probe or a retransmission is still unanswered.
	Unanswered bool
}

// Silence returns the time since anything arrived from the peer; see Progress.Silence. It returns
// false if the kernel does not provide that time.
func (c *Conn) Silence() (time.Duration, bool) {
	progress, ok := c.Progress()
	return progress.Silence, ok
}

// While SetQuickProbes is on, the kernel sends a keepalive probe every second on an idle connection
// (tcp(7)), and declares the peer dead only after many unanswered probes.
const (
	quickProbeInterval = time.Second
	quickProbeCount    = 120
)

// SetQuickProbes enables a keepalive probe every second if on is true, and restores the settings of
// Tune otherwise. Replies to the probes reset Silence.
func (c *Conn) SetQuickProbes(on bool) {
	idle := keepAliveIdle
	interval := keepAliveInterval
	count := keepAliveCount
	if on {
		idle = quickProbeInterval
		interval = quickProbeInterval
		count = quickProbeCount
	}

	options := []struct{ name, value int }{
		{name: unix.TCP_KEEPCNT, value: count},
		{name: unix.TCP_KEEPINTVL, value: int(interval.Seconds())},
		{name: tcpKeepIdle, value: int(idle.Seconds())},
	}
	c.control(func(fd int) error {
		for _, option := range options {
			if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, option.name, option.value); err != nil {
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
	controlErr := c.raw.Control(func(fd uintptr) { err = f(int(fd)) })
	return controlErr == nil && err == nil
}
