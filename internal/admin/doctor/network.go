package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/platform"
	"holdfast/internal/network/address"
)

const (
	// connectTimeout limits one connection attempt to a peer.
	connectTimeout = 1500 * time.Millisecond
	// Round-trip thresholds. Every write waits for a round trip, and elections start after 200 ms
	// of silence.
	rttWarning = 20 * time.Millisecond
	rttProblem = 100 * time.Millisecond
	// nameSlow is the lookup time above which a resolver is too slow. If an export lists clients by
	// name, they must wait for a lookup when they connect.
	nameSlow = 500 * time.Millisecond
	// longestPacket is the IPv4 packet size limit. The MTU of a loopback device is larger.
	longestPacket = 65535
)

// eachPeer calls f for all peers concurrently and returns the findings in peer order.
func eachPeer(cfg *Config, f func(p Peer) []finding) []finding {
	found := make([][]finding, len(cfg.Peers))
	var wg sync.WaitGroup
	for i, p := range cfg.Peers {
		wg.Go(func() { found[i] = f(p) })
	}
	wg.Wait()
	return slices.Concat(found...)
}

func checkPeers(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Peers) == 0 {
		return []finding{skip("No other nodes are known.")}
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	return eachPeer(cfg, func(p Peer) []finding {
		rtt, err := roundTrip(ctx, p.Address)
		found := evaluatePeer(p, rtt, err)
		for _, nfs := range p.NFS {
			_, err := roundTrip(ctx, nfs)
			found = append(found, evaluateNFS(p, nfs, err))
		}
		return found
	})
}

func evaluateNFS(p Peer, address string, err error) finding {
	if err != nil {
		return finding{Warning, fmt.Sprintf("%s does not accept NFS at %s: %v.", p.Name, address, err), "Check that Holdfast is running there and that the firewall allows the port, which clients also need."}
	}
	return fine("%s accepts NFS at %s.", p.Name, address)
}

// roundTrip measures the round-trip time by establishing a connection. It returns the faster of two
// attempts, because the first may wait for ARP.
func roundTrip(ctx context.Context, address string) (best time.Duration, err error) {
	for i := range 2 {
		start := time.Now()
		nc, err := platform.Dial(ctx, "tcp", address)
		took := time.Since(start)
		if err != nil {
			return 0, err
		}
		_ = nc.Close()
		if i == 0 || took < best {
			best = took
		}
	}
	return best, nil
}

func checkSelf(ctx context.Context, _ *host, cfg *Config) []finding {
	if cfg.Self == "" {
		return []finding{skip("This machine is not a node yet.")}
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	own, err := platform.Addrs(ctx)
	if err != nil {
		return []finding{skip("%v.", err)}
	}
	_, err = roundTrip(ctx, cfg.Self)
	return []finding{evaluateSelf(cfg.Self, own, err)}
}

// evaluateSelf evaluates the address that other nodes use to reach this node. own lists the
// machine's addresses, and err is the result of connecting to self.
func evaluateSelf(self string, own []netip.Prefix, err error) finding {
	const advice = "Stop holdfast, set `peer_address` in `identity/node.json` in the data directory to the correct address, and start it again."
	at, notIP := netip.ParseAddrPort(self)
	switch {
	case notIP == nil && !address.Has(own, at.Addr()):
		return finding{Problem, fmt.Sprintf("The other nodes contact this node at %s, an address that this machine does not have.", self), advice}
	case err != nil:
		return finding{Warning, fmt.Sprintf("The other nodes contact this node at %s, which is unreachable from here: %v.", self, err),
			"If they cannot reach it either (run `holdfast status` there): " + advice}
	}
	return fine("The other nodes contact this node at %s, which is correct.", self)
}

func evaluatePeer(p Peer, rtt time.Duration, err error) []finding {
	var dns *net.DNSError
	var netErr net.Error
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return []finding{{Problem, fmt.Sprintf("%s refuses connections at %s.", p.Name, p.Address), "Start Holdfast there. If it is running, check that it listens on that address and that no firewall rejects the connection."}}
	case errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return []finding{{Problem, fmt.Sprintf("%s cannot be reached: there is no route to %s.", p.Name, p.Address), "Check that the machine is on, and check the addresses and routes of both nodes."}}
	case errors.As(err, &dns):
		return []finding{{Problem, fmt.Sprintf("%s cannot be reached: %v.", p.Name, err), "Add the name to /etc/hosts on all nodes, or use addresses."}}
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &netErr) && netErr.Timeout():
		return []finding{{Problem, fmt.Sprintf("%s is not responding at %s.", p.Name, p.Address), "Check that the machine is on and that no firewall between the nodes blocks the port."}}
	case err != nil:
		return []finding{{Problem, fmt.Sprintf("%s cannot be reached: %v.", p.Name, err), "Check the network between the nodes."}}
	}
	f := fine("%s responds in %v.", p.Name, rtt.Round(10*time.Microsecond))
	switch {
	case rtt > rttProblem:
		f.status, f.advice = Problem, "Nodes this far apart lose their leader at every network hiccup: move them closer together."
	case rtt > rttWarning:
		f.status, f.advice = Warning, "Every write waits for a round trip to another data node, so expect slower writes. This does not matter for a witness."
	}
	return []finding{f}
}

// path describes the network path to a peer.
type path struct {
	device    string // the outgoing device
	deviceMTU int
	mtu       int  // the kernel's path MTU
	small     bool // a small packet got a reply
	large     bool // a packet of size mtu got a reply
}

func checkMTU(ctx context.Context, _ *host, cfg *Config) []finding {
	if len(cfg.Peers) == 0 {
		return []finding{skip("No other nodes are known.")}
	}
	var mu sync.Mutex
	var used []path
	all := eachPeer(cfg, func(p Peer) []finding {
		w, err := probePath(ctx, p.Address)
		if err != nil {
			return []finding{skip("%s: %v.", p.Name, err)}
		}
		mu.Lock()
		used = append(used, w)
		mu.Unlock()
		return evaluatePath(p, w)
	})
	return append(all, evaluateDevices(used)...)
}

func evaluatePath(p Peer, w path) []finding {
	switch {
	case w.small && !w.large:
		return []finding{{Problem, fmt.Sprintf("Packets of %d bytes do not reach %s, but small packets do.", w.mtu, p.Name),
			fmt.Sprintf("A hop on the path has a smaller MTU than device %s and does not report it: give all devices, switches and tunnels between the nodes the same MTU.", w.device)}}
	case w.mtu < min(w.deviceMTU, longestPacket):
		return []finding{{Warning, fmt.Sprintf("Packets to %s are limited to %d bytes, although device %s allows %d.", p.Name, w.mtu, w.device, w.deviceMTU),
			"Give all devices, switches and tunnels between the nodes the same MTU."}}
	case w.large:
		return []finding{fine("Packets of %d bytes reach %s.", w.mtu, p.Name)}
	default:
		return []finding{skip("%s does not report whether packets of %d bytes reach it.", p.Name, w.mtu)}
	}
}

// evaluateDevices warns if the devices used to reach the peers have different MTUs.
func evaluateDevices(used []path) []finding {
	mtus := make(map[int]bool)
	var words []string
	for _, w := range used {
		if w.device != "lo" {
			mtus[w.deviceMTU] = true
			words = appendNew(words, fmt.Sprintf("%s %d", w.device, w.deviceMTU))
		}
	}
	if len(mtus) < 2 {
		return nil
	}
	slices.Sort(words)
	return []finding{{Warning, fmt.Sprintf("The devices that lead to the other nodes have different MTUs: %s.", strings.Join(words, ", ")), "Give them the same MTU, unless they are on different networks."}}
}

// probePath sends unfragmentable packets of two sizes to an unused port of the peer, which replies
// with an ICMP error if they arrive.
func probePath(ctx context.Context, address string) (w path, err error) {
	nc, err := platform.Dial(ctx, "udp", address)
	if err != nil {
		return w, err
	}
	defer nc.Close()
	u, ok := nc.(*net.UDPConn)
	if !ok {
		return w, errors.ErrUnsupported
	}
	local := u.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
	if w.device, w.deviceMTU, err = deviceOf(ctx, local); err != nil {
		return w, err
	}
	headers, err := forbidFragments(u, local.Is4())
	if err != nil {
		return w, fmt.Errorf("forbid fragments: %w", err)
	}
	const wait = 300 * time.Millisecond
	// Try twice, because hosts rate-limit their replies.
	for range 2 {
		if w.small = w.small || sendProbe(ctx, u, 1, wait); !w.small {
			continue
		}
		if w.mtu, err = pathMTU(ctx, u.RemoteAddr().String(), local.Is4()); err != nil {
			return w, err
		}
		if w.large = sendProbe(ctx, u, w.mtu-headers, wait); w.large {
			break
		}
	}
	w.mtu, err = pathMTU(ctx, u.RemoteAddr().String(), local.Is4()) // a router may have reported a smaller MTU
	return w, err
}

// sendProbe sends n bytes and reports whether an ICMP error confirms their arrival.
func sendProbe(ctx context.Context, u *net.UDPConn, n int, wait time.Duration) bool {
	if ctx.Err() != nil || n > longestPacket {
		return false
	}
	_, err := u.Write(make([]byte, n))
	if err == nil {
		_ = u.SetReadDeadline(time.Now().Add(wait))
		_, err = u.Read(make([]byte, 1))
	}
	// After EMSGSIZE the kernel has a better path MTU for the next attempt.
	return errors.Is(err, syscall.ECONNREFUSED)
}

// forbidFragments disables fragmentation on the socket and returns the size of the packet headers.
func forbidFragments(u *net.UDPConn, is4 bool) (headers int, err error) {
	level, option, value, headers := unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_DO, 40+8
	if is4 {
		level, option, value, headers = unix.IPPROTO_IP, unix.IP_MTU_DISCOVER, unix.IP_PMTUDISC_DO, 20+8
	}
	raw, err := u.SyscallConn()
	if err != nil {
		return 0, err
	}
	ctlErr := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), level, option, value) })
	return headers, errors.Join(ctlErr, err)
}

// pathMTU returns the kernel's path MTU for an address. It opens a new socket, because a used
// socket may have dropped its route.
func pathMTU(ctx context.Context, address string, is4 bool) (mtu int, err error) {
	nc, err := platform.Dial(ctx, "udp", address)
	if err != nil {
		return 0, err
	}
	defer nc.Close()
	raw, err := nc.(*net.UDPConn).SyscallConn()
	if err != nil {
		return 0, err
	}
	level, option := unix.IPPROTO_IPV6, unix.IPV6_MTU
	if is4 {
		level, option = unix.IPPROTO_IP, unix.IP_MTU
	}
	ctlErr := raw.Control(func(fd uintptr) { mtu, err = unix.GetsockoptInt(int(fd), level, option) })
	if err := errors.Join(ctlErr, err); err != nil {
		return 0, fmt.Errorf("query the path MTU: %w", err)
	}
	return mtu, nil
}

// deviceOf returns the name and MTU of the device to which addr is assigned.
func deviceOf(ctx context.Context, addr netip.Addr) (name string, mtu int, err error) {
	devices, err := platform.From(ctx).Interfaces()
	if err != nil {
		return "", 0, err
	}
	for _, d := range devices {
		for _, p := range prefixes(ctx, d) {
			if p.Addr() == addr.WithZone("") {
				return d.Name, d.MTU, nil
			}
		}
	}
	return "", 0, fmt.Errorf("no device has the address %v", addr)
}

// prefixes returns a device's addresses and networks.
func prefixes(ctx context.Context, d net.Interface) []netip.Prefix {
	all, _ := platform.From(ctx).Addrs(&d) // fails if the device is gone
	return all
}
