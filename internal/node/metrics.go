package node

import (
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"holdfast/internal/admin/metrics"
)

// serveMetrics serves Prometheus metrics, unless the node's configuration file disables them.
func (n *Node) serveMetrics() {
	if n.local.Metrics == "" {
		return
	}

	run := n.metricsPort.Open(n.ctx, func(listener net.Listener) error {
		handler := metrics.Handler(n.log, collectorsOf(n)...)
		return metrics.Serve(n.ctx, listener, handler, n.log)
	})
	n.work.Go(func() { n.fail(run()) })
}

// collectorsOf returns the sources of a node's metrics.
func collectorsOf(n *Node) []prometheus.Collector {
	return []prometheus.Collector{
		n.clientMetrics,
		&metrics.Status{Of: n.Status},
		&metrics.Resources{Kernel: n.resources, Stalled: n.pace.Stalled},
	}
}
