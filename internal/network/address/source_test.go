//go:build integration

package address

import (
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"

	"holdfast/internal/base/platform"
)

// TestOwnSource checks that a program on the holder connects from the machine's own address, and
// that the route for this purpose never outlives the floating address.
func TestOwnSource(t *testing.T) {
	for _, addrs := range networks {
		t.Run(addrs.name, func(t *testing.T) {
			if inNamespace(t) {
				ownSource(t, addrs)
			}
		})
	}
}

func ownSource(t *testing.T, addrs testNetwork) {
	bridge(t, addrs.client)
	host := NewHost(platform.OS, slog.Default())
	t.Cleanup(func() { host.Close() })

	var running sync.Mutex // the managers hang while the test holds it
	mayHang := func() bool {
		running.Lock()
		defer running.Unlock()
		return true
	}
	acquire := func(prefix netip.Prefix, mayHold, sole func() bool) *Manager {
		manager, err := New(Config{Host: host, Prefix: prefix, MayHold: mayHold, Sole: sole})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { manager.Close() })
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		return manager
	}
	hasOwnSource := func(to netip.Prefix) bool {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to.Addr(), 2049)))
		if err != nil {
			return false
		}
		defer conn.Close()
		return isLocal(to.Addr()) && conn.LocalAddr().(*net.UDPAddr).IP.String() == bare(addrs.client)
	}

	// Both volumes start with a single copy, and one then gets more.
	moving := netip.MustParsePrefix(addrs.moves)
	staying := netip.PrefixFrom(moving.Addr().Next(), moving.Bits())
	var replicated atomic.Bool
	mover := acquire(moving, mayHang, func() bool { return !replicated.Load() })
	stayer := acquire(staying, mayHang, func() bool { return true })
	eventually(t, "a single copy's clients have the machine's address", func() bool { return hasOwnSource(moving) })

	replicated.Store(true)
	eventually(t, "the address is on the other carrier, with its route", func() bool {
		return mover.Describe().Carrier != stayer.Describe().Carrier && hasOwnSource(moving)
	})

	func() {
		running.Lock()
		defer running.Unlock()
		eventually(t, "the address of a hung holder is gone", func() bool { return !isLocal(moving.Addr()) })
		if !hasOwnSource(staying) {
			t.Error("the address of the single copy has gone too, want it to stay")
		}
	}()
	eventually(t, "the address is back", func() bool { return hasOwnSource(moving) })

	// With another address on the carrier, the kernel does not remove the route.
	neighbor := netip.PrefixFrom(staying.Addr().Next(), moving.Bits())
	acquire(neighbor, func() bool { return true }, nil)
	func() {
		running.Lock()
		defer running.Unlock()
		eventually(t, "the address of a hung manager is gone, while its neighbor is renewed", func() bool {
			return !isLocal(moving.Addr()) && hasOwnSource(neighbor)
		})
	}()
	eventually(t, "the address is back again", func() bool { return hasOwnSource(moving) })

	if err := mover.Release(); err != nil || isLocal(moving.Addr()) {
		t.Errorf("Release: got %v, and the address is local: %v; want neither", err, isLocal(moving.Addr()))
	}
}
