package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"holdfast/internal/base/platform"

	"golang.org/x/sys/unix"
	"holdfast/test/tier"
)

const (
	netnsDir    = "/run/netns"
	netnsPrefix = "hflab-" // followed by the harness's PID, a sequence number and the component's name
	hubAddr     = "10.94.0.254"
	bridge      = "br0"
	// peerBridge is the second network, which nodes with two networks use for peer traffic. Its
	// port names end in peerSuffix.
	peerBridge = "br1"
	peerSuffix = "-peer"
	peerNet    = "10.95.0."
)

// networks numbers the networks of this process.
var networks atomic.Int32

// Network is a bridge in a namespace, with links to nodes and guests. A second bridge connects
// nodes that have a private network.
type Network struct {
	spawn      *spawner
	prefix     string
	hub        string   // namespace of the bridge, the taps and the harness's sockets
	namespaces []string // all namespaces created, including the hub

	mu sync.Mutex
	// nodes and taps are the names of the bridge's ports that lead to namespaces and to guests.
	nodes, taps []string
}

func newNetwork(spawn *spawner) (*Network, error) {
	network := &Network{spawn: spawn, prefix: fmt.Sprintf("%s%d-%d-", netnsPrefix, os.Getpid(), networks.Add(1))}
	network.hub = network.prefix + "hub"
	if err := network.addNamespace(network.hub); err != nil {
		return nil, err
	}

	commands := []string{
		// Give the bridge a fixed MAC address. By default it takes the lowest port's address, which
		// changes when a port is cut. Guests would then send their messages for the harness to the
		// old address until their next ARP request.
		"link add " + bridge + " address 02:48:46:00:00:fe type bridge mcast_snooping 0",
		"addr add " + hubAddr + "/24 dev " + bridge,
		"link set " + bridge + " up",
		"link add " + peerBridge + " address 02:48:46:00:01:fe type bridge mcast_snooping 0",
		"link set " + peerBridge + " up",
		// Dropped traffic is redirected to a veth pair whose other end stays down; see DropFrom.
		"link add sink type veth peer name drain",
		"link set sink up",
	}
	for _, args := range commands {
		if err := ip(network.hub, strings.Fields(args)...); err != nil {
			return nil, errors.Join(err, network.close())
		}
	}
	return network, nil
}

func (n *Network) addNamespace(name string) error {
	if err := ip("", "netns", "add", name); err != nil {
		return err
	}
	n.namespaces = append(n.namespaces, name)
	return ip(name, "link", "set", "lo", "up")
}

// AddHubAddrs gives the hub more addresses, so that its programs can act as many machines.
func (n *Network) AddHubAddrs(addrs []netip.Addr) error {
	for _, addr := range addrs {
		if err := ip(n.hub, "addr", "add", addr.String()+"/24", "dev", bridge); err != nil {
			return err
		}
	}
	return nil
}

// addTap creates a tap device for a guest and attaches it to the bridge.
func (n *Network) addTap(name string) error {
	if err := ip(n.hub, "tuntap", "add", "dev", name, "mode", "tap"); err != nil {
		return err
	}
	if err := ip(n.hub, "link", "set", "dev", name, "master", bridge); err != nil {
		return err
	}

	n.mu.Lock()
	n.taps = append(n.taps, name)
	n.mu.Unlock()
	return ip(n.hub, "link", "set", "dev", name, "up")
}

// AddNode creates a namespace with one interface, eth0, which has addr and the matching IPv6
// address and is attached to the bridge as port NAME. It returns the name of the namespace.
func (n *Network) AddNode(name, addr string) (netns string, err error) {
	netns = n.prefix + name
	if err := n.addNamespace(netns); err != nil {
		return "", err
	}

	err = ip(n.hub, "link", "add", "name", name, "type", "veth", "peer", "name", "eth0", "netns", netns)
	if err != nil {
		return "", err
	}

	n.mu.Lock()
	n.nodes = append(n.nodes, name)
	n.mu.Unlock()

	commands := []inNetns{
		{n.hub, "link set dev " + name + " master " + bridge},
		{n.hub, "link set dev " + name + " up"},
		{netns, "addr add " + addr + "/24 dev eth0"},
		{netns, "link set eth0 up"},
	}
	if tier.IPv6 {
		commands = append(commands, inNetns{netns, "addr add " + addr6(addr) + "/64 dev eth0 nodad"})
	}
	return netns, ipAll(commands)
}

// addPeerLink gives a node a second interface, eth1, on the nodes' private network, and returns its
// address and bridge port.
func (n *Network) addPeerLink(name, netns, addr string) (peer, port string, err error) {
	peer = peerNet + addr[strings.LastIndexByte(addr, '.')+1:]
	port = name + peerSuffix
	return peer, port, ipAll([]inNetns{
		{n.hub, "link add name " + port + " type veth peer name eth1 netns " + netns},
		{n.hub, "link set dev " + port + " master " + peerBridge},
		{n.hub, "link set dev " + port + " up"},
		{netns, "addr add " + peer + "/24 dev eth1"},
		{netns, "link set eth1 up"},
	})
}

// addr6 returns the IPv6 address of a node or guest, which ends in the same number as its IPv4
// address.
func addr6(addr string) string { return "fd94::" + addr[strings.LastIndexByte(addr, '.')+1:] }

// LinkDown takes down a node's bridge port, so that the node loses carrier.
func (n *Network) LinkDown(port string) error { return ip(n.hub, "link", "set", "dev", port, "down") }

// LinkUp undoes LinkDown.
func (n *Network) LinkUp(port string) error { return ip(n.hub, "link", "set", "dev", port, "up") }

// Cut detaches a port from the bridge, causing a partition that is invisible on both sides'
// interfaces. Use it for guests too, because a tap may not recover after being down.
func (n *Network) Cut(port string) error { return ip(n.hub, "link", "set", "dev", port, "nomaster") }

// Reconnect undoes Cut.
func (n *Network) Reconnect(port string) error {
	to := bridge
	if strings.HasSuffix(port, peerSuffix) {
		to = peerBridge
	}
	return ip(n.hub, "link", "set", "dev", port, "master", to)
}

// Separate isolates the ports from each other while they still reach all other ports, or removes
// that isolation.
func (n *Network) Separate(apart bool, ports ...string) error {
	state := "off"
	if apart {
		state = "on"
	}

	var errs []error
	for _, port := range ports {
		errs = append(errs, ip(n.hub, "link", "set", "dev", port, "type", "bridge_slave", "isolated", state))
	}
	return errors.Join(errs...)
}

// DropFrom drops everything that a node or guest sends. Incoming traffic still arrives.
func (n *Network) DropFrom(port string) error { return n.drop(port, "ingress") }

// DropTo drops everything sent to a node or guest. Outgoing traffic still arrives.
func (n *Network) DropTo(port string) error { return n.drop(port, "egress") }

// drop discards the traffic from a port to the bridge (ingress) or from the bridge to the port
// (egress).
func (n *Network) drop(port, direction string) error {
	if err := run("tc", "-n", n.hub, "qdisc", "add", "dev", port, "clsact"); err != nil {
		return err
	}
	// The filter matches every packet, and sends it to an interface whose other end is down.
	return run("tc", "-n", n.hub, "filter", "add", "dev", port, direction, "protocol", "all", "u32",
		"match", "u32", "0", "0", "action", "mirred", "egress", "redirect", "dev", "sink")
}

// Pass undoes DropFrom and DropTo.
func (n *Network) Pass(port string) error {
	return run("tc", "-n", n.hub, "qdisc", "del", "dev", port, "clsact")
}

// Dial connects from the hub to a TCP port of a node or guest.
func (n *Network) Dial(ctx context.Context, addr string) (net.Conn, error) {
	return n.dial(ctx, &net.Dialer{}, addr)
}

// DialFromPort is like Dial with a given local port. Exports require one below 1024 by default.
func (n *Network) DialFromPort(ctx context.Context, port int, addr string) (net.Conn, error) {
	return n.dial(ctx, &net.Dialer{LocalAddr: &net.TCPAddr{Port: port}}, addr)
}

func (n *Network) dial(ctx context.Context, dialer *net.Dialer, addr string) (conn net.Conn, err error) {
	err = inNamespace(n.hub, func() error {
		// The address is a literal, so this goroutine creates the socket, which is therefore in the
		// namespace.
		conn, err = dialer.DialContext(ctx, "tcp4", addr)
		return err
	})
	return conn, err
}

// Command prepares a program to run in the hub.
func (n *Network) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", n.hub, name}, args...)...)
}

func (n *Network) close() error {
	var errs []error
	for i := len(n.namespaces) - 1; i >= 0; i-- {
		errs = append(errs, ip("", "netns", "del", n.namespaces[i]))
	}
	n.namespaces = nil
	return errors.Join(errs...)
}

// inNamespace runs action on a thread that is inside the namespace.
func inNamespace(name string, action func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		home, err := os.Open("/proc/thread-self/ns/net")
		if err != nil {
			done <- err
			return
		}
		defer home.Close()

		target, err := os.Open(filepath.Join(netnsDir, name))
		if err != nil {
			done <- err
			return
		}
		defer target.Close()

		if err := unix.Setns(int(target.Fd()), unix.CLONE_NEWNET); err != nil {
			done <- fmt.Errorf("enter namespace %s: %w", name, err)
			return
		}
		err = action()

		// The thread is unlocked only if it has returned to its original namespace. Otherwise it
		// exits with the goroutine.
		if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// removeStale removes the namespaces, processes, directories and cgroups left by dead harnesses.
// It ignores errors, because the next lab tries again.
func removeStale() {
	// A process blocked on a frozen disk cannot be killed.
	for _, name := range staleNames(labsDir, labPrefix) {
		for _, dir := range mountsBelow(filepath.Join(labsDir, name)) {
			_ = thaw(dir)
		}
	}

	for _, name := range staleNames(netnsDir, netnsPrefix) {
		// Processes die with their harness (see spawner), so any survivors are children of those
		// processes.
		killInNamespace(name)
		_ = ip("", "netns", "del", name)
	}

	for _, name := range staleNames(labsDir, labPrefix) {
		unmountStale(filepath.Join(labsDir, name))
		_ = os.RemoveAll(filepath.Join(labsDir, name))
	}
	removeStaleCgroups()
}

// killInNamespace kills the processes in a network namespace, as far as it can.
func killInNamespace(netns string) {
	pids, _ := pidsInNamespace(netns)
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL) // it may have just exited
	}
}

// pidsInNamespace returns the processes in a network namespace.
func pidsInNamespace(netns string) (pids []int, err error) {
	out, err := exec.Command("ip", "netns", "pids", netns).Output()
	if err != nil {
		return nil, fmt.Errorf("list the processes in %s: %w", netns, err)
	}

	for _, field := range strings.Fields(string(out)) {
		var pid int
		if _, err := fmt.Sscan(field, &pid); err == nil && pid > 1 {
			pids = append(pids, pid)
		}
	}
	return pids, nil
}

// staleNames lists the directory entries whose names consist of the prefix, the PID of a dead
// process, and a suffix.
func staleNames(dir, prefix string) (stale []string) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil
	}

	for _, entry := range entries {
		rest, ok := strings.CutPrefix(entry.Name(), prefix)
		if !ok {
			continue
		}
		var pid int
		if _, err := fmt.Sscanf(rest, "%d-", &pid); err != nil {
			continue
		}

		// Signal 0 only checks whether the process exists.
		if err := syscall.Kill(pid, 0); errors.Is(err, syscall.ESRCH) {
			stale = append(stale, entry.Name())
		}
	}
	return stale
}

// ip runs the ip command, in the namespace netns unless netns is empty.
func ip(netns string, args ...string) error {
	if netns != "" {
		args = append([]string{"-n", netns}, args...)
	}
	return run("ip", args...)
}

// inNetns is an ip command to run in a namespace.
type inNetns struct{ netns, args string }

func ipAll(commands []inNetns) error {
	for _, c := range commands {
		if err := ip(c.netns, strings.Fields(c.args)...); err != nil {
			return err
		}
	}
	return nil
}

func run(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// InHub returns a context whose platform makes its connections from the hub.
func (n *Network) InHub(ctx context.Context) context.Context { return dialingFrom(ctx, n.hub) }

// dialingFrom is like InHub for any namespace.
func dialingFrom(ctx context.Context, netns string) context.Context {
	return platform.With(ctx, netnsPlatform{Platform: platform.OS, netns: netns})
}

type netnsPlatform struct {
	platform.Platform
	netns string
}

func (p netnsPlatform) Dial(ctx context.Context, network, addr string, dialer net.Dialer) (conn net.Conn, err error) {
	err = inNamespace(p.netns, func() error {
		conn, err = dialer.DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}
