package node

import (
	"context"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/shutdown"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// shutdownView implements peerapi.OpShutdown.
func (n *Node) shutdownView(ctx context.Context, announce bool) (shutdown.View, error) {
	if announce {
		n.shuttingDown.Store(true)
	}

	state := n.state()
	hosts := nodeHosts(ctx, state)
	view := shutdown.View{Self: shutdown.Machine{Node: n.id.Name, ShuttingDown: n.shuttingDown.Load()}}
	for i := range state.Volumes {
		spec := &state.Volumes[i].Spec
		volume := shutdown.Volume{Name: spec.Name, Servers: serversOf(spec, hosts)}
		for _, node := range state.Nodes {
			// A failover group runs while the cluster has its majority.
			if spec.Group != "" || slices.Contains(state.Volumes[i].Members, node.Number) {
				volume.Voters = append(volume.Voters, node.Name)
			}
		}
		view.Volumes = append(view.Volumes, volume)
	}

	table, _ := os.ReadFile("/proc/self/mounts") // without it, the other machines do not wait
	for _, mount := range shutdown.MountsOf(string(table), view.Volumes) {
		view.Self.Mounts = append(view.Self.Mounts, mount.Volume)
	}
	if announce {
		view.Others = n.otherMachines(ctx, state)
	}
	return view, nil
}

// nodeHosts returns the addresses at which this machine is known to reach a node.
func nodeHosts(ctx context.Context, state *cluster.State) []netip.Addr {
	hosts := []netip.Addr{netip.AddrFrom4([4]byte{127, 0, 0, 1}), netip.IPv6Loopback()}
	own, _ := platform.Addrs(ctx) // the other addresses are still of use
	for _, prefix := range own {
		hosts = append(hosts, prefix.Addr())
	}

	for _, node := range state.Nodes {
		if peer, err := netip.ParseAddrPort(node.Peer); err == nil {
			hosts = append(hosts, peer.Addr())
		}
	}
	return hosts
}

// serversOf returns the addresses that a mount of a volume can have. hosts is the result of
// nodeHosts, on which a node port and a listener without an address can be mounted.
func serversOf(spec *config.VolumeSpec, hosts []netip.Addr) []netip.AddrPort {
	servers := spec.MountAddrs()
	var ports []uint16
	if spec.NodePort != 0 {
		ports = append(ports, spec.NodePort)
	}
	if listen := spec.MountAddr(); listen.Addr().IsUnspecified() {
		ports = append(ports, listen.Port())
	}

	for _, port := range ports {
		for _, host := range hosts {
			servers = append(servers, netip.AddrPortFrom(host, port))
		}
	}
	return servers
}

// otherMachines asks the other nodes about their machines, and leaves out those that do not answer.
func (n *Node) otherMachines(ctx context.Context, state *cluster.State) (machines []shutdown.Machine) {
	// A machine that is stopping its programs may be slow.
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second+n.pace.Allowance())
	defer cancel()

	answers := wait.Each(state.Nodes, func(node cluster.Node) *shutdown.Machine {
		peer, err := n.peers.StatusClient(node.Number, "" /* by */)
		if err != nil || node.Number == n.id.Node {
			return nil
		}

		view, err := peerapi.OpShutdown.Call(ctx, peer.Conn, false /* announce */)
		switch {
		case apiserver.StatusOf(err) == http.StatusNotFound:
			return &shutdown.Machine{Node: node.Name} // it runs an earlier release
		case err != nil:
			return nil
		}
		return &view.Self
	})

	for _, answer := range answers {
		if answer != nil {
			machines = append(machines, *answer)
		}
	}
	return machines
}
