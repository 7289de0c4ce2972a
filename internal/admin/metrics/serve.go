package metrics

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"holdfast/internal/base/inbound"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

const (
	requestTimeout = 5 * time.Second
	// scrapesAtOnce bounds what those cost a node who ask all the time.
	scrapesAtOnce = 2
	// maxConns and maxPerSource bound the connections; beyond them the oldest one is closed.
	maxConns, maxPerSource = 64, 16
	// maxHeaderBytes leaves room for the tokens that proxies add.
	maxHeaderBytes = 16 << 10
)

// Handler answers GET /metrics with what the collectors have, and with figures of the process.
func Handler(log *slog.Logger, from ...prometheus.Collector) http.Handler {
	all := prometheus.NewRegistry()
	all.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	all.MustRegister(from...)
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(all, promhttp.HandlerOpts{
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn), MaxRequestsInFlight: scrapesAtOnce,
	}))
	return mux
}

// Serve answers on ln until ctx ends, and then closes it. It returns an error if ln fails.
func Serve(ctx context.Context, ln net.Listener, h http.Handler, log *slog.Logger) error {
	// Connections are not kept: a kept one would be the oldest, and be evicted during a scrape.
	return inbound.HTTP{
		Limits:  inbound.Limits{Name: "metrics", Conns: maxConns, PerSource: maxPerSource, EvictOldest: true, Essential: true},
		Handler: h, HeaderBytes: maxHeaderBytes, ReadTimeout: requestTimeout, WriteTimeout: 2 * requestTimeout,
	}.Serve(ctx, ln, log)
}
