//go:build integration

package address

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
)

// otherMachine is a network namespace beside the test's own.
type otherMachine struct {
	thread int
	work   chan func()
}

func newOtherMachine(t *testing.T) *otherMachine {
	m := &otherMachine{work: make(chan func())}
	t.Cleanup(func() { close(m.work) })
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		for f := range m.work {
			f()
		}
	}()

	var err error
	m.do(func() {
		m.thread = unix.Gettid()
		err = unix.Unshare(unix.CLONE_NEWNET)
	})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// do calls f on the machine.
func (m *otherMachine) do(f func()) {
	done := make(chan struct{})
	m.work <- func() {
		defer close(done)
		f()
	}
	<-done
}

func shell(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Errorf("%s: %v\n%s", script, err, out)
	}
}

// attach connects a machine to a bridge, and gives it a gateway and addresses.
func (m *otherMachine) attach(t *testing.T, bridge, port, gateway string, prefixes ...string) {
	shell(t, fmt.Sprintf("ip link add %s master %s up type veth peer eth0 netns %d", port, bridge, m.thread))
	m.do(func() {
		for _, prefix := range prefixes {
			shell(t, "ip address add "+prefix+" dev eth0")
		}
		shell(t, "ip link set lo up; ip link set eth0 up; ip route add default via "+gateway)
	})
}

// sourceSeen connects from an address of the machine, and returns the source that the listener
// sees.
func (m *otherMachine) sourceSeen(t *testing.T, from string, listener net.Listener) string {
	t.Helper()
	return m.connect(t, &net.TCPAddr{IP: net.ParseIP(from)}, listener).IP.String()
}

// connect is like sourceSeen, but with ports.
func (m *otherMachine) connect(t *testing.T, from *net.TCPAddr, listener net.Listener) *net.TCPAddr {
	t.Helper()
	var conn net.Conn
	var err error
	m.do(func() {
		dialer := net.Dialer{LocalAddr: from, Timeout: time.Minute}
		conn, err = dialer.Dial("tcp", listener.Addr().String())
	})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	accepted, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	return accepted.RemoteAddr().(*net.TCPAddr)
}

func listenAt(t *testing.T, addr string) net.Listener {
	listener, err := (&net.ListenConfig{Control: ReuseAddr}).Listen(context.Background(), "tcp", addr)
	if err != nil {
		t.Error(err)
		return nil
	}
	t.Cleanup(func() { listener.Close() })
	return listener
}

func newKernelManager(t *testing.T, prefix string) (*Host, *Manager) {
	host := NewHost(platform.OS, slog.Default())
	t.Cleanup(func() { host.Close() })
	manager, err := New(Config{Host: host, Prefix: netip.MustParsePrefix(prefix), MayHold: func() bool { return true }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { manager.Close() })
	return host, manager
}

// TestGuests checks that the guests of a host have the same address wherever the volume is, and
// that none gains the host's address that would not have it otherwise.
func TestGuests(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	const hostAddr, volume = "10.9.0.1", "10.9.0.100"
	const known, fresh, routed, barred = "192.168.122.9", "192.168.122.10", "192.168.122.200", "192.168.122.66"
	const firewall = `nft -f - <<-EOF
		flush ruleset
		table ip site {
			chain out {
				type nat hook postrouting priority srcnat
				ip saddr ` + fresh + ` oif br0 meta l4proto tcp masquerade to :1024-65535
				ip saddr 192.168.122.0/25 oif br0 masquerade
			}
			chain through { type filter hook forward priority filter; ip saddr ` + barred + ` drop; }
		}
	EOF`
	bridge(t, hostAddr+"/24")
	shell(t, `ip link add virbr0 up type bridge; ip address add 192.168.122.1/24 dev virbr0
		echo 1 >/proc/sys/net/ipv4/ip_forward`)
	shell(t, firewall)

	guest, peer := newOtherMachine(t), newOtherMachine(t)
	guest.attach(t, "virbr0", "vnet0", "192.168.122.1", known+"/24", fresh+"/24", routed+"/24", barred+"/24")
	peer.attach(t, "br0", "uplink", hostAddr, "10.9.0.2/24", volume+"/24")
	var elsewhere net.Listener
	peer.do(func() { elsewhere = listenAt(t, volume+":2049") })

	host, manager := newKernelManager(t, volume+"/24")
	ruleset := func() string {
		out, _ := exec.Command("nft", "list", "table", "ip", "holdfast_10_9_0_100").Output() // it may not exist
		return string(out)
	}
	eventually(t, "the host has learned the guest's source", func() bool {
		return guest.sourceSeen(t, known, elsewhere) == hostAddr && strings.Contains(ruleset(), known)
	})

	peer.do(func() { shell(t, "ip address del "+volume+"/24 dev eth0") })
	here := listenAt(t, volume+":2049")
	if err := manager.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}
	for from, want := range map[string]string{known: hostAddr, fresh: hostAddr, routed: routed, barred: barred} {
		if got := guest.sourceSeen(t, from, here); got != want {
			t.Errorf("the guest %s connects as %s, want %s", from, got, want)
		}
	}
	for from, staysPrivileged := range map[string]bool{known: true, fresh: false} {
		got := guest.connect(t, &net.TCPAddr{IP: net.ParseIP(from), Port: 700}, here)
		if got.IP.String() != hostAddr || (got.Port < 1024) != staysPrivileged {
			t.Errorf("the guest %s connects from port 700 as %v, want a privileged port of the host: %t",
				from, got, staysPrivileged)
		}
	}
	if got := peer.sourceSeen(t, "10.9.0.2", here); got != "10.9.0.2" {
		t.Errorf("another machine connects as %s, want its own address", got)
	}
	isGuest := host.Guests("br0")
	if !isGuest(netip.MustParseAddr(routed)) || isGuest(netip.MustParseAddr("10.9.0.3")) {
		t.Errorf("want %s to count as a guest, and an unknown neighbor not to", routed)
	}

	shell(t, firewall)
	eventually(t, "the rules are back after a reload of the firewall", func() bool { return ruleset() != "" })
	if got := guest.sourceSeen(t, known, here); got != hostAddr {
		t.Errorf("after a reload, the guest connects as %s, want %s", got, hostAddr)
	}

	manager.Close()
	eventually(t, "the rules are gone with the address", func() bool { return ruleset() == "" })
}

// TestBridgedGuests tells a guest on the machine's own bridge from a machine beyond the uplink.
func TestBridgedGuests(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	bridge(t, "10.9.0.1/24")
	guest, node := newOtherMachine(t), newOtherMachine(t)
	guest.attach(t, "br0", "vnet0", "10.9.0.1", "10.9.0.9/24")
	node.attach(t, "br0", "uplink", "10.9.0.1", "10.9.0.2/24")
	listener := listenAt(t, "10.9.0.1:2049")
	guest.sourceSeen(t, "10.9.0.9", listener)
	node.sourceSeen(t, "10.9.0.2", listener)

	host, _ := newKernelManager(t, "10.9.0.100/24")
	node.do(func() {
		if link, err := net.InterfaceByName("eth0"); err == nil {
			host.nodeMACs.learn(macAddr(link.HardwareAddr))
		}
	})
	isGuest := host.Guests("br0")
	if !isGuest(netip.MustParseAddr("10.9.0.9")) || isGuest(netip.MustParseAddr("10.9.0.2")) {
		t.Error("want only the machine behind vnet0 to count as a guest")
	}
}

// TestARPIgnoreChanges sets and clears arp_ignore while the address is held.
func TestARPIgnoreChanges(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	bridge(t, "10.9.0.1/24")
	client := newOtherMachine(t)
	client.attach(t, "br0", "uplink", "10.9.0.1", "10.9.0.2/24")
	listener := listenAt(t, "10.9.0.100:2049")
	_, manager := newKernelManager(t, "10.9.0.100/24")
	if err := manager.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}

	for _, value := range []string{"1", "0"} {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/all/arp_ignore", []byte(value), 0); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the holder has noticed arp_ignore="+value, func() bool {
			return manager.hold.lastPlacement().kernelSilent == (value == "1")
		})
		client.do(func() { shell(t, "ip neighbor flush all") })
		client.sourceSeen(t, "10.9.0.2", listener)
	}
}

// TestNewConnsAreReset closes connections after their address has gone, as the kernel does for a
// killed process. Only the client that will be tickled must hear nothing.
func TestNewConnsAreReset(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	bridge(t, "10.9.0.1/24")
	client := newOtherMachine(t)
	client.attach(t, "br0", "uplink", "10.9.0.1", "10.9.0.2/24")
	listener := listenAt(t, "10.9.0.100:2049")
	ProtectNewConns(listener)
	_, manager := newKernelManager(t, "10.9.0.100/24")
	if err := manager.Acquire(t.Context()); err != nil {
		t.Fatal(err)
	}

	request := func() net.Conn {
		var conn net.Conn
		var err error
		client.do(func() { conn, err = net.Dial("tcp", listener.Addr().String()) })
		if err == nil {
			_, err = conn.Write([]byte("request"))
		}
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	recorded := request()
	accepted, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	ExpectTickle(accepted)
	unaccepted := request()

	manager.Close()
	accepted.Close()
	listener.Close()

	_ = unaccepted.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := unaccepted.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("the new connection ended with %v, want a reset", err)
	}
	_ = recorded.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
	if _, err := recorded.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the recorded connection ended with %v, want silence", err)
	}
}
