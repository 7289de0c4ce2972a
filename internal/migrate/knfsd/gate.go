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
		if f := strings.Fields(line); len(f) == 2 && f[0] == "tcp" {
			ports = append(ports, uint16(number(f[1])))
		}
	}
	return ports
}

// sockets returns the TCP sockets in a state that have one of the given local ports.
func sockets(state uint8, ports []uint16) (found []Connection) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		all, _ := netlink.SocketDiagTCPInfo(family) // fails without IPv6
		for _, s := range all {
			id := s.InetDiagMsg.ID
			local, _ := netip.AddrFromSlice(id.Source)
			remote, _ := netip.AddrFromSlice(id.Destination)
			if s.InetDiagMsg.State == state && slices.Contains(ports, id.SourcePort) && remote.Unmap() != probeAddr {
				found = append(found, Connection{
					netip.AddrPortFrom(local.Unmap(), id.SourcePort), netip.AddrPortFrom(remote.Unmap(), id.DestinationPort),
					s.TCPInfo != nil && s.TCPInfo.Notsent_bytes > 0,
				})
			}
		}
	}
	return found
}

// NewGate returns an open gate for the running server. It changes nothing.
func NewGate(ctx context.Context) (*Gate, error) {
	if _, err := policies(); err != nil {
		return nil, fmt.Errorf("this kernel cannot drop the clients' packets: run `modprobe xfrm_user` (%w)", err)
	}
	const portmapPort, dump = 111, 4
	g := &Gate{Ports: append(nfsPorts(), portmapPort), Settings: map[string]string{leasesSetting: read(leasesSetting), orphansSetting: read(orphansSetting)}}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// A server for NFSv4 only needs no portmapper.
	if conn, err := rpc.Dial(ctx, netip.AddrPortFrom(loopback, portmapPort).String(), rpc.ConnConfig{}); err == nil {
		defer conn.Go()()
		reply, err := conn.Call(ctx, rpc.ProgPortmap, 2, dump, &rpc.Auth{}, nil)
		if err != nil {
			return nil, fmt.Errorf("ask the portmapper: %w", err)
		}
		for d := xdr.NewDecoder(reply); d.Bool(); {
			if program, _, _, port := d.Uint32(), d.Uint32(), d.Uint32(), d.Uint32(); slices.Contains([]uint32{rpc.ProgNFS, rpc.ProgMount, rpc.ProgNLM, rpc.ProgNSM}, program) {
				g.Ports = append(g.Ports, uint16(port))
			}
		}
	}
	slices.Sort(g.Ports)
	g.Ports = slices.DeleteFunc(slices.Compact(g.Ports), func(port uint16) bool { return port == 0 }) // a policy takes 0 for any port
	return g, nil
}

// StopDelegations keeps the server from granting delegations until the gate is opened.
func (g *Gate) StopDelegations() error { return set(leasesSetting, "0") }

func set(setting, value string) error {
	if now := read(setting); now == "" || now == value {
		return nil
	}
	return os.WriteFile(setting, []byte(value), 0)
}

// policies returns the policies of any gate.
func policies() ([]netlink.XfrmPolicy, error) {
	all, err := netlink.XfrmPolicyList(netlink.FAMILY_ALL)
	return slices.DeleteFunc(all, func(p netlink.XfrmPolicy) bool {
		return len(p.Tmpls) > 0 || (p.Priority != allowPriority && p.Priority != dropPriority)
	}), err
}

// Closed reports whether a gate drops packets.
func Closed() bool {
	all, _ := policies()
	return len(all) > 0
}

// drop adds the policies for one direction.
func (g *Gate) drop(dir netlink.Dir) error {
	anywhere := func(a netip.Addr) *net.IPNet {
		return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(0, a.BitLen())}
	}
	for _, peer := range append(slices.Clone(g.Allow), netip.IPv4Unspecified(), netip.IPv6Unspecified()) {
		for _, port := range g.Ports {
			for _, proto := range []netlink.Proto{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
				p := netlink.XfrmPolicy{Src: anywhere(peer), Dst: anywhere(peer), Proto: proto, DstPort: int(port), Dir: dir, Priority: dropPriority, Action: netlink.XFRM_POLICY_BLOCK}
				if !peer.IsUnspecified() {
					p.Src.Mask = net.CIDRMask(peer.BitLen(), peer.BitLen())
					p.Priority = allowPriority
					p.Action = netlink.XFRM_POLICY_ALLOW
				}
				if dir == netlink.XFRM_DIR_OUT {
					p.Src, p.Dst, p.SrcPort, p.DstPort = p.Dst, p.Src, p.DstPort, 0
				}
				if err := netlink.XfrmPolicyAdd(&p); err != nil && !errors.Is(err, os.ErrExist) && !(peer.Is6() && errors.Is(err, unix.EAFNOSUPPORT)) {
					return fmt.Errorf("drop the packets of port %d: %w", port, err)
				}
			}
		}
	}
	return nil
}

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
		idle := awaitIdle(ctx)
		// A reply can be stuck behind others that the client can no longer acknowledge.
		drained = idle && !slices.ContainsFunc(Connections(), func(c Connection) bool { return c.unsent })
		if drained || !idle || attempt == drainAttempts {
			break
		}
		if err := removePolicies(); err != nil {
			return false, err
		}
		wait.Pause(ctx, 10*drainPoll)
	}
	for _, c := range sockets(unix.BPF_TCP_ESTABLISHED, g.Ports) {
		if !slices.Contains(g.Connections, c) && !c.Client.Addr().IsLoopback() {
			g.Connections = append(g.Connections, c)
		}
	}
	return drained, errors.Join(g.drop(netlink.XFRM_DIR_OUT), set(orphansSetting, "1"), set(leasesSetting, g.Settings[leasesSetting]), ctx.Err())
}

// threads returns the server's threads.
func threads() []procfs.Proc {
	all, _ := procfs.AllProcs()
	return slices.DeleteFunc(all, func(p procfs.Proc) bool { name, _ := p.Comm(); return name != "nfsd" })
}

// awaitIdle waits until the server's threads have been asleep for a while without a new request.
func awaitIdle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	all := threads()
	for quiet, last := 0, ""; quiet < 3; quiet++ {
		if !wait.Pause(ctx, drainPoll) {
			return false
		}
		now := fmt.Sprint(counters("rpc"))
		if now != last || slices.ContainsFunc(all, func(p procfs.Proc) bool { s, _ := p.Stat(); return s.State == "R" || s.State == "D" }) {
			quiet, last = 0, now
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
	const rounds, rateLimit = 3, 550 * time.Millisecond // a client answers one tickle in 500 ms
	clients := map[netip.AddrPort][]netip.AddrPort{}
	for _, c := range g.Connections {
		clients[c.Server] = append(clients[c.Server], c.Client)
	}
	for i := 0; i < rounds && len(clients) > 0 && (i == 0 || wait.Pause(ctx, rateLimit)); i++ {
		for server, its := range clients {
			_ = address.Tickle(server, its) // without it, they only wait longer
		}
	}
}
