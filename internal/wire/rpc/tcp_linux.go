package rpc

import (
	"time"

	"golang.org/x/sys/unix"
)

// Progress returns the connection's progress, or false if the kernel does not provide it.
func (c *Conn) Progress() (Progress, bool) {
	info := c.info()
	if info == nil {
		return Progress{}, false
	}

	// A reset answers a probe without clearing its count, and a busy process may take seconds to
	// notice the reset.
	open := info.State == unix.BPF_TCP_ESTABLISHED
	return Progress{
		Silence:         time.Duration(min(info.Last_data_recv, info.Last_ack_recv)) * time.Millisecond,
		Idle:            time.Duration(info.Last_data_recv) * time.Millisecond,
		Received:        info.Bytes_received,
		Acknowledged:    info.Bytes_acked,
		AllAcknowledged: info.Unacked == 0,
		Unanswered:      open && (info.Probes > 0 || info.Retransmits > 0),
	}, true
}

// info returns the kernel's TCP information for the connection, or nil if it is unavailable.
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

// tcpKeepIdle is the socket option for the time before the first keepalive probe.
const tcpKeepIdle = unix.TCP_KEEPIDLE

// setUserTimeout limits how long sent data may stay unacknowledged.
func setUserTimeout(fd int, timeout time.Duration) error {
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
}
