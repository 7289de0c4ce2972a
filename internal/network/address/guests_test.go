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
	"holdfast/test/tier"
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
	conn, accepted := m.open(t, from, listener)
	defer conn.Close()
	defer accepted.Close()
	return accepted.RemoteAddr().(*net.TCPAddr)
}

// open connects from an address of the machine, and returns both ends.
func (m *otherMachine) open(t *testing.T, from *net.TCPAddr, listener net.Listener) (conn, accepted net.Conn) {
	t.Helper()
	var err error
	m.do(func() {
		dialer := net.Dialer{LocalAddr: from, Timeout: time.Minute}
		conn, err = dialer.Dial("tcp", listener.Addr().String())
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	accepted, err = listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { accepted.Close() })
	return conn, accepted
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

// guestPlan has the addresses of a host with guests, in one family.
type guestPlan struct {
	family, bits, forwarding, table string

	host, peer, volume string
	// The host masquerades the guests in natted, which are all but routed.
	gateway, natted, known, fresh, routed, barred string
}

var guestPlans = tier.Families(
	guestPlan{
		family: "ip", bits: "/24", forwarding: "ipv4/ip_forward", table: "holdfast_10_9_0_100",
		host: "10.9.0.1", peer: "10.9.0.2", volume: "10.9.0.100",
		gateway: "192.168.122.1", natted: "192.168.122.0/25",
		known: "192.168.122.9", fresh: "192.168.122.10", routed: "192.168.122.200", barred: "192.168.122.66",
	},
	guestPlan{
		family: "ip6", bits: "/64", forwarding: "ipv6/conf/all/forwarding", table: "holdfast_fd00_9__100",
		host: "fd00:9::1", peer: "fd00:9::2", volume: "fd00:9::100",
		gateway: "fd00:122::1", natted: "fd00:122::/120",
		known: "fd00:122::9", fresh: "fd00:122::10", routed: "fd00:122::200", barred: "fd00:122::66",
	},
)

// guestSite is a host with guests, and a peer that has the volume's address at first.
type guestSite struct {
	guestPlan
	t                         *testing.T
	guestMachine, peerMachine *otherMachine
	node                      *Host
	manager                   *Manager
}

// forGuestSites runs a test for each family, in a namespace of its own.
func forGuestSites(t *testing.T, test func(t *testing.T, site *guestSite)) {
	t.Parallel()
	for _, plan := range guestPlans {
		t.Run(plan.family, func(t *testing.T) {
			if inNamespace(t) {
				test(t, newGuestSite(t, plan))
			}
		})
	}
}

// newGuestSite returns once the host has seen a connection of the known guest.
func newGuestSite(t *testing.T, plan guestPlan) *guestSite {
	s := &guestSite{guestPlan: plan, t: t, guestMachine: newOtherMachine(t), peerMachine: newOtherMachine(t)}
	if s.family == "ip6" {
		// Duplicate address detection would keep the addresses unusable for a while.
		noDetection := func() { shell(t, "echo 0 >/proc/sys/net/ipv6/conf/default/accept_dad") }
		noDetection()
		s.guestMachine.do(noDetection)
		s.peerMachine.do(noDetection)
	}

	bridge(t, s.host+s.bits)
	shell(t, "ip link add virbr0 up type bridge; ip address add "+s.gateway+s.bits+" dev virbr0")
	shell(t, "echo 1 >/proc/sys/net/"+s.forwarding)
	s.loadFirewall()
	s.guestMachine.attach(t, "virbr0", "vnet0", s.gateway,
		s.known+s.bits, s.fresh+s.bits, s.routed+s.bits, s.barred+s.bits)
	s.peerMachine.attach(t, "br0", "uplink", s.host, s.peer+s.bits, s.volume+s.bits)

	var elsewhere net.Listener
	s.peerMachine.do(func() { elsewhere = listenAt(t, net.JoinHostPort(s.volume, "2049")) })
	s.node, s.manager = newKernelManager(t, s.volume+s.bits)
	eventually(t, "the host has learned the guest's source", func() bool {
		return s.guestMachine.sourceSeen(t, s.known, elsewhere) == s.host && strings.Contains(s.ruleset(), s.known)
	})
	return s
}

// loadFirewall replaces all rules with the host's own.
func (s *guestSite) loadFirewall() {
	shell(s.t, fmt.Sprintf(`nft -f - <<-EOF
		flush ruleset
		table %[1]s site {
			chain out {
				type nat hook postrouting priority srcnat
				%[1]s saddr %[2]s oif br0 meta l4proto tcp masquerade to :1024-65535
				%[1]s saddr %[3]s oif br0 masquerade
			}
			chain through {
				type filter hook forward priority filter
				%[1]s saddr %[4]s %[1]s daddr %[5]s drop
			}
		}
	EOF`, s.family, s.fresh, s.natted, s.barred, s.volume))
}

// ruleset lists the node's table.
func (s *guestSite) ruleset() string {
	out, _ := exec.Command("nft", "list", "table", s.family, s.table).Output() // it may not exist
	return string(out)
}

// takeOver moves the volume's address to the host.
func (s *guestSite) takeOver() net.Listener {
	s.peerMachine.do(func() { shell(s.t, "ip address del "+s.volume+s.bits+" dev eth0") })
	here := listenAt(s.t, net.JoinHostPort(s.volume, "2049"))
	if err := s.manager.Acquire(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	return here
}

// TestGuests checks that the guests of a host have the same address wherever the volume is, and
// that none gains the host's address that would not have it otherwise.
func TestGuests(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		guest := s.guestMachine
		here := s.takeOver()
		sources := map[string]string{s.known: s.host, s.fresh: s.host, s.routed: s.routed, s.barred: s.barred}
		for from, want := range sources {
			if got := guest.sourceSeen(t, from, here); got != want {
				t.Errorf("the guest %s connects as %s, want %s", from, got, want)
			}
		}
		for from, staysPrivileged := range map[string]bool{s.known: true, s.fresh: false} {
			got := guest.connect(t, &net.TCPAddr{IP: net.ParseIP(from), Port: 700}, here)
			if got.IP.String() != s.host || (got.Port < 1024) != staysPrivileged {
				t.Errorf("the guest %s connects from port 700 as %v, want a privileged port of the host: %t",
					from, got, staysPrivileged)
			}
		}
		if got := s.peerMachine.sourceSeen(t, s.peer, here); got != s.peer {
			t.Errorf("another machine connects as %s, want its own address", got)
		}
		isGuest := s.node.Guests("br0")
		if !isGuest(netip.MustParseAddr(s.routed)) || isGuest(netip.MustParseAddr(s.peer).Next()) {
			t.Errorf("want %s to count as a guest, and an unknown neighbor not to", s.routed)
		}

		s.loadFirewall()
		eventually(t, "the rules are back after a reload of the firewall", func() bool { return s.ruleset() != "" })
		if got := guest.sourceSeen(t, s.known, here); got != s.host {
			t.Errorf("after a reload, the guest connects as %s, want %s", got, s.host)
		}

		s.manager.Close()
		eventually(t, "the rules are gone with the address", func() bool { return s.ruleset() == "" })
	})
}

// TestBlockedGuestCannotConnect blocks a guest with a rule that spares its existing connection,
// which it keeps busy.
func TestBlockedGuestCannotConnect(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		here := s.takeOver()
		existing, _ := s.guestMachine.open(t, &net.TCPAddr{IP: net.ParseIP(s.known)}, here)

		shell(t, fmt.Sprintf("nft add rule %[1]s site through ct state new %[1]s saddr %[2]s drop", s.family, s.known))
		eventually(t, "the guest has lost the host's address", func() bool {
			if _, err := existing.Write([]byte("request")); err != nil {
				t.Fatal(err)
			}
			time.Sleep(100 * time.Millisecond) // to spare the ports
			return s.guestMachine.sourceSeen(t, s.known, here) == s.known
		})
	})
}

// TestBlockedGuestLosesConnection blocks all packets of one of two guests that are connected.
func TestBlockedGuestLosesConnection(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		here := s.takeOver()
		blocked, fromBlocked := s.guestMachine.open(t, &net.TCPAddr{IP: net.ParseIP(s.known)}, here)
		allowed, fromAllowed := s.guestMachine.open(t, &net.TCPAddr{IP: net.ParseIP(s.fresh)}, here)
		send := func(conn net.Conn) {
			if _, err := conn.Write([]byte{0}); err != nil {
				t.Fatal(err)
			}
		}
		arrives := func(conn net.Conn, timeout time.Duration) bool {
			_ = conn.SetReadDeadline(time.Now().Add(timeout))
			_, err := conn.Read(make([]byte, 1<<16))
			return err == nil
		}

		shell(t, fmt.Sprintf("nft add rule %[1]s site through %[1]s saddr %[2]s counter drop", s.family, s.known))
		eventually(t, "the firewall drops the guest's packets", func() bool {
			send(blocked)
			send(allowed)
			if !arrives(fromAllowed, time.Minute) {
				t.Fatal("the other guest has lost its connection")
			}
			time.Sleep(100 * time.Millisecond) // to start fewer programs
			rules, err := exec.Command("nft", "list", "chain", s.family, "site", "through").Output()
			return err == nil && !strings.Contains(string(rules), "counter packets 0 ")
		})

		for arrives(fromBlocked, 10*time.Millisecond) {
			// This was sent before the block took effect.
		}
		send(blocked)
		if arrives(fromBlocked, time.Second) {
			t.Error("the blocked guest's data has arrived, want silence")
		}
	})
}

// TestGuestFollowsNewSource changes the address that the host's rules give to a guest.
func TestGuestFollowsNewSource(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		// A second address shares the table.
		second := netip.MustParseAddr(s.volume).Next().String()
		prefix := netip.MustParsePrefix(second + s.bits)
		manager, err := New(Config{Host: s.node, Prefix: prefix, MayHold: func() bool { return true }})
		if err != nil {
			t.Fatal(err)
		}
		defer manager.Close()
		atSecond := listenAt(t, net.JoinHostPort(second, "2049"))
		if err := manager.Acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the table has the second address", func() bool { return strings.Contains(s.ruleset(), second) })
		atFirst, otherPort := s.takeOver(), listenAt(t, net.JoinHostPort(s.volume, "111"))
		s.guestMachine.sourceSeen(t, s.known, atFirst)

		source := netip.MustParseAddr(s.peer).Next().String()
		shell(t, "ip address add "+source+s.bits+" dev br0 preferred_lft 0")
		shell(t, fmt.Sprintf("nft insert rule %[1]s site out %[1]s daddr %s snat to %s", s.family, s.volume, source))
		if got := s.guestMachine.sourceSeen(t, s.known, otherPort); got != source {
			t.Errorf("the guest connects as %s, want %s", got, source)
		}
		if got := s.guestMachine.sourceSeen(t, s.known, atSecond); got != s.host {
			t.Errorf("the guest connects to the second address as %s, want %s", got, s.host)
		}
	})
}

// TestTrialLosesNoPacket uses UDP, which would not make up for a loss.
func TestTrialLosesNoPacket(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		s.takeOver()
		service := &net.UDPAddr{IP: net.ParseIP(s.volume), Port: 2049}
		server, err := net.ListenUDP("udp", service)
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		var client *net.UDPConn
		s.guestMachine.do(func() { client, err = net.DialUDP("udp", &net.UDPAddr{IP: net.ParseIP(s.known)}, service) })
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		_, _ = client.Write([]byte("lost")) // in the trial of a new connection
		_ = server.SetDeadline(time.Now().Add(time.Minute))
		_ = client.SetDeadline(time.Now().Add(time.Minute))
		for _, call := range []string{"opens the connection", "is tried", "is not tried"} {
			_, sendErr := client.Write([]byte(call))
			received := make([]byte, 100)
			n, from, err := server.ReadFromUDP(received)
			if sendErr != nil || err != nil || string(received[:n]) != call || from.IP.String() != s.host {
				t.Fatalf("got %q from %v, %v, %v, want %q from %s", received[:n], from, sendErr, err, call, s.host)
			}

			_, sendErr = server.WriteToUDP([]byte("reply"), from)
			if _, err := client.Read(received); sendErr != nil || err != nil {
				t.Fatalf("the datagram that %s: got %v, %v, want a reply", call, sendErr, err)
			}
		}
	})
}

func TestBrokenNftIsReported(t *testing.T) {
	forGuestSites(t, func(t *testing.T, s *guestSite) {
		if err := s.node.GuestProblem(); err != nil {
			t.Fatalf("with nft: got %v, want no problem", err)
		}

		dir := t.TempDir()
		shell(t, "ln -s /bin/false "+dir+"/nft")
		if err := os.Setenv("PATH", dir+":"+os.Getenv("PATH")); err != nil { // the process is this test's own
			t.Fatal(err)
		}
		shell(t, "/usr/sbin/nft flush ruleset")
		eventually(t, "the problem is reported", func() bool { return s.node.GuestProblem() != nil })
		shell(t, "rm "+dir+"/nft")
		eventually(t, "the problem is over", func() bool { return s.node.GuestProblem() == nil })
	})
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
