package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// portmapPort is the port of rpcbind (RFC 1833).
const portmapPort = 111

// ownName is the name of our own process.
const ownName = "holdfast"

// requiredPort is a port that the node needs to listen on.
type requiredPort struct {
	addr    netip.Addr // unspecified means all addresses
	port    uint16
	purpose string
}

// requiredPorts lists the ports that the node needs. An address that is not a valid host:port
// yields a finding.
func requiredPorts(cfg *Config) (all []requiredPort, bad []finding) {
	add := func(listen, what string) {
		h, p, err := net.SplitHostPort(listen)
		port, pErr := strconv.ParseUint(p, 10, 16)
		if err != nil || pErr != nil {
			bad = append(bad, finding{api.FindingProblem, fmt.Sprintf("%q is not a valid listen address.", listen), "Use host:port, or :port for all addresses."})
			return
		}
		addr, err := netip.ParseAddr(h)
		if err != nil {
			addr = netip.IPv6Unspecified() // a name or empty; assume all addresses
		}
		w := requiredPort{addr.Unmap(), uint16(port), what}
		if !slices.Contains(all, w) {
			all = append(all, w)
		}
	}
	if cfg.Listen != "" {
		add(cfg.Listen, "other nodes")
	}
	for _, l := range cfg.NFS {
		add(l, "NFS")
	}
	if cfg.Portmap {
		add(fmt.Sprintf(":%d", portmapPort), "the port mapper")
	}
	return all, bad
}

// listener is a listening socket.
type listener struct {
	addr  netip.Addr
	port  uint16
	owner string // process name; "" if the socket belongs to the kernel or another user
}

// clashes reports whether l prevents binding to w.
func (l listener) clashes(w requiredPort) bool {
	return l.port == w.port && (l.addr == w.addr || l.addr.IsUnspecified() || w.addr.IsUnspecified())
}

func checkPorts(_ context.Context, h *host, cfg *Config) []finding {
	want, bad := requiredPorts(cfg)
	if cfg.MetricsProblem != "" {
		bad = append(bad, finding{api.FindingWarning, fmt.Sprintf("There are no metrics: %s.", cfg.MetricsProblem), "Free that port, or correct `metrics` in the node's configuration file and restart the service."})
	}
	if len(want) == 0 {
		return append(bad, skip("The node's ports are not known."))
	}
	return append(bad, evaluatePorts(want, h.listeners())...)
}

func evaluatePorts(want []requiredPort, have []listener) []finding {
	var all []finding
	for _, w := range want {
		f := fine("Port %d (%s) is free.", w.port, w.purpose)
		for _, l := range have {
			if !l.clashes(w) {
				continue
			}
			switch l.owner {
			case ownName:
				f = fine("Holdfast is listening on port %d (%s).", w.port, w.purpose)
				continue
			case "":
				f = finding{api.FindingProblem, fmt.Sprintf("Port %d (%s) is taken by the kernel or a process that cannot be seen.", w.port, w.purpose),
					"On port 2049 that is most likely the kernel's NFS server; see below. Only root can see the processes of other users."}
			default:
				f = finding{api.FindingProblem, fmt.Sprintf("Port %d (%s) is taken by %s.", w.port, w.purpose, l.owner), fmt.Sprintf("Stop %s, or give Holdfast another port.", l.owner)}
				switch {
				case w.port == portmapPort && (l.owner == "rpcbind" || l.owner == "systemd"): // systemd holds the socket until the first request
					f = fine("rpcbind has port %d: Holdfast registers its ports there for NFSv3 clients.", w.port)
				case w.port == portmapPort:
					f.status, f.advice = api.FindingWarning, fmt.Sprintf("Holdfast cannot answer the port queries of NFSv3 clients: stop %s if nothing else needs it.", l.owner)
				}
			}
			break
		}
		all = append(all, f)
	}
	return all
}

// listeners lists the listening TCP sockets.
func (h *host) listeners() []listener {
	type socket struct {
		listener
		link string // the socket's name as it appears in /proc/PID/fd links
	}
	var all []socket
	inodes := make(map[string]string) // maps socket inode to owner
	proc, err := procfs.NewFS(h.path("/proc"))
	if err != nil {
		return nil
	}
	//lint:ignore SA1019 Netlink is faster, but this runs once, and tests can fake /proc.
	v4, _ := proc.NetTCP()
	//lint:ignore SA1019 See above.
	v6, _ := proc.NetTCP6() // missing without IPv6
	for _, s := range append(v4, v6...) {
		if addr, ok := netip.AddrFromSlice(s.LocalAddr); ok && s.St == unix.BPF_TCP_LISTEN {
			link := fmt.Sprintf("socket:[%d]", s.Inode)
			all = append(all, socket{listener{addr: addr.Unmap(), port: uint16(s.LocalPort)}, link})
			inodes[link] = ""
		}
	}
	if len(all) > 0 {
		h.findOwners(inodes)
	}
	out := make([]listener, 0, len(all))
	for _, s := range all {
		s.owner = inodes[s.link]
		out = append(out, s.listener)
	}
	return out
}

// findOwners fills in the names of the processes that own the sockets.
func (h *host) findOwners(sockets map[string]string) {
	for _, p := range h.processes() {
		dir := h.path(fmt.Sprintf("/proc/%d/fd", p.pid))
		fds, err := os.ReadDir(dir)
		if err != nil {
			continue
		}
		for _, fd := range fds {
			target, err := os.Readlink(dir + "/" + fd.Name())
			if _, ok := sockets[target]; ok && err == nil {
				sockets[target] = p.comm
			}
		}
	}
}

// otherServers lists other NFS servers and related programs by process name.
var otherServers = map[string]finding{
	"ganesha.nfsd": {api.FindingWarning, "NFS-Ganesha is running (ganesha.nfsd).", "Once its clients have moved, stop it if Holdfast needs the same port: systemctl disable --now nfs-ganesha."},
	"rpcbind":      {api.FindingOK, "rpcbind is running.", "It directs NFSv3 clients to Holdfast."},
	"unfsd":        {api.FindingWarning, "UNFS3 is running (unfsd).", "Stop it if Holdfast needs the same port."},
	"corosync":     {api.FindingOK, "Corosync is running.", "Do not let Pacemaker manage Holdfast or its addresses: both would move them."},
}

func checkServers(_ context.Context, h *host, _ *Config) []finding {
	var all []finding
	if n, err := strconv.Atoi(h.read("/proc/fs/nfsd/threads")); err == nil && n > 0 {
		all = append(all, finding{api.FindingWarning, fmt.Sprintf("The kernel's NFS server is running with %d threads.", n),
			"If it has clients, leave it running: form the cluster, and `holdfast switch` takes them over. Otherwise: systemctl disable --now nfs-server rpc-statd."})
	}
	seen := make(map[string]bool)
	for _, p := range h.processes() {
		if f, ok := otherServers[p.comm]; ok && !seen[p.comm] {
			seen[p.comm] = true
			all = append(all, f)
		}
	}
	if all == nil {
		all = append(all, fine("There are none."))
	}
	return all
}
