package node

import (
	"holdfast/internal/admin/metrics"
	"holdfast/internal/cluster/config"
	"net"
)

// serveMetrics serves Prometheus metrics, unless the node's configuration file disables them.
func (n *Node) serveMetrics() {
	if address := n.local.Metrics; address != "" {
		n.serveOptional(&n.metricsPort, "metrics", address, address == config.DefaultMetrics, func(ln net.Listener) error {
			return metrics.Serve(n.ctx, ln, metrics.Handler(n.log, n.clients, &metrics.Status{Of: n.Status}), n.log)
		})
	}
}
