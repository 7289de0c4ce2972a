package platformtest

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/internal/base/platform"
)

// TestWhatClientsSee checks when a waiting client learns of a failure. Tests of failovers prove
// nothing if the network tells it sooner than Linux would.
func TestWhatClientsSee(t *testing.T) {
	const ms = time.Millisecond
	const fixed, floating = "10.0.0.1:2049", "10.0.0.100:2049"
	service := netip.MustParseAddrPort(floating)
	for _, tt := range []struct {
		name, address string
		event         func(server, successor *Process, clientEnd, serverEnd net.Conn)
		want          error
		after         time.Duration
	}{
		{"reply", fixed, func(_, _ *Process, _, s net.Conn) { _, _ = s.Write([]byte("x")) }, nil, ms / 2},
		{"killed", fixed, func(p, _ *Process, _, _ net.Conn) { p.Kill() }, io.EOF, ms / 2},
		{
			"powered off",
			fixed,
			func(p, _ *Process, _, _ net.Conn) { p.PowerOff() },
			os.ErrDeadlineExceeded,
			10 * time.Second,
		},
		{"cut for a second", fixed, func(p, _ *Process, _, s net.Conn) {
			p.SetLink(Cut)
			_, _ = s.Write([]byte("x"))
			time.Sleep(time.Second)
			p.SetLink(Normal)
		}, nil, 1402 * ms},
		{"moved", floating, func(p, next *Process, _, _ net.Conn) {
			p.Kill()
			next.AddAddress(service.Addr(), time.Minute)
		}, os.ErrDeadlineExceeded, 10 * time.Second},
		{"moved and tickled", floating, func(p, next *Process, _, s net.Conn) {
			p.Kill()
			next.AddAddress(service.Addr(), time.Minute)
			next.Tickle(service, []netip.AddrPort{s.RemoteAddr().(*net.TCPAddr).AddrPort()})
		}, syscall.ECONNRESET, 3 * ms / 2},
		{"rebooted", fixed, func(p, _ *Process, c, _ net.Conn) {
			p.PowerOff()
			p.Start()
			_, _ = c.Write([]byte("x"))
		}, syscall.ECONNRESET, ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := NewNetwork(t)
			server := n.NewMachine("10.0.0.1/24").Start()
			successor := n.NewMachine("10.0.0.2/24").Start()
			server.AddAddress(service.Addr(), time.Minute)

			ln, listenErr := server.Listen(t.Context(), "tcp", tt.address, net.ListenConfig{})
			c, err := platform.Dial(n.NewMachine("10.0.0.3/24").Context(t.Context()), "tcp", tt.address)
			if err := errors.Join(listenErr, err); err != nil {
				t.Fatal(err)
			}
			s, _ := ln.Accept()

			began := time.Now()
			_ = c.SetReadDeadline(began.Add(10 * time.Second))
			tt.event(server, successor, c, s)
			if _, err := c.Read(make([]byte, 1)); !errors.Is(err, tt.want) || time.Since(began) != tt.after {
				t.Errorf("%s: %v after %v, want %v after %v", tt.name, err, time.Since(began), tt.want, tt.after)
			}
		})
	}
}
