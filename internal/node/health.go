package node

import (
	"context"
	"fmt"

	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/network/health"
	"holdfast/internal/node/readiness"
	"holdfast/internal/server/backing"
)

// serveHealth serves health checks for load balancers, if the node's configuration file enables
// them.
func (n *Node) serveHealth() error {
	if n.local.Health == "" {
		return nil
	}

	listener, err := platform.Listen(n.ctx, "tcp", n.local.Health)
	if err != nil {
		return fmt.Errorf("listen for health checks (`health` in the node's configuration file): %w", err)
	}

	probes := health.Probes{
		"/live": health.Cached(func(context.Context) error { return n.checkAlive() }),
		"/ready": health.Cached(func(ctx context.Context) error {
			return readiness.Check(ctx, n.Status(ctx, true /* local */), n.state(), n.peers)
		}),
	}
	n.work.Go(func() { n.fail(health.Serve(n.ctx, listener, n.volumeHealth, probes, n.log)) })
	return nil
}

// volumeHealth returns the health of every volume on this node.
func (n *Node) volumeHealth() []health.Volume {
	state := n.state()
	var all []health.Volume
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		serving, why := n.servesHere(vol)
		all = append(all, health.Volume{ID: uint64(vol.ID), Name: vol.Spec.Name, Serving: serving, Why: why})
	}
	return all
}

// servesHere reports whether this node serves a volume's clients, and otherwise why not.
func (n *Node) servesHere(vol *cluster.Volume) (serving bool, why string) {
	server := n.server(vol.ID)
	if server == nil {
		return false, backing.Of(&vol.Spec).WhyAbsent()
	}

	serving = server.KeepsClients()
	leader, _ := server.Leader()
	switch {
	case serving && vol.Spec.NodePort != 0 && !n.nodePorts.IsOpen(vol.ID):
		return false, "the node port is not open"
	case serving:
		return true, ""
	case leader == 0:
		return false, "no leader"
	case leader == n.id.Node:
		return false, "the lease is interrupted"
	default:
		return false, "led by node " + n.nodeName(leader)
	}
}
