//go:build integration

package address

import (
	"bufio"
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
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/test/tier"
)

// The tests below use real interfaces, in network namespaces that disappear with their processes.
// Each test re-executes itself in its own namespace. Each holder of the address is also a separate
// process, so that it can be killed.
const (
	insideVar  = "HOLDFAST_TEST_INSIDE"  // set in the process that runs a test inside its namespace
	holderVar  = "HOLDFAST_TEST_HOLDER"  // set in a holder: the address
	ownVar     = "HOLDFAST_TEST_OWN"     // the holder's own address; the next one if empty
	peersVar   = "HOLDFAST_TEST_PEERS"   // comma-separated result of Config.Peers; a lone comma is an empty list
	deviceVar  = "HOLDFAST_TEST_DEVICE"  // Config.Device; selected by network if empty, eth0 if unset
	waitVar    = "HOLDFAST_TEST_WAIT"    // how long to wait for probe replies; probeWait if empty
	expiresVar = "HOLDFAST_TEST_EXPIRES" // if set, the lifetime is holderLifetime instead of an hour

	holderLifetime = 2 * time.Second
	holderPort     = 2049
)

func TestMain(m *testing.M) {
	if prefix := os.Getenv(holderVar); prefix != "" {
		fmt.Fprintln(os.Stderr, holderMain(netip.MustParsePrefix(prefix)))
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// holderMain adds its own address to eth0 once a line on standard input signals that eth0 exists.
// After the next line, it takes the floating address and holds it until the process is killed.
func holderMain(prefix netip.Prefix) error {
	in := bufio.NewReader(os.Stdin)
	if _, err := in.ReadString('\n'); err != nil { // eth0 exists
		return err
	}

	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}

	// Without duplicate address detection, the device's own addresses are usable immediately.
	for _, which := range []string{"eth0", "default"} { // also for an interface that replaces eth0
		err := os.WriteFile("/proc/sys/net/ipv6/conf/"+which+"/accept_dad", []byte("0"), 0o644)
		if err != nil && tier.IPv6 {
			return err
		}
	}
	if err := netlink.LinkSetUp(link); err != nil {
		return err
	}

	own := netip.PrefixFrom(prefix.Addr().Next(), prefix.Bits())
	if text := os.Getenv(ownVar); text != "" {
		own = netip.MustParsePrefix(text)
	}
	if err := (&kernel{}).add(device{index: link.Attrs().Index, name: "eth0"}, own, time.Hour); err != nil {
		return err
	}

	manager, err := New(holderConfig(prefix))
	if err != nil {
		return err
	}
	if text := os.Getenv(waitVar); text != "" {
		if manager.probeWait, err = time.ParseDuration(text); err != nil {
			return err
		}
	}

	lc := net.ListenConfig{Control: ReuseAddr}
	listener, err := lc.Listen(context.Background(), "tcp", netip.AddrPortFrom(prefix.Addr(), holderPort).String())
	if err != nil {
		return err
	}
	go greetClients(listener)

	if err := manager.Release(); err != nil {
		return err
	}
	fmt.Println("ready")
	if _, err := in.ReadString('\n'); err != nil {
		return err
	}

	start := time.Now()
	if err := manager.Acquire(context.Background()); err != nil {
		fmt.Println("refused", err)
	} else {
		fmt.Println("held", time.Since(start))
	}

	_, _ = in.ReadString('\n') // blocks until the test ends
	return errors.New("standard input ended")
}

// holderConfig returns the configuration that a holder's environment asks for.
func holderConfig(prefix netip.Prefix) Config {
	cfg := Config{
		Host:     NewHost(platform.OS, slog.Default()),
		Prefix:   prefix,
		Device:   "eth0",
		Lifetime: time.Hour,
		MayHold:  func() bool { return true },
	}
	if os.Getenv(expiresVar) != "" {
		cfg.Lifetime = holderLifetime
	}
	if name, set := os.LookupEnv(deviceVar); set {
		cfg.Device = name
	}

	if text := os.Getenv(peersVar); text != "" {
		peers := []netip.Addr{}
		for peer := range strings.SplitSeq(text, ",") {
			if peer != "" {
				peers = append(peers, netip.MustParseAddr(peer))
			}
		}
		cfg.Peers = func() []netip.Addr { return peers }
	}
	return cfg
}

// greetClients answers each connection with one byte and keeps it open until the process exits.
// Connections have the same linger setting as in package rpc.
func greetClients(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close() // also keeps the garbage collector from closing it

		_ = conn.(*net.TCPConn).SetLinger(0)
		_, _ = conn.Write([]byte("x"))
	}
}

// inNamespace returns true in a process that has its own network namespace. In the process started
// by go test, it runs the test in such a child process and returns false. Two children run at a
// time, since they spend most of their time waiting.
func inNamespace(t *testing.T) bool {
	if os.Getenv(insideVar) != "" {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			t.Fatal(err)
		}
		if err := netlink.LinkSetUp(lo); err != nil {
			t.Fatal(err)
		}
		return true
	}

	if os.Geteuid() != 0 {
		t.Fatal("this test creates network namespaces; run it as root")
	}
	t.Parallel()

	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), insideVar+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	t.Logf("inside the namespace:\n%s", out)
	if err != nil {
		t.Error(err)
	}
	return false
}

// holder is a process that holds an address on its eth0.
type holder struct {
	cmd *exec.Cmd
	out *bufio.Reader
	in  interface{ Write([]byte) (int, error) }
}

// startHolder starts a holder in its own namespace and connects it. The other end of its eth0 is in
// this namespace and is named "peer".
func startHolder(t *testing.T, prefix string) *holder { return startHolderAs(t, "peer", prefix) }

// startHolderAs is like startHolder, with a name for this end of the link and additional
// environment variables.
func startHolderAs(t *testing.T, name, prefix string, env ...string) *holder {
	t.Helper()
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), holderVar+"="+prefix)
	cmd.Env = append(cmd.Env, env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}

	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	node := &holder{cmd: cmd, out: bufio.NewReader(out), in: in}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})

	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: name}, PeerName: "eth0"}
	if err := netlink.LinkAdd(veth); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = netlink.LinkDel(veth) })
	for name, setUp := range map[string]func(netlink.Link) error{
		name:   netlink.LinkSetUp,
		"eth0": func(l netlink.Link) error { return netlink.LinkSetNsPid(l, cmd.Process.Pid) },
	} {
		l, err := netlink.LinkByName(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := setUp(l); err != nil {
			t.Fatal(err)
		}
	}

	line := node.say(t, "eth0")
	if line != "ready" {
		t.Fatalf(`the holder said %q, want "ready"`, line)
	}
	return node
}

// acquire tells the holder to take the address, waits until it has done so, and returns the elapsed
// time.
func (h *holder) acquire(t *testing.T) string {
	t.Helper()
	line := h.say(t, "go")
	took, ok := strings.CutPrefix(line, "held ")
	if !ok {
		t.Fatalf(`the holder said %q, want "held" and a duration`, line)
	}
	return took
}

// say tells the holder to continue and returns its reply.
func (h *holder) say(t *testing.T, word string) string {
	t.Helper()
	if _, err := h.in.Write([]byte(word + "\n")); err != nil {
		t.Fatal(err)
	}
	line, err := h.out.ReadString('\n')
	if err != nil {
		t.Fatalf("the holder said %q, %v", line, err)
	}
	return strings.TrimSpace(line)
}

// TestAddressVanishes checks that the kernel drops a holder's address after the holder is killed or
// stopped. A killed holder has a long lifetime, so its address must disappear with its device.
func TestAddressVanishes(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, prefix := range tier.Families("10.9.0.100/24", "fd00:9::64/64") {
		for sig, expires := range map[os.Signal]string{syscall.SIGKILL: "", syscall.SIGSTOP: "1"} {
			t.Run(fmt.Sprint(prefix, " ", sig), func(t *testing.T) {
				addressVanishes(t, netip.MustParsePrefix(prefix), sig, expiresVar+"="+expires)
			})
		}
	}
}

func addressVanishes(t *testing.T, prefix netip.Prefix, sig os.Signal, env string) {
	node := startHolderAs(t, "peer", prefix.String(), env)

	// The open file keeps the namespace alive after the holder has exited.
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", node.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	inside, err := netlink.NewHandleAt(netns.NsHandle(ns.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		t.Fatal(err)
	}
	defer inside.Close()

	present := func() bool {
		addrs, err := inside.AddrList(nil, netlink.FAMILY_ALL)
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range addrs {
			if ip, ok := netip.AddrFromSlice(a.IP); ok && ip.Unmap() == prefix.Addr() {
				return true
			}
		}
		return false
	}

	node.acquire(t)
	if sig == syscall.SIGSTOP {
		time.Sleep(holderLifetime + holderLifetime/2) // only a renewal keeps the address
	}
	eventually(t, "the address is present", present)

	node.signal(t, sig)
	eventually(t, "the address is gone", func() bool { return !present() })
}

// signal sends a signal to the holder, and waits until it has exited or stopped if it is to.
func (h *holder) signal(t *testing.T, sig os.Signal) {
	t.Helper()
	if err := h.cmd.Process.Signal(sig); err != nil {
		t.Fatal(err)
	}

	switch sig {
	case syscall.SIGKILL:
		_ = h.cmd.Wait() // reports the signal
	case syscall.SIGSTOP:
		if _, err := syscall.Wait4(h.cmd.Process.Pid, nil, syscall.WUNTRACED, nil); err != nil {
			t.Fatal(err)
		}
	}
}

func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out after a minute of waiting until %s", what)
		}
	}
}

// connectionsIn lists the TCP connections in a network namespace that use one of our ports, in the
// format of proc_pid_net(5).
func connectionsIn(t *testing.T, ns *os.File) (conns []string) {
	t.Helper()
	var table []byte
	read := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		if err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET); err != nil {
			read <- err
			return
		}

		var errs []error
		for _, name := range tier.Families("tcp", "tcp6") {
			text, err := os.ReadFile("/proc/thread-self/net/" + name)
			table = append(table, text...)
			errs = append(errs, err)
		}
		read <- errors.Join(errs...)
	}()
	if err := <-read; err != nil {
		t.Fatal(err)
	}

	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); len(f) > 3 && strings.HasSuffix(f[1], fmt.Sprintf(":%04X", holderPort)) {
			conns = append(conns, strings.TrimSpace(line))
		}
	}
	return conns
}

// TestKillIsSilent checks that clients of a killed process see neither a close nor a refusal, and
// that the kernel keeps no state for their connections. If the address came back, a leftover socket
// would answer the tickle meant for a client that reuses its port, and the client would not notice
// that its connection to the interim node is gone.
func TestKillIsSilent(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, network := range networks {
		t.Run(network.moves, func(t *testing.T) {
			killIsSilent(t, netip.MustParsePrefix(network.moves), netip.MustParsePrefix(network.client))
		})
	}
}

func killIsSilent(t *testing.T, prefix, own netip.Prefix) {
	node := startHolder(t, prefix.String())
	namespace, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", node.cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	defer namespace.Close() // keeps the namespace alive, just as a machine outlives the process

	peer, err := netlink.LinkByName("peer")
	if err != nil {
		t.Fatal(err)
	}
	if err := (&kernel{}).add(device{index: peer.Attrs().Index, name: "peer"}, own, time.Hour); err != nil {
		t.Fatal(err)
	}
	node.acquire(t)

	server := netip.AddrPortFrom(prefix.Addr(), holderPort).String()
	var clients []net.Conn
	for range 20 {
		c, err := net.DialTimeout("tcp", server, time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		_ = c.SetReadDeadline(time.Now().Add(time.Minute))
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		clients = append(clients, c)
	}

	if err := node.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = node.cmd.Wait() // reports the signal

	for i, c := range clients {
		// An expired deadline hides pending data, so each connection gets its own deadline.
		_ = c.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("client %d: got %v, want a timeout", i, err)
		}
	}
	if left := connectionsIn(t, namespace); len(left) > 0 {
		t.Errorf("%d connections outlive the process, such as %s", len(left), left[0])
	}

	c, err := net.DialTimeout("tcp", server, 300*time.Millisecond)
	if err == nil {
		c.Close()
	}
	var netErr net.Error
	if !errors.As(err, &netErr) || !netErr.Timeout() {
		t.Errorf("a new connection: got %v, want a timeout", err)
	}
}

// TestAnnounceUpdatesNeighbor checks that a neighbor with a stale cache entry learns the address's
// new location.
func TestAnnounceUpdatesNeighbor(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, network := range networks {
		t.Run(network.moves, func(t *testing.T) {
			announceUpdates(t, netip.MustParsePrefix(network.moves), netip.MustParsePrefix(network.client))
		})
	}
}

func announceUpdates(t *testing.T, prefix, own netip.Prefix) {
	node := startHolder(t, prefix.String())
	peer, err := netlink.LinkByName("peer")
	if err != nil {
		t.Fatal(err)
	}
	dev := device{index: peer.Attrs().Index, name: "peer"}
	if err := (&kernel{}).add(dev, own, time.Hour); err != nil {
		t.Fatal(err)
	}

	old := net.HardwareAddr{2, 0, 0, 0, 0, 99}
	family := netlink.FAMILY_V4
	if prefix.Addr().Is6() {
		family = netlink.FAMILY_V6
	}
	err = netlink.NeighSet(&netlink.Neigh{
		LinkIndex: dev.index, Family: family, State: netlink.NUD_STALE, IP: prefix.Addr().AsSlice(), HardwareAddr: old,
	})
	if err != nil {
		t.Fatal(err)
	}

	known := func() net.HardwareAddr {
		neighs, err := netlink.NeighList(dev.index, family)
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range neighs {
			if ip, ok := netip.AddrFromSlice(n.IP); ok && ip.Unmap() == prefix.Addr() {
				return n.HardwareAddr
			}
		}
		return nil
	}
	if mac := known(); mac.String() != old.String() {
		t.Fatalf("before the announcement, the neighbor entry is %v, want %v", mac, old)
	}

	node.acquire(t)
	held := time.Now()
	for known().String() == old.String() {
		if time.Since(held) > time.Minute {
			t.Fatalf("the neighbor entry is still %v, want the holder's MAC address", old)
		}
		time.Sleep(time.Millisecond)
	}
	t.Logf("learned %v within %v", known(), time.Since(held).Round(time.Millisecond))
}

// TestTickleResets checks that a tickle immediately resets a client whose server has silently
// dropped the connection.
func TestTickleResets(t *testing.T) {
	if !inNamespace(t) {
		return
	}

	for _, addr := range tier.Families("127.0.0.1:0", "[::1]:0") {
		t.Run(addr, func(t *testing.T) { tickleResets(t, addr) })
	}
}

func tickleResets(t *testing.T, addr string) {
	lc := net.ListenConfig{Control: ReuseAddr}
	listener, err := lc.Listen(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()

	// A keepalive would cause a reset too.
	client, err := (&net.Dialer{KeepAlive: -1}).Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}

	other, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	kept, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	forget(t, server.(*net.TCPConn))

	clients := []netip.AddrPort{
		netip.MustParseAddrPort(client.LocalAddr().String()),
		netip.MustParseAddrPort(other.LocalAddr().String()),
	}
	reset := make(chan error, 1)
	go func() {
		_, err := client.Read(make([]byte, 1))
		reset <- err
	}()

	start := time.Now()
	if err := Tickle(netip.MustParseAddrPort(listener.Addr().String()), clients); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-reset:
		if !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the client got %v, want ECONNRESET", err)
		}
		t.Logf("reset after %v", time.Since(start).Round(10*time.Microsecond))
	case <-time.After(time.Minute):
		t.Fatal("the client was not reset")
	}

	// A live connection is unaffected.
	if _, err := other.Write([]byte("x")); err != nil {
		t.Error(err)
	}
	if _, err := kept.Read(make([]byte, 1)); err != nil {
		t.Errorf("a connection that is there was hurt by a tickle: %v", err)
	}
}

// forget closes a connection without notifying its peer, as a machine crash does.
func forget(t *testing.T, conn *net.TCPConn) {
	t.Helper()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	controlErr := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_REPAIR, 1)
	})
	if err := errors.Join(err, controlErr); err != nil {
		t.Fatalf("no TCP_REPAIR here: %v", err)
	}
	if err := conn.Close(); err != nil {
		t.Fatal(err)
	}
}
