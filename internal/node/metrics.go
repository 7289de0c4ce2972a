package node

import (
	"holdfast/internal/admin/metrics"
	"holdfast/internal/cluster/config"
	"net"
)

// serveMetrics serves Prometheus metrics, unless the node's configuration file disables them.
func (n *Node) serveMetrics() {
	address := n.local.Metrics
	if address == "" {
		return
	}

	isDefault := address == config.DefaultMetrics
	n.serveOptional(&n.metricsPort, "metrics", address, isDefault, func(listener net.Listener) error {
		handler := metrics.Handler(n.log, n.clientMetrics, &metrics.Status{Of: n.Status})
		return metrics.Serve(n.ctx, listener, handler, n.log)
	})
}
