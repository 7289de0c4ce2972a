// Package shutdownview tells a machine that is shutting down who has mounted which volumes. Package
// admin/shutdown decides from that how long its node must keep running.
package shutdownview

import (
	"context"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/peers"
	"holdfast/internal/admin/shutdown"
	"holdfast/internal/base/pace"
	"holdfast/internal/base/platform"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
)

// Config configures a Viewer.
type Config struct {
	Self  uint64
	Name  string
	State func() *cluster.State
	Peers *peers.Peers
	Pace  *pace.Meter
	// Raft returns the status of this node's replica in a Raft group, or zero if none is open.
	Raft func(group uint32) core.Status
}

// Viewer answers for one node. It is safe for concurrent use.
type Viewer struct {
	cfg          Config
	shuttingDown atomic.Bool // the machine has announced its shutdown
}

// New returns a Viewer.
func New(cfg Config) *Viewer { return &Viewer{cfg: cfg} }

// View implements peerapi.OpShutdown.
func (v *Viewer) View(ctx context.Context, announce bool) (shutdown.View, error) {
	if announce {
		v.shuttingDown.Store(true)
	}

	state := v.cfg.State()
	hosts := nodeHosts(ctx, state)
	view := shutdown.View{Self: shutdown.Machine{Node: v.cfg.Name, ShuttingDown: v.shuttingDown.Load()}}

	// A replica on a hung disk is slow to give its status, and such delays must not add up.
	groups := wait.Each(state.Volumes, func(volume cluster.Volume) core.Status { return v.cfg.Raft(volume.ID) })
	for i := range state.Volumes {
		recorded := &state.Volumes[i]
		volume := shutdown.Volume{Name: recorded.Spec.Name, Servers: serversOf(&recorded.Spec, hosts)}
		volume.Voters, volume.Joint = votersOf(state, recorded, groups[i])
		view.Volumes = append(view.Volumes, volume)
	}

	table, _ := os.ReadFile("/proc/self/mounts") // without it, the other machines do not wait
	for _, mount := range shutdown.MountsOf(string(table), view.Volumes) {
		view.Self.Mounts = append(view.Self.Mounts, mount.Volume)
	}
	if announce {
		view.Others = v.otherMachines(ctx, state)
	}
	return view, nil
}

// votersOf names the nodes that vote for a volume, of which raft describes this node's replica.
// joint means that they are the old and the new voters together.
func votersOf(state *cluster.State, volume *cluster.Volume, raft core.Status) (names []string, joint bool) {
	// A failover group runs while the cluster has its majority.
	if volume.OnGroup() {
		for _, node := range state.Nodes {
			names = append(names, node.Name)
		}
		return names, false
	}

	// During a move, only the Raft group knows whether the new members vote yet.
	var numbers []uint64
	for _, member := range slices.Concat(raft.Voters, raft.Outgoing) {
		numbers = append(numbers, member.Node())
	}
	if len(numbers) == 0 {
		numbers = volume.Members
	}

	for _, node := range state.Nodes {
		if slices.Contains(numbers, node.Number) {
			names = append(names, node.Name)
		}
	}
	return names, raft.Joint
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
func (v *Viewer) otherMachines(ctx context.Context, state *cluster.State) (machines []shutdown.Machine) {
	// A machine that is stopping its programs may be slow.
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second+v.cfg.Pace.Allowance())
	defer cancel()

	answers := wait.Each(state.Nodes, func(node cluster.Node) *shutdown.Machine {
		peer, err := v.cfg.Peers.StatusClient(node.Number, "" /* by */)
		if err != nil || node.Number == v.cfg.Self {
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
