//go:build integration

package address

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"holdfast/test/tier"
)

// TestRival assigns the held address to another machine, which does not announce it, and points a
// client at that machine. The client must return long before its cache entry expires.
func TestRival(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	type family struct {
		name string
		net  testNetwork
		// rests is where the rival would listen, which does not matter here.
		rests string
	}
	families := tier.Families(family{"IPv4", network4, "10.9.0.200/24"}, family{"IPv6", network6, "fd00:9::c8/64"})

	for _, tt := range families {
		t.Run(tt.name, func(t *testing.T) {
			lan := bridge(t, tt.net.client)
			for _, family := range tier.Families("ipv4", "ipv6") {
				setting := "/proc/sys/net/" + family + "/neigh/br0/base_reachable_time_ms"
				if err := os.WriteFile(setting, []byte("3600000"), 0o644); err != nil {
					t.Fatal(err)
				}
			}

			holds := startHolderAs(t, "a", tt.net.moves, ownVar+"="+tt.net.a, peersVar+"="+bare(tt.net.b))
			plug(t, lan, "a")
			warm(t, tt.net.a)
			holds.acquire(t)
			server := netip.AddrPortFrom(netip.MustParsePrefix(tt.net.moves).Addr(), holderPort).String()
			reach(t, server)
			time.Sleep(announceAfter[len(announceAfter)-1]) // wait out the holder's initial announcements

			rival := startHolderAs(t, "b", tt.rests, ownVar+"="+tt.net.moves)
			plug(t, lan, "b")
			holds.signal(t, syscall.SIGSTOP) // or it could correct the client before the check
			setNeighborEntry(t, lan, tt.net.moves, linkAddress(t, rival))
			if conn, err := net.DialTimeout("tcp", server, 50*time.Millisecond); err == nil {
				conn.Close()
				t.Fatal("the client reached the holder although its neighbor entry points at the rival")
			}

			holds.signal(t, syscall.SIGCONT)
			reach(t, server)
		})
	}
}

// linkAddress returns the MAC address of a holder's interface.
func linkAddress(t *testing.T, h *holder) net.HardwareAddr {
	t.Helper()
	ns, err := netns.GetFromPid(h.cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()

	inside, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		t.Fatal(err)
	}
	defer inside.Close()

	l, err := inside.LinkByName("eth0")
	if err != nil {
		t.Fatal(err)
	}
	return l.Attrs().HardwareAddr
}

// setNeighborEntry makes the client map an address to mac, as if that machine had replied first.
func setNeighborEntry(t *testing.T, lan netlink.Link, address string, mac net.HardwareAddr) {
	t.Helper()
	ip := netip.MustParsePrefix(address).Addr()
	err := netlink.NeighSet(&netlink.Neigh{
		LinkIndex:    lan.Attrs().Index,
		State:        netlink.NUD_REACHABLE,
		IP:           ip.AsSlice(),
		HardwareAddr: mac,
	})
	if err != nil {
		t.Fatal(err)
	}
}
