package doctor

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/client/api"
)

// portmapPort is the port of rpcbind (RFC 1833).
const portmapPort = 111

// isOwnName reports whether a process name is that of Holdfast. The program's file may have a
// suffix, such as its version.
func isOwnName(name string) bool { return strings.HasPrefix(name, "holdfast") }

// requiredPort is a port that the node needs to listen on.
type requiredPort struct {
	addr    netip.Addr // unspecified means all addresses
	port    uint16
	purpose string
}

// requiredPorts lists the ports that the node needs. An address that is not a valid host:port
// yields a finding.
func requiredPorts(cfg *Config) (all []requiredPort, bad []finding) {
	add := func(listen, purpose string) {
		hostName, portText, err := net.SplitHostPort(listen)
		port, portErr := strconv.ParseUint(portText, 10, 16)
		if err != nil || portErr != nil {
			bad = append(bad, finding{
				status: api.FindingProblem,
				found:  fmt.Sprintf("%q is not a valid listen address.", listen),
				advice: "Use host:port, or :port for all addresses.",
			})
			return
		}

		addr, err := netip.ParseAddr(hostName)
		if err != nil {
			addr = netip.IPv6Unspecified() // a name or empty; assume all addresses
		}
		required := requiredPort{addr: addr.Unmap(), port: uint16(port), purpose: purpose}
		if !slices.Contains(all, required) {
			all = append(all, required)
		}
	}

	if cfg.Listen != "" {
		add(cfg.Listen, "other nodes")
	}
	for _, listen := range cfg.NFS {
		add(listen, "NFS")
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

// clashes reports whether l prevents binding to the required port.
func (l listener) clashes(required requiredPort) bool {
	sharesAddress := l.addr == required.addr || l.addr.IsUnspecified() || required.addr.IsUnspecified()
	return l.port == required.port && sharesAddress
}

func checkPorts(_ context.Context, machine *host, cfg *Config) []finding {
	want, bad := requiredPorts(cfg)
	if cfg.MetricsProblem != "" {
		bad = append(bad, finding{
			status: api.FindingWarning,
			found:  fmt.Sprintf("There are no metrics: %s.", cfg.MetricsProblem),
			advice: "Free that port, or correct `metrics` in the node's configuration file and restart the service.",
		})
	}

	if len(want) == 0 {
		return append(bad, skip("The node's ports are not known."))
	}
	return append(bad, evaluatePorts(want, machine.listeners())...)
}

func evaluatePorts(want []requiredPort, have []listener) []finding {
	var all []finding
	for _, required := range want {
		all = append(all, evaluatePort(required, have))
	}
	return all
}

// evaluatePort judges one port. Another program's socket matters even if Holdfast listens there
// too.
func evaluatePort(required requiredPort, have []listener) finding {
	result := fine("Port %d (%s) is free.", required.port, required.purpose)
	for _, socket := range have {
		if !socket.clashes(required) {
			continue
		}
		if !isOwnName(socket.owner) {
			return evaluateTakenPort(required, socket.owner)
		}
		result = fine("Holdfast is listening on port %d (%s).", required.port, required.purpose)
	}
	return result
}

// evaluateTakenPort judges a port on which another program listens. owner is empty if it is
// unknown.
func evaluateTakenPort(required requiredPort, owner string) finding {
	if owner == "" {
		return finding{
			status: api.FindingProblem,
			found: fmt.Sprintf("Port %d (%s) is taken by the kernel or a process that cannot be seen.",
				required.port, required.purpose),
			advice: "On port 2049 that is most likely the kernel's NFS server; see below. " +
				"Only root can see the processes of other users.",
		}
	}

	taken := fmt.Sprintf("Port %d (%s) is taken by %s.", required.port, required.purpose, owner)
	if required.port != portmapPort {
		return finding{
			status: api.FindingProblem,
			found:  taken,
			advice: fmt.Sprintf("Stop %s, or give Holdfast another port.", owner),
		}
	}

	// systemd holds the socket of rpcbind until the first request.
	if owner == "rpcbind" || owner == "systemd" {
		return fine("rpcbind has port %d: Holdfast registers its ports there for NFSv3 clients.", required.port)
	}
	return finding{
		status: api.FindingWarning,
		found:  taken,
		advice: fmt.Sprintf(
			"Holdfast cannot answer the port queries of NFSv3 clients: stop %s if nothing else needs it.", owner),
	}
}

// listeners lists the listening TCP sockets.
func (h *host) listeners() []listener {
	proc, err := procfs.NewFS(h.path("/proc"))
	if err != nil {
		return nil
	}
	//nolint:staticcheck // Netlink is faster, but this runs once, and tests can fake /proc.
	v4, _ := proc.NetTCP()
	//nolint:staticcheck // See above.
	v6, _ := proc.NetTCP6() // missing without IPv6

	var all []listener
	var links []string                // the name of each listener's socket in /proc/PID/fd
	owners := make(map[string]string) // by link
	for _, socket := range append(v4, v6...) {
		if addr, ok := netip.AddrFromSlice(socket.LocalAddr); ok && socket.St == unix.BPF_TCP_LISTEN {
			link := fmt.Sprintf("socket:[%d]", socket.Inode)
			all = append(all, listener{addr: addr.Unmap(), port: uint16(socket.LocalPort)})
			links = append(links, link)
			owners[link] = "" // findOwners fills in only the keys that exist
		}
	}

	if len(all) > 0 {
		h.findOwners(owners)
	}
	for i, link := range links {
		all[i].owner = owners[link]
	}
	return all
}

// findOwners fills in the names of the processes that own the sockets. The keys of the map are link
// targets of the form "socket:[INODE]".
func (h *host) findOwners(sockets map[string]string) {
	for _, process := range h.processes() {
		dir := h.path(fmt.Sprintf("/proc/%d/fd", process.pid))
		fds, err := os.ReadDir(dir)
		if err != nil {
			continue // it has exited, or belongs to another user
		}

		for _, fd := range fds {
			target, err := os.Readlink(dir + "/" + fd.Name())
			if _, ok := sockets[target]; ok && err == nil {
				sockets[target] = process.comm
			}
		}
	}
}

// otherServers lists other NFS servers and related programs by process name.
var otherServers = map[string]finding{
	"ganesha.nfsd": {
		status: api.FindingWarning,
		found:  "NFS-Ganesha is running (ganesha.nfsd).",
		advice: "Once its clients have moved, stop it if Holdfast needs the same port: " +
			"systemctl disable --now nfs-ganesha.",
	},
	"rpcbind": {
		status: api.FindingOK,
		found:  "rpcbind is running.",
		advice: "It directs NFSv3 clients to Holdfast.",
	},
	"unfsd": {
		status: api.FindingWarning,
		found:  "UNFS3 is running (unfsd).",
		advice: "Stop it if Holdfast needs the same port.",
	},
	"corosync": {
		status: api.FindingOK,
		found:  "Corosync is running.",
		advice: "Do not let Pacemaker manage Holdfast or its addresses: both would move them.",
	},
}

func checkServers(_ context.Context, machine *host, _ *Config) []finding {
	var all []finding
	if threads, err := strconv.Atoi(machine.read("/proc/fs/nfsd/threads")); err == nil && threads > 0 {
		all = append(all, finding{
			status: api.FindingWarning,
			found:  fmt.Sprintf("The kernel's NFS server is running with %d threads.", threads),
			advice: "If it has clients, leave it running: form the cluster, and `holdfast switch` takes them over. " +
				"Otherwise: systemctl disable --now nfs-server rpc-statd.",
		})
	}

	seen := make(map[string]bool)
	for _, process := range machine.processes() {
		if server, ok := otherServers[process.comm]; ok && !seen[process.comm] {
			seen[process.comm] = true
			all = append(all, server)
		}
	}

	if all == nil {
		all = append(all, fine("There are none."))
	}
	return all
}
