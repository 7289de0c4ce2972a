package knfsd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/procfs"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Gate keeps clients from the server by dropping their packets, so that they retry rather than hear
// that an export is gone. It uses the kernel's IPsec policies, which need no program, survive a
// reload of the firewall, and do not apply to this machine's own connections. A reboot opens it.
// Its JSON lets another process open it.
type Gate struct {
	// Ports are those of the portmapper and of all programs that belong to the server.
	Ports []uint16 `json:"ports"`
	// Allow are machines that are not kept out.
	Allow []netip.Addr `json:"allow,omitempty"`
	// Settings are the values that the kernel's settings had before the gate changed them.
	Settings map[string]string `json:"settings"`
	// Connections are those that Close has found.
	Connections []Connection `json:"connections,omitempty"`
}

// The priorities of a gate's policies, which also tell them from others.
const (
	allowPriority = 2048
	dropPriority  = 2049
)

const (
	leasesSetting = "/proc/sys/fs/leases-enable"
	// The server's closed connections would linger for a minute, and keep their clients waiting.
	orphansSetting = "/proc/sys/net/ipv4/tcp_orphan_retries"
)

// nfsPorts returns the server's TCP ports.
func nfsPorts() (ports []uint16) {
	for line := range strings.Lines(read(nfsdDir + "portlist")) {
		if fields := strings.Fields(line); len(fields) == 2 && fields[0] == "tcp" {
			ports = append(ports, uint16(parseNumber(fields[1])))
		}
	}
	return ports
}

// sockets returns the TCP sockets in a state that have one of the given local ports, except for the
// connections of a probe.
func sockets(state uint8, ports []uint16) (found []Connection) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		all, _ := netlink.SocketDiagTCPInfo(family) // fails without IPv6
		for _, socket := range all {
			id := socket.InetDiagMsg.ID
			local, _ := netip.AddrFromSlice(id.Source)
			remote, _ := netip.AddrFromSlice(id.Destination)
			matches := socket.InetDiagMsg.State == state && slices.Contains(ports, id.SourcePort)
			if !matches || remote.Unmap() == probeAddr {
				continue
			}

			found = append(found, Connection{
				Server:         netip.AddrPortFrom(local.Unmap(), id.SourcePort),
				Client:         netip.AddrPortFrom(remote.Unmap(), id.DestinationPort),
				hasUnsentReply: socket.TCPInfo != nil && socket.TCPInfo.Notsent_bytes > 0,
			})
		}
	}
	return found
}

// NewGate returns an open gate for the running server. It changes nothing.
func NewGate(ctx context.Context) (*Gate, error) {
	if _, err := policies(); err != nil {
		return nil, fmt.Errorf("this kernel cannot drop the clients' packets: run `modprobe xfrm_user` (%w)", err)
	}

	ports := append(nfsPorts(), portmapPort)
	settings := map[string]string{leasesSetting: read(leasesSetting), orphansSetting: read(orphansSetting)}
	registered, err := registeredPorts(ctx)
	if err != nil {
		return nil, err
	}

	ports = append(ports, registered...)
	slices.Sort(ports)
	ports = slices.Compact(ports)
	// A policy would take 0 to mean any port.
	ports = slices.DeleteFunc(ports, func(port uint16) bool { return port == 0 })
	return &Gate{Ports: ports, Settings: settings}, nil
}

const portmapPort = 111

// registeredPorts asks the portmapper for the ports of the programs that belong to the server.
func registeredPorts(ctx context.Context) ([]uint16, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()

	conn, err := rpc.Dial(ctx, netip.AddrPortFrom(loopback, portmapPort).String(), rpc.ConnConfig{})
	if err != nil {
		// A server for NFSv4 only needs no portmapper.
		return nil, nil
	}
	stop := conn.Go()
	defer stop()

	// PMAPPROC_DUMP returns the list of all mappings (RFC 1833 section 3).
	const procDump = 4
	reply, err := conn.Call(ctx, rpc.ProgPortmap, 2 /* version */, procDump, &rpc.Auth{}, nil)
	if err != nil {
		return nil, fmt.Errorf("ask the portmapper: %w", err)
	}

	var ports []uint16
	decoder := xdr.NewDecoder(reply)
	for decoder.Bool() { // another mapping follows
		program := decoder.Uint32()
		decoder.Uint32() // version
		decoder.Uint32() // protocol
		port := decoder.Uint32()
		switch program {
		case rpc.ProgNFS, rpc.ProgMount, rpc.ProgNLM, rpc.ProgNSM:
			ports = append(ports, uint16(port))
		}
	}
	return ports, nil
}

// StopDelegations keeps the server from granting delegations until the gate is opened.
func (g *Gate) StopDelegations() error { return set(leasesSetting, "0") }

// set changes a setting of the kernel, unless this kernel lacks it.
func set(setting, value string) error {
	if current := read(setting); current == "" || current == value {
		return nil
	}
	return os.WriteFile(setting, []byte(value), 0)
}

// policies returns the policies of any gate.
func policies() ([]netlink.XfrmPolicy, error) {
	all, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
	// A policy that is really for IPsec has templates, which those of a gate never have.
	foreign := func(policy netlink.XfrmPolicy) bool {
		hasGatePriority := policy.Priority == allowPriority || policy.Priority == dropPriority
		return len(policy.Tmpls) > 0 || !hasGatePriority
	}
	return slices.DeleteFunc(all, foreign), err
}

// Closed reports whether a gate drops packets.
func Closed() bool {
	all, _ := policies()
	return len(all) > 0
}

// drop starts to drop the incoming or the outgoing packets of g.Ports, except for those of the
// machines in g.Allow. It can be repeated.
func (g *Gate) drop(direction netlink.Dir) error {
	// The unspecified addresses stand for all other machines, whose packets are dropped.
	peers := append(slices.Clone(g.Allow), netip.IPv4Unspecified(), netip.IPv6Unspecified())
	for _, peer := range peers {
		for _, port := range g.Ports {
			for _, proto := range []netlink.Proto{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
				err := netlink.XfrmPolicyAdd(newPolicy(direction, peer, proto, port))
				lacksIPv6 := peer.Is6() && errors.Is(err, unix.EAFNOSUPPORT)
				tolerable := errors.Is(err, os.ErrExist) || lacksIPv6
				if err != nil && !tolerable {
					return fmt.Errorf("drop the packets of port %d: %w", port, err)
				}
			}
		}
	}
	return nil
}

// newPolicy returns a policy for a local port. It allows the packets of peer or, if that is the
// unspecified address, drops those of its whole address family.
func newPolicy(direction netlink.Dir, peer netip.Addr, proto netlink.Proto, port uint16) *netlink.XfrmPolicy {
	bits := peer.BitLen()
	anywhere := net.CIDRMask(0, bits)
	local := &net.IPNet{IP: peer.AsSlice(), Mask: anywhere}
	remote := &net.IPNet{IP: peer.AsSlice(), Mask: anywhere}

	policy := &netlink.XfrmPolicy{
		Proto:    proto,
		Dir:      direction,
		Priority: dropPriority,
		Action:   netlink.XFRM_POLICY_BLOCK,
	}
	if !peer.IsUnspecified() {
		remote.Mask = net.CIDRMask(bits, bits)
		policy.Priority = allowPriority
		policy.Action = netlink.XFRM_POLICY_ALLOW
	}

	if direction == netlink.XFRM_DIR_OUT {
		policy.Src = local
		policy.SrcPort = int(port)
		policy.Dst = remote
	} else {
		policy.Src = remote
		policy.Dst = local
		policy.DstPort = int(port)
	}
	return policy
}

// removePolicies removes as many of the policies of any gate as it can.
func removePolicies() error {
	all, err := policies()
	for i := range all {
		err = errors.Join(err, netlink.XfrmPolicyDel(&all[i]))
	}
	return err
}

// The limits of Close.
const (
	drainAttempts = 5
	drainTimeout  = 20 * time.Second
	drainPoll     = 50 * time.Millisecond
)

// Close starts to drop packets. The next server would execute a request again whose reply was lost,
// so Close first drops only requests, and lets the server finish those that it has. drained is
// false if some replies did not get out.
func (g *Gate) Close(ctx context.Context) (drained bool, err error) {
	for attempt := 1; ; attempt++ {
		if err := g.drop(netlink.XFRM_DIR_IN); err != nil {
			return false, err
		}
		if idle := awaitIdle(ctx); !idle {
			break
		}
		drained = !slices.ContainsFunc(Connections(), func(c Connection) bool { return c.hasUnsentReply })
		if drained || attempt == drainAttempts {
			break
		}

		// A reply can be stuck behind others that the client can no longer acknowledge, so the gate
		// opens for a moment.
		if err := removePolicies(); err != nil {
			return false, err
		}
		wait.Pause(ctx, 10*drainPoll)
	}

	// These are the connections that Wake will need.
	for _, conn := range sockets(unix.BPF_TCP_ESTABLISHED, g.Ports) {
		if !slices.Contains(g.Connections, conn) && !conn.Client.Addr().IsLoopback() {
			g.Connections = append(g.Connections, conn)
		}
	}

	// With fewer retries, the server's closed connections do not linger and keep their clients
	// waiting. Leases can be allowed again, because no client can ask for a delegation any more.
	err = errors.Join(
		g.drop(netlink.XFRM_DIR_OUT),
		set(orphansSetting, "1"),
		set(leasesSetting, g.Settings[leasesSetting]),
		ctx.Err(),
	)
	return drained, err
}

// threads returns the server's threads.
func threads() []procfs.Proc {
	all, _ := procfs.AllProcs()
	return slices.DeleteFunc(all, func(process procfs.Proc) bool {
		name, _ := process.Comm()
		return name != "nfsd"
	})
}

// isBusy reports whether a thread is running or in an uninterruptible wait, as for a disk.
func isBusy(thread procfs.Proc) bool {
	stat, _ := thread.Stat()
	return stat.State == "R" || stat.State == "D"
}

// awaitIdle waits until the server's threads have been asleep for a while without a new request. It
// returns false if ctx ends or drainTimeout passes first.
func awaitIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()

	const quietPolls = 3
	all := threads()
	lastCalls := ""
	quiet := 0 // polls in a row that saw the same count of calls, from the last busy one on
	for quiet < quietPolls {
		if !wait.Pause(ctx, drainPoll) {
			return false
		}
		calls := fmt.Sprint(counters("rpc"))
		if calls != lastCalls || slices.ContainsFunc(all, isBusy) {
			quiet = 1
			lastCalls = calls
		} else {
			quiet++
		}
	}
	return true
}

// Open lets packets pass again, and restores the kernel's settings.
func (g *Gate) Open() error {
	err := removePolicies()
	for _, setting := range []string{leasesSetting, orphansSetting} {
		err = errors.Join(err, set(setting, g.Settings[setting]))
	}
	return err
}

// Wake makes the clients of Connections reconnect now rather than at their next retransmission.
func (g *Gate) Wake(ctx context.Context) {
	const (
		rounds    = 3
		rateLimit = 550 * time.Millisecond // a client answers one tickle in 500 ms
	)

	byServer := map[netip.AddrPort][]netip.AddrPort{}
	for _, conn := range g.Connections {
		byServer[conn.Server] = append(byServer[conn.Server], conn.Client)
	}
	if len(byServer) == 0 {
		return
	}

	for round := range rounds {
		if round > 0 {
			if !wait.Pause(ctx, rateLimit) {
				return
			}
		}
		for server, clients := range byServer {
			_ = address.Tickle(server, clients) // without it, they only wait longer
		}
	}
}
