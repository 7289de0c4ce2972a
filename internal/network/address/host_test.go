package address

import (
	"log/slog"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"holdfast/test/tier"
)

// TestHostShares checks that a hundred volumes that campaign simultaneously list the interfaces
// once, listen on one socket, and probe the other nodes once.
func TestHostShares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const volumes = 100
		fake := &fakeNetwork{}
		host := newHost(fake, slog.New(slog.DiscardHandler))

		ip := netip.MustParseAddr("10.94.0.100")
		var all []*Manager
		for range volumes {
			m, err := New(Config{
				Host: host, Prefix: netip.PrefixFrom(ip, 24), MayHold: func() bool { return true }, Logger: host.log,
				Peers: func() []netip.Addr { return []netip.Addr{nodeIP} },
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := m.Release(); err != nil {
				t.Fatal(err)
			}
			all = append(all, m)
			ip = ip.Next()
		}

		for range 3 { // unsuccessful elections
			for _, m := range all {
				m.Probe()
			}
			time.Sleep(10 * time.Millisecond)
		}

		peers, own := 0, 0
		for _, m := range fake.sent {
			if m.target == nodeIP {
				peers++
			} else {
				own++
			}
		}
		if len(fake.ports) != 1 || fake.listed.Load() != 1 || peers != 1 || own != volumes {
			t.Errorf("%d sockets, %d listings, %d questions for the other node and %d for the addresses; "+
				"want 1, 1, 1 and %d",
				len(fake.ports), fake.listed.Load(), peers, own, volumes)
		}

		for _, m := range all {
			if err := m.Close(); err != nil {
				t.Error(err)
			}
		}
		select {
		case <-fake.ports[0].closed:
		default:
			t.Error("the socket is still open although it is unused")
		}
		if err := host.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestManagerOutlivesHost closes in the order of a node whose disk hangs. That node exits without
// waiting for its volumes, which may just be releasing their addresses.
func TestManagerOutlivesHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := newHost(&fakeNetwork{}, slog.New(slog.DiscardHandler))
		m, err := New(Config{
			Host:    host,
			Prefix:  netip.MustParsePrefix("10.94.0.100/24"),
			MayHold: func() bool { return true },
			Logger:  host.log,
			Peers:   func() []netip.Addr { return []netip.Addr{nodeIP} },
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := m.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}

		if err := host.Close(); err != nil {
			t.Error(err)
		}
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
}

// TestFrameFilterFits checks that filters stay within the kernel's limit of 4096 instructions.
func TestFrameFilterFits(t *testing.T) {
	for _, n := range []int{0, 1, maxFilteredAddrs / 2, maxFilteredAddrs, 10 * maxFilteredAddrs} {
		ips := make([]netip.Addr, n)
		for i := range ips {
			ips[i] = netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)})
		}

		for _, kind := range []uint16{etherTypeARP, etherTypeIPv6} {
			for _, asked := range [][]netip.Addr{nil, ips} {
				if got := len(frameFilter(kind, ips, asked)); got > 4096 {
					t.Errorf("%d addresses: got %d instructions, want at most 4096", n, got)
				}
			}
		}
	}
}

// TestListenBeforeAddress checks that a listener can start before its address exists.
func TestListenBeforeAddress(t *testing.T) {
	lc := net.ListenConfig{Control: ReuseAddr}
	for _, addr := range tier.Families("192.0.2.77:0", "[2001:db8::77]:0") {
		l, err := lc.Listen(t.Context(), "tcp", addr)
		if err != nil {
			t.Errorf("listen on an address that is not here: %v", err)
			continue
		}
		l.Close()
	}
}
