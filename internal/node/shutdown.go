package node

import (
	"context"
	"net/http"
	"os"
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
	view := shutdown.View{Nodes: len(state.Nodes)}
	for i := range state.Volumes {
		view.Servers = append(view.Servers, state.Volumes[i].Spec.MountAddrs()...)
	}

	table, _ := os.ReadFile("/proc/self/mounts") // without it, the other machines do not wait
	view.Self = shutdown.Machine{
		Node:         n.id.Name,
		ShuttingDown: n.shuttingDown.Load(),
		Mounts:       len(shutdown.MountsOf(string(table), view.Servers)) > 0,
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
