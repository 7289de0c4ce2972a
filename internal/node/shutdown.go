package node

import (
	"context"
	"net/http"
	"os"
	"slices"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/admin/shutdown"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// shutdownView implements peerapi.OpShutdown.
func (n *Node) shutdownView(ctx context.Context, announce bool) (shutdown.View, error) {
	if announce {
		n.shuttingDown.Store(true)
	}

	state := n.state()
	view := shutdown.View{Self: shutdown.Machine{Node: n.id.Name, ShuttingDown: n.shuttingDown.Load()}}
	for i := range state.Volumes {
		spec := &state.Volumes[i].Spec
		volume := shutdown.Volume{Name: spec.Name, Servers: spec.MountAddrs()}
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
