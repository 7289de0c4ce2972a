package node

import (
	"net"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

// metricsRetry is how soon a node tries again to get the port for its metrics.
const metricsRetry = 2 * time.Second

const metricsSetting = "`metrics` in the node's file"

// serveMetrics answers Prometheus, unless the node's file says otherwise. Volumes are served
// without it, too: a port that is taken is no reason for a node to stay down.
func (n *Node) serveMetrics() {
	if n.local.Metrics == "" {
		return
	}
	ln, err := net.Listen("tcp", n.local.Metrics)
	if err != nil {
		n.noMetrics.Store(new(err.Error()))
		if n.local.Metrics != config.DefaultMetrics { // which several nodes on one machine share
			n.problems.Note(api.FaultNotInEffect, metricsSetting, err)
		}
		n.log.Warn("there are no metrics until this address can be had; if it is wrong, correct `metrics` in the node's file, and restart the service", "err", err)
	}
	n.work.Go(func() {
		for err != nil {
			if wait.Pause(n.ctx, wait.UntilBeat(metricsRetry)); n.ctx.Err() != nil {
				return
			}
			ln, err = net.Listen("tcp", n.local.Metrics)
		}
		n.noMetrics.Store(nil)
		n.problems.Forget(metricsSetting)
		n.log.Info("metrics are served", "address", ln.Addr().String())
		n.fail(metrics.Serve(n.ctx, ln, metrics.Handler(n.log, n.clients, &metrics.Status{Of: n.Status}), n.log))
	})
}
