package metrics

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"time"

	"holdfast/internal/base/inbound"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/prometheus/common/expfmt"
)

const (
	requestTimeout = 5 * time.Second
	// maxConcurrentScrapes limits the load that constant scraping puts on a node.
	maxConcurrentScrapes = 2
	// maxConns and maxPerSource limit the connections. Beyond these limits the oldest connection is
	// closed.
	maxConns, maxPerSource = 64, 16
	// maxHeaderBytes leaves space for the tokens that proxies add.
	maxHeaderBytes = 16 << 10
)

// Handler serves GET /metrics with the metrics of the collectors and of the process.
func Handler(log *slog.Logger, from ...prometheus.Collector) http.Handler {
	options := promhttp.HandlerOpts{
		ErrorLog:            slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		MaxRequestsInFlight: maxConcurrentScrapes,
	}

	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry(from), options))
	return mux
}

// Write writes the text that Handler would serve.
func Write(w io.Writer, from ...prometheus.Collector) error {
	families, err := registry(from).Gather()
	if err != nil {
		return fmt.Errorf("collect the metrics: %w", err)
	}

	for _, family := range families {
		if _, err := expfmt.MetricFamilyToText(w, family); err != nil {
			return fmt.Errorf("write the metrics: %w", err)
		}
	}
	return nil
}

func registry(from []prometheus.Collector) *prometheus.Registry {
	all := prometheus.NewRegistry()
	all.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	all.MustRegister(from...)
	return all
}

// Serve serves requests on listener until ctx is done, and then closes listener. It returns an
// error if listener fails.
func Serve(ctx context.Context, listener net.Listener, handler http.Handler, log *slog.Logger) error {
	// Keep-alive is off because a kept connection would be the oldest and could be evicted during a
	// scrape.
	server := inbound.HTTP{
		Limits: inbound.Limits{
			Name:        "metrics",
			Conns:       maxConns,
			PerSource:   maxPerSource,
			EvictOldest: true,
			Essential:   true,
		},
		Handler:      handler,
		HeaderBytes:  maxHeaderBytes,
		ReadTimeout:  requestTimeout,
		WriteTimeout: 2 * requestTimeout,
	}
	return server.Serve(ctx, listener, log)
}
