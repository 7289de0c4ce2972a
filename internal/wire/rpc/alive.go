package rpc

import (
	"time"

	"golang.org/x/sys/unix"
)

// Progress is what the kernel knows of the other side of a connection.
type Progress struct {
	// Silence is for how long nothing has come from it, acknowledgements included.
	Silence time.Duration
	// Acknowledged is how many bytes it has acknowledged; AllAcknowledged, that no more were sent.
	Acknowledged    uint64
	AllAcknowledged bool
	// Unanswered tells that it was asked, or sent something again, and has not answered yet.
	Unanswered bool
}

// Progress returns it, or false if the kernel does not tell.
func (c *Conn) Progress() (Progress, bool) {
	info := c.info()
	if info == nil {
		return Progress{}, false
	}
	return Progress{
		Silence:      time.Duration(min(info.Last_data_recv, info.Last_ack_recv)) * time.Millisecond,
		Acknowledged: info.Bytes_acked, AllAcknowledged: info.Unacked == 0,
		Unanswered: info.Probes > 0 || info.Retransmits > 0,
	}, true
}

// Silence returns that part of Progress.
func (c *Conn) Silence() (time.Duration, bool) {
	p, ok := c.Progress()
	return p.Silence, ok
}

// info is what the kernel knows of the connection, nil if it does not tell.
func (c *Conn) info() *unix.TCPInfo {
	var info *unix.TCPInfo
	ok := c.control(func(fd int) error {
		var err error
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	})
	if !ok {
		return nil
	}
	return info
}

// The kernel asks an idle connection's other side whether it is there (tcp(7)): usually as
// net.ListenConfig has it, and each second while Probe says so. It takes the other side for gone
// only after many questions.
const (
	usualProbes = 15 // seconds
	usualCount  = 9
	quickProbes = 1
	quickCount  = 120
)

// Probe has the kernel ask the other side each second whether it is there, or no more than usually.
// Silence tells of the answers.
func (c *Conn) Probe(on bool) {
	seconds, count := usualProbes, usualCount
	if on {
		seconds, count = quickProbes, quickCount
	}
	c.control(func(fd int) error {
		for _, o := range []struct{ name, value int }{{unix.TCP_KEEPCNT, count}, {unix.TCP_KEEPINTVL, seconds}, {unix.TCP_KEEPIDLE, seconds}} {
			if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, o.name, o.value); err != nil {
				return err
			}
		}
		return nil
	})
}

// control calls f with the socket, and reports whether there is one and f succeeded.
func (c *Conn) control(f func(fd int) error) bool {
	if c.raw == nil {
		return false
	}
	var err error
	return c.raw.Control(func(fd uintptr) { err = f(int(fd)) }) == nil && err == nil
}
