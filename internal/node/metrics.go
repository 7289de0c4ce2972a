package node

import (
	"net"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/config"
)

// metricsRetry is the delay between attempts to listen on the metrics port.
const metricsRetry = 2 * time.Second

const metricsSetting = "`metrics` in the node's configuration file"

// serveMetrics serves Prometheus metrics, unless the node's configuration file disables them. If
// the port is in use, it retries in the background, because missing metrics are no reason to stop
// serving volumes.
func (n *Node) serveMetrics() {
	if n.local.Metrics == "" {
		return
	}
	ln, err := net.Listen("tcp", n.local.Metrics)
	if err != nil {
		n.metricsProblem.Store(new(err.Error()))
		if n.local.Metrics != config.DefaultMetrics { // a conflict on the default address is expected when several nodes share a machine
			n.problems.Note(api.FaultNotInEffect, metricsSetting, err)
		}
		n.log.Warn("metrics are unavailable until this address can be bound; if it is wrong, correct `metrics` in the node's configuration file and restart the service", "err", err)
	}
	n.work.Go(func() {
		for err != nil {
			if wait.Pause(n.ctx, wait.UntilBeat(metricsRetry)); n.ctx.Err() != nil {
				return
			}
			ln, err = net.Listen("tcp", n.local.Metrics)
		}
		n.metricsProblem.Store(nil)
		n.problems.Forget(metricsSetting)
		n.log.Info("serving metrics", "address", ln.Addr().String())
		n.fail(metrics.Serve(n.ctx, ln, metrics.Handler(n.log, n.clients, &metrics.Status{Of: n.Status}), n.log))
	})
}
