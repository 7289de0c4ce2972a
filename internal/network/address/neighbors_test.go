//go:build integration

package address

import (
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
)

// TestNeighbors probes a machine's address until its link is cut.
func TestNeighbors(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, network := range networks {
		ip := netip.MustParsePrefix(network.moves).Addr().Next() // the holder's own address
		t.Run(ip.String(), func(t *testing.T) {
			startHolder(t, network.moves)
			heard := make(chan netip.Addr, 100)
			prober, err := OpenNeighbors("peer", func(ip netip.Addr) { heard <- ip })
			if err != nil {
				t.Fatal(err)
			}

			ask := func(wait time.Duration) bool {
				prober.Ask(ip)
				for end := time.After(wait); ; {
					select {
					case got := <-heard:
						if got == ip {
							return true
						}
					case <-end:
						return false
					}
				}
			}

			for range 3 { // the first probe goes to all machines, the rest only to that machine
				if !ask(time.Minute) {
					t.Fatal("the machine did not answer a probe within a minute")
				}
			}
			if prober.Gone() {
				t.Error("Gone is true although the interface exists")
			}

			peer, err := netlink.LinkByName("peer")
			if err != nil {
				t.Fatal(err)
			}
			if err := netlink.LinkSetDown(peer); err != nil {
				t.Fatal(err)
			}
			if ask(200 * time.Millisecond) {
				t.Error("a probe was answered although the interface is down")
			}

			if err := netlink.LinkDel(peer); err != nil {
				t.Fatal(err)
			}
			if !prober.Gone() {
				t.Error("Gone is false although the interface was deleted")
			}
			if err := prober.Close(); err != nil {
				t.Error(err)
			}
		})
	}

	if _, err := OpenNeighbors("lo", func(netip.Addr) {}); err == nil {
		t.Error("OpenNeighbors on lo: got no error, want one")
	}
}
