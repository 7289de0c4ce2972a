package node

import (
	"fmt"
	"net"

	"holdfast/internal/network/health"
	"holdfast/internal/node/backing"
)

// serveHealth serves health checks for load balancers, if the node's configuration file enables
// them.
func (n *Node) serveHealth() error {
	if n.local.Health == "" {
		return nil
	}
	ln, err := net.Listen("tcp", n.local.Health)
	if err != nil {
		return fmt.Errorf("listen for health checks (`health` in the node's configuration file): %w", err)
	}
	n.work.Go(func() { n.fail(health.Serve(n.ctx, ln, n.volumeHealth, n.log)) })
	return nil
}

// volumeHealth returns the health of every volume on this node.
func (n *Node) volumeHealth() []health.Volume {
	s := n.state()
	var all []health.Volume
	for i := range s.Volumes {
		v := &s.Volumes[i]
		h := health.Volume{ID: uint64(v.ID), Name: v.Spec.Name, Why: backing.Of(&v.Spec).WhyAbsent()}
		if svc := n.server(v.ID); svc != nil {
			h.Serving = svc.IsServing()
			leader := svc.Leader()
			switch {
			case h.Serving && v.Spec.NodePort != 0 && !n.nodePorts.IsOpen(v.ID):
				h.Serving, h.Why = false, "the node port is not open"
			case h.Serving:
				h.Why = ""
			case leader == 0:
				h.Why = "no leader"
			case leader == n.id.Node:
				h.Why = "the lease is interrupted"
			default:
				h.Why = "led by node " + n.nodeName(leader)
			}
		}
		all = append(all, h)
	}
	return all
}
