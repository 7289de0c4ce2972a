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
)

// TestRival assigns the held address to another machine, which does not announce it, and points a
// client at that machine. The client must return long before its cache entry expires.
func TestRival(t *testing.T) {
	if !inNamespace(t) {
		return
	}
	for _, c := range []struct {
		name string
		net  testNetwork
		// rests is where the rival would listen, which does not matter here.
		rests string
	}{
		{"IPv4", network4, "10.9.0.200/24"},
		{"IPv6", network6, "fd00:9::c8/64"},
	} {
		t.Run(c.name, func(t *testing.T) {
			br := bridge(t, c.net.client)
			for _, family := range []string{"ipv4", "ipv6"} {
				if err := os.WriteFile("/proc/sys/net/"+family+"/neigh/br0/base_reachable_time_ms", []byte("3600000"), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			holds := startHolderAs(t, "a", c.net.moves, ownVar+"="+c.net.a, peersVar+"="+bare(c.net.b))
			plug(t, br, "a")
			warm(t, c.net.a)
			holds.acquire(t)
			server := netip.AddrPortFrom(netip.MustParsePrefix(c.net.moves).Addr(), holderPort).String()
			reach(t, server)
			time.Sleep(announceAfter[len(announceAfter)-1]) // wait out the holder's initial announcements
			rival := startHolderAs(t, "b", c.rests, ownVar+"="+c.net.moves)
			plug(t, br, "b")
			holds.signal(t, syscall.SIGSTOP) // or it could correct the client before the check
			setNeighborEntry(t, br, c.net.moves, linkAddress(t, rival))
			if conn, err := net.DialTimeout("tcp", server, 50*time.Millisecond); err == nil {
				conn.Close()
				t.Fatal("the client does not believe the rival")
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
	inside, err := netlink.NewHandleAt(ns)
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
func setNeighborEntry(t *testing.T, br netlink.Link, address string, mac net.HardwareAddr) {
	t.Helper()
	ip := netip.MustParsePrefix(address).Addr()
	err := netlink.NeighSet(&netlink.Neigh{LinkIndex: br.Attrs().Index, State: netlink.NUD_REACHABLE, IP: ip.AsSlice(), HardwareAddr: mac})
	if err != nil {
		t.Fatal(err)
	}
}
