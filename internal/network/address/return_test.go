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
	for _, network := range networks {
		for where, device := range map[string]string{"on any interface": "", "on a named interface": "eth0"} {
			t.Run(network.name+" "+where, func(t *testing.T) {
				if inNamespace(t) {
					addressReturns(t, network, device)
				}
			})
		}
	}
}

func addressReturns(t *testing.T, addrs testNetwork, deviceName string) {
	lan := bridge(t, addrs.client)
	node := startHolderAs(t, "a", addrs.moves, ownVar+"="+addrs.a, peersVar+"=,", deviceVar+"="+deviceName,
		expiresVar+"=1")
	plug(t, lan, "a")
	warm(t, addrs.a)
	node.acquire(t)
	server := netip.AddrPortFrom(netip.MustParsePrefix(addrs.moves).Addr(), holderPort).String()
	served(t, server, "the address was taken")

	addOwn := "addr add " + addrs.a + " dev eth0"
	if netip.MustParsePrefix(addrs.a).Addr().Is6() {
		addOwn += " nodad"
	}
	for _, step := range []struct {
		name string
		do   []string // ip(8), on the holder's machine
	}{
		{"the address was removed", []string{"addr del " + bare(addrs.moves) + " dev holdfast0"}},
		{"its carrier was emptied", []string{"addr flush dev holdfast0"}},
		{"its carrier was taken down", []string{"link set holdfast0 down"}},
		{"its carrier was deleted", []string{"link del holdfast0"}},
		{"the interface lost its own address", []string{"addr flush dev eth0"}},
		{"the interface got its own address back", []string{addOwn}},
		{
			"the network was restarted",
			[]string{"addr flush dev eth0", "link set eth0 down", "link set eth0 up", addOwn},
		},
	} {
		for _, args := range step.do {
			on(t, node, args)
		}
		served(t, server, step.name)
	}

	// The interface's own address must not have been removed along with the floating address.
	warm(t, addrs.a)

	// This deletes the second interface, unless it has disappeared with the holder.
	t.Cleanup(func() { _ = exec.Command("ip", "link", "del", "dev", "a").Run() })

	// Another interface replaces the first, some time after the first is deleted.
	ip(t, "link del dev a")
	time.Sleep(100 * time.Millisecond)
	if c, err := net.DialTimeout("tcp", server, 200*time.Millisecond); err == nil {
		c.Close()
		t.Error("clients are served without an interface")
	}

	ip(t, fmt.Sprintf("link add name a type veth peer name eth0 netns %d", node.cmd.Process.Pid))
	plug(t, lan, "a")
	ip(t, "link set dev a up")
	on(t, node, "link set eth0 up")
	on(t, node, addOwn)
	served(t, server, "the interface came late")

	// The pause outlasts the address's lifetime.
	node.signal(t, syscall.SIGSTOP)
	time.Sleep(2 * holderLifetime)
	node.signal(t, syscall.SIGCONT)
	served(t, server, "the process had been stopped")
}

// on runs ip(8) on the machine of a holder.
func on(t *testing.T, h *holder, args string) {
	t.Helper()
	cmd := exec.Command("nsenter", "-t", fmt.Sprint(h.cmd.Process.Pid), "-n", "ip")
	cmd.Args = append(cmd.Args, strings.Fields(args)...)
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
			conn, err := net.DialTimeout("tcp", server, time.Second)
			if err != nil {
				return false
			}
			defer conn.Close()

			_ = conn.SetReadDeadline(time.Now().Add(time.Second))
			_, err = conn.Read(make([]byte, 1))
			return err == nil
		})
	}
}
