package node

import (
	"net"

	"holdfast/internal/metrics"
)

// serveMetrics answers Prometheus, unless the node's file says otherwise. Volumes are served
// without it, too: a port that is taken is no reason for a node to stay down.
func (n *Node) serveMetrics() {
	if n.local.Metrics == "" {
		return
	}
	ln, err := net.Listen("tcp", n.local.Metrics)
	if err != nil {
		n.log.Warn("there are no metrics; correct `metrics` in the node's file, and restart the service", "err", err)
		return
	}
	n.log.Info("metrics are served", "address", ln.Addr().String())
	h := metrics.Handler(n.log, n.clients, &metrics.Status{Of: n.Status})
	n.work.Go(func() { n.fail(metrics.Serve(n.ctx, ln, h, n.log)) })
}
