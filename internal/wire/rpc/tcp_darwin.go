package rpc

import (
	"time"

	"golang.org/x/sys/unix"
)

// Only the client of `holdfast drill` uses this package on macOS.

const tcpKeepIdle = unix.TCP_KEEPALIVE

// Progress returns false, because the kernel does not provide it.
func (c *Conn) Progress() (Progress, bool) { return Progress{}, false }

func setUserTimeout(fd int, timeout time.Duration) error {
	return unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_RXT_CONNDROPTIME, int(timeout.Seconds()))
}
