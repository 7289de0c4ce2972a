//go:build integration

package address

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"holdfast/internal/base/platform"
	"holdfast/test/tier"
)

// network4 and network6 hold a test's addresses: the floating address, the addresses of two nodes,
// and the client's address.
var (
	network4 = testNetwork{
		name: "IPv4", moves: "10.9.0.100/24", a: "10.9.0.11/24", b: "10.9.0.12/24", client: "10.9.0.1/24",
	}
	network6 = testNetwork{
		name: "IPv6", moves: "fd00:9::64/64", a: "fd00:9::b/64", b: "fd00:9::c/64", client: "fd00:9::1/64",
	}
	networks = tier.Families(network4, network6)
)

type testNetwork struct{ name, moves, a, b, client string }

// bare returns an address without its prefix length.
func bare(prefix string) string { return netip.MustParsePrefix(prefix).Addr().String() }

// bridge creates a switch, on which the test itself is a client.
func bridge(t *testing.T, client string) netlink.Link {
	t.Helper()
	// Give the bridge its own MAC address. Otherwise it would use the address of one of its ports,
	// which changes as ports come and go.
	lan := &netlink.Bridge{
		LinkAttrs: netlink.LinkAttrs{Name: "br0", HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 0xfe}},
	}
	if err := netlink.LinkAdd(lan); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = netlink.LinkDel(lan) })

	if err := netlink.LinkSetUp(lan); err != nil {
		t.Fatal(err)
	}
	dev := device{index: lan.Index, name: "br0"}
	if err := (&kernel{}).add(dev, netip.MustParsePrefix(client), time.Hour); err != nil {
		t.Fatal(err)
	}
	return lan
}

// plug connects a holder to the switch.
func plug(t *testing.T, lan netlink.Link, name string) {
	t.Helper()
	l, err := netlink.LinkByName(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := netlink.LinkSetMaster(l, lan); err != nil {
		t.Fatal(err)
	}
}

// reach waits until the client can connect to the holders' listening address.
func reach(t *testing.T, server string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); ; {
		c, err := net.DialTimeout("tcp", server, 200*time.Millisecond)
		if err == nil {
			c.Close()
			return
		}
		if time.Now().After(end) {
			t.Fatalf("got %v after a minute, want a connection", err)
		}
	}
}

// warm waits until the client can reach a holder's own address, which has no listener.
func warm(t *testing.T, prefix string) {
	t.Helper()
	own := netip.AddrPortFrom(netip.MustParsePrefix(prefix).Addr(), holderPort).String()
	for end := time.Now().Add(time.Minute); ; {
		_, err := net.DialTimeout("tcp", own, 200*time.Millisecond)
		if errors.Is(err, syscall.ECONNREFUSED) {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("connecting to %s: got %v, want ECONNREFUSED", prefix, err)
		}
	}
}

// TestTakeover checks that a node takes over the address from a killed node, or from a hung node
// whose kernel still answers for it. The client is never refused between the failure and the
// takeover.
func TestTakeover(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, network := range networks {
		t.Run(network.name+" killed", func(t *testing.T) { takeover(t, network, syscall.SIGKILL) })
		t.Run(network.name+" hangs", func(t *testing.T) { takeover(t, network, syscall.SIGSTOP) })
	}
}

func takeover(t *testing.T, addrs testNetwork, sig os.Signal) {
	lan := bridge(t, addrs.client)
	first := startHolderAs(t, "a", addrs.moves, ownVar+"="+addrs.a, peersVar+"="+bare(addrs.b))
	wait := ""
	if sig == syscall.SIGSTOP {
		wait = "5s" // until the hung holder's kernel answers
	}
	second := startHolderAs(t, "b", addrs.moves, ownVar+"="+addrs.b, peersVar+"="+bare(addrs.a), waitVar+"="+wait)
	plug(t, lan, "a")
	plug(t, lan, "b")
	warm(t, addrs.a)
	warm(t, addrs.b)

	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", first.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close() // keeps the namespace alive, just as a machine outlives the process

	server := netip.AddrPortFrom(netip.MustParsePrefix(addrs.moves).Addr(), holderPort).String()
	took := first.acquire(t)
	t.Logf("the first took the address in %s", took)
	reach(t, server)

	first.signal(t, sig)
	if sig == syscall.SIGKILL {
		c, err := net.DialTimeout("tcp", server, 200*time.Millisecond)
		if err == nil {
			c.Close()
		}
		var netErr net.Error
		if !errors.As(err, &netErr) || !netErr.Timeout() {
			t.Errorf("connecting between the kill and the takeover: got %v, want a timeout", err)
		}
	}

	var before net.Conn
	if sig == syscall.SIGSTOP {
		if before, err = net.DialTimeout("tcp", server, time.Minute); err != nil {
			t.Fatalf("the kernel of one that hangs: %v", err)
		}
		defer before.Close()
	}

	took = second.acquire(t)
	start := time.Now()
	ask(t, server)
	t.Logf("the second took the address in %s and served after another %v",
		took, time.Since(start).Round(10*time.Microsecond))
	if before != nil {
		hung(t, before)
	}
}

// ask connects as an NFS client does and waits for the server's first byte. On a busy machine, the
// client may connect before the new holder's announcement reaches it. It is then reset and
// reconnects; see hung.
func ask(t *testing.T, server string) {
	t.Helper()
	for again := false; ; again = true {
		conn, err := net.DialTimeout("tcp", server, time.Minute)
		if err != nil {
			t.Fatalf("after the take-over: %v", err)
		}
		defer conn.Close()

		// Silence does not distinguish a slow holder from the hung holder, but sending data does:
		// the slow holder eventually replies, whereas a connection to the hung holder is reset.
		sent := false
		for end := time.Now().Add(time.Minute); ; sent = true {
			_ = conn.SetReadDeadline(time.Now().Add(300 * time.Millisecond))
			_, err = conn.Read(make([]byte, 1))
			if !errors.Is(err, os.ErrDeadlineExceeded) || time.Now().After(end) {
				break
			}
			if _, err = conn.Write(make([]byte, 1)); err != nil {
				break
			}
		}

		if err == nil {
			return
		}
		if again || !sent || !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("after the takeover: got %v, want the server's first byte", err)
		}
	}
}

// hung checks a client's connection to the kernel of a hung holder. The client's data now goes to
// the new holder, whose kernel resets the connection, so that the client reconnects.
func hung(t *testing.T, c net.Conn) {
	t.Helper()
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	_, err := c.Write(make([]byte, 1))
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("a connection to the hung holder: got %v, want ECONNRESET", err)
	}
}

// TestForeignHostBlocksAcquire checks that an address in use by a machine outside the cluster is
// not taken.
func TestForeignHostBlocksAcquire(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, n := range networks {
		t.Run(n.name, func(t *testing.T) {
			lan := bridge(t, n.moves) // the test has the address
			// A busy machine may reply late.
			h := startHolderAs(t, "a", n.moves, ownVar+"="+n.a, peersVar+"="+bare(n.b), waitVar+"=5s")
			plug(t, lan, "a")
			warm(t, n.a)

			l, err := netlink.LinkByName("br0") // the bridge got its MAC address along with its port
			if err != nil {
				t.Fatal(err)
			}
			mac := l.Attrs().HardwareAddr.String()
			if line := h.say(t, "go"); !strings.HasPrefix(line, "refused ") || !strings.Contains(line, mac) {
				t.Errorf("the holder said %q, want a refusal that names %s", line, mac)
			}
		})
	}
}

// TestAnswerTime measures how long a kernel takes to answer a probe.
func TestAnswerTime(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	lan := bridge(t, network4.client)
	h := startHolderAs(t, "a", network4.moves, ownVar+"="+network4.a)
	plug(t, lan, "a")
	h.acquire(t)
	reach(t, netip.AddrPortFrom(netip.MustParsePrefix(network4.moves).Addr(), holderPort).String())

	host := newTestHost(t)
	m, err := New(Config{
		Host: host, Prefix: netip.MustParsePrefix(network4.moves), Device: "br0", MayHold: func() bool { return true },
		Peers: func() []netip.Addr { return []netip.Addr{netip.MustParsePrefix(network4.a).Addr()} },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.Release(); err != nil {
		t.Fatal(err)
	}

	s := m.registration
	var times []time.Duration
	const rounds, timeout = 50, time.Minute
	for range rounds {
		s.startProbe()
		_, found, err := s.awaitConflict(t.Context(), timeout)
		took := time.Since(s.probeStarted)
		if found || err != nil || took >= timeout {
			t.Fatalf("got conflict=%v, %v after %v; want a node's answer within %v", found, err, took, timeout)
		}
		times = append(times, took)
	}

	slices.Sort(times)
	median := times[rounds/2] // one stall of this process would spoil the mean
	t.Logf("answers after %v in the median, %v at worst", median, times[rounds-1])
}

// TestDevices checks which interface an address is placed on, and the error if none fits.
func TestDevices(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	lan := bridge(t, "10.9.0.1/24")
	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "v0"}, PeerName: "v1"}
	if err := netlink.LinkAdd(veth); err != nil {
		t.Fatal(err)
	}
	if err := netlink.LinkSetUp(veth); err != nil {
		t.Fatal(err)
	}

	_, dst, _ := net.ParseCIDR("10.8.0.0/24")
	if err := netlink.RouteAdd(&netlink.Route{LinkIndex: veth.Index, Dst: dst, Scope: netlink.SCOPE_LINK}); err != nil {
		t.Fatal(err)
	}
	if err := netlink.RouteAdd(&netlink.Route{LinkIndex: lan.Attrs().Index, Gw: net.IPv4(10, 9, 0, 254)}); err != nil {
		t.Fatal(err)
	}

	// Another volume's address on a carrier does not indicate where its neighbors are.
	carrier, file, err := openCarrier()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	if err := (&kernel{}).add(carrier, netip.MustParsePrefix("10.7.0.101/32"), time.Minute); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		device, prefix, want string
		member               bool
	}{
		{"", "10.9.0.100/24", "br0", true},
		{"br0", "10.9.0.100/24", "br0", true},
		{"v1", "10.9.0.100/24", "v1", false},
		{"", "10.8.0.100/24", "v0", true}, // by the route
		{"v0", "10.8.0.100/24", "v0", true},
		{"", "10.7.0.100/24", "", false}, // the default route does not count
		{"eth7", "10.9.0.100/24", "", false},
		{"", "fd00:9::64/64", "", false},
	} {
		d, err := locate(c.device, netip.MustParsePrefix(c.prefix))
		if c.want != "" {
			if err != nil || d.name != c.want || d.reachesNetwork != c.member {
				t.Errorf("%s on %q: got %+v, %v; want %s with member=%v", c.prefix, c.device, d, err, c.want, c.member)
			}
			continue
		}

		var deviceErr *DeviceError
		if !errors.As(err, &deviceErr) || !strings.Contains(err.Error(), "br0 (10.9.0.1/24") ||
			!strings.Contains(err.Error(), "v1 (no address)") {
			t.Errorf("%s on %q: got %+v, %v; want a DeviceError that lists br0 and v1", c.prefix, c.device, d, err)
		}
	}

	// The floating address itself does not make its device a member of the network.
	alone := netip.MustParsePrefix("10.6.0.100/24")
	if err := (&kernel{}).add(device{index: veth.Index, name: "v0"}, alone, time.Minute); err != nil {
		t.Fatal(err)
	}
	if d, err := locate("v0", alone); err != nil || d.reachesNetwork {
		t.Errorf("with only the floating address: got %+v, %v; want member=false", d, err)
	}
}

// locate finds the interface of an address as a manager does.
func locate(name string, prefix netip.Prefix) (device, error) {
	host := NewHost(platform.OS, slog.New(slog.DiscardHandler))
	defer host.Close()
	return (&Manager{cfg: Config{Device: name, Prefix: prefix}, host: host}).facingDevice()
}
