//go:build integration

package address

import (
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"holdfast/test/tier"
)

// TestPinger checks that two Pingers that ping this machine each receive only their own replies.
func TestPinger(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, ip := range tier.Families("127.0.0.1", "::1") {
		t.Run(ip, func(t *testing.T) {
			pingers := map[bool]*Pinger{}
			for _, large := range []bool{true, false} {
				p, err := NewPinger(netip.MustParseAddr(ip), 1500)
				if err != nil {
					t.Fatalf("needs root: %v", err)
				}
				defer p.Close()
				if err := unix.Connect(p.fd, p.to); err != nil {
					t.Fatalf("this machine has no %s: %v", ip, err)
				}
				pingers[large] = p
			}

			for large, p := range pingers {
				p.Ping(large)
			}

			for want, p := range pingers {
				for err := error(unix.EINTR); err == unix.EINTR; {
					_, err = unix.Poll([]unix.PollFd{{Fd: int32(p.fd), Events: unix.POLLIN}}, 60_000)
				}
				if large, small := p.Replies(); large != want || small == want {
					t.Errorf("got the replies large=%v, small=%v; want %v, %v", large, small, want, !want)
				}
			}
		})
	}
}
