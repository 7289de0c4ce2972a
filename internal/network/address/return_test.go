//go:build integration

package address

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestAddressReturns checks that if a node that may hold the address loses it for any reason, the
// node serves clients again.
func TestAddressReturns(t *testing.T) {
	for _, c := range []struct {
		name   string
		device string
		net    testNetwork
	}{
		{"IPv4", "", network4},
		{"IPv4 on a named interface", "eth0", network4},
		{"IPv6", "", network6},
		{"IPv6 on a named interface", "eth0", network6},
	} {
		t.Run(c.name, func(t *testing.T) {
			if inNamespace(t) {
				addressReturns(t, c.net, c.device)
			}
		})
	}
}

func addressReturns(t *testing.T, n testNetwork, name string) {
	br := bridge(t, n.client)
	h := startHolderAs(t, "a", n.moves, ownVar+"="+n.a, peersVar+"=,", deviceVar+"="+name, expiresVar+"=1")
	plug(t, br, "a")
	warm(t, n.a)
	h.acquire(t)
	server := netip.AddrPortFrom(netip.MustParsePrefix(n.moves).Addr(), holderPort).String()
	served(t, server, "the address was taken")
	again := "addr add " + n.a + " dev eth0"
	if netip.MustParsePrefix(n.a).Addr().Is6() {
		again += " nodad"
	}
	for _, c := range []struct {
		name string
		do   []string // ip(8), on the holder's machine
	}{
		{"the address was removed", []string{"addr del " + bare(n.moves) + " dev holdfast0"}},
		{"its carrier was emptied", []string{"addr flush dev holdfast0"}},
		{"its carrier was taken down", []string{"link set holdfast0 down"}},
		{"its carrier was deleted", []string{"link del holdfast0"}},
		{"the interface lost its own address", []string{"addr flush dev eth0"}},
		{"the interface got its own address back", []string{again}},
		{"the network was restarted", []string{"addr flush dev eth0", "link set eth0 down", "link set eth0 up", again}},
	} {
		for _, args := range c.do {
			on(t, h, args)
		}
		served(t, server, c.name)
	}
	// The interface's own address must not have been removed along with the floating address.
	warm(t, n.a)
	t.Cleanup(func() { exec.Command("ip", "link", "del", "dev", "a").Run() }) // the second interface, unless it disappeared with the holder
	// Another interface replaces the first, some time after the first is deleted.
	ip(t, "link del dev a")
	time.Sleep(100 * time.Millisecond)
	if c, err := net.DialTimeout("tcp", server, 200*time.Millisecond); err == nil {
		c.Close()
		t.Error("clients are served without an interface")
	}
	ip(t, fmt.Sprintf("link add name a type veth peer name eth0 netns %d", h.cmd.Process.Pid))
	plug(t, br, "a")
	ip(t, "link set dev a up")
	on(t, h, "link set eth0 up")
	on(t, h, again)
	served(t, server, "the interface came late")
	// The pause outlasts the address's lifetime.
	h.signal(t, syscall.SIGSTOP)
	time.Sleep(2 * holderLifetime)
	h.signal(t, syscall.SIGCONT)
	served(t, server, "the process had been stopped")
}

// on runs ip(8) on the machine of a holder.
func on(t *testing.T, h *holder, args string) {
	t.Helper()
	cmd := exec.Command("nsenter", append([]string{"-t", fmt.Sprint(h.cmd.Process.Pid), "-n", "ip"}, strings.Fields(args)...)...)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("ip %s: %v\n%s", args, err, out)
	}
}

// served waits until a client gets a reply, and again after the address has been renewed.
func served(t *testing.T, server, after string) {
	t.Helper()
	for _, pause := range []time.Duration{0, holderLifetime / 2} {
		time.Sleep(pause)
		eventually(t, "a client is served after "+after, func() bool {
			c, err := net.DialTimeout("tcp", server, time.Second)
			if err == nil {
				c.SetReadDeadline(time.Now().Add(time.Second))
				_, err = c.Read(make([]byte, 1))
				c.Close()
			}
			return err == nil
		})
	}
}
