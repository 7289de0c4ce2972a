package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Volume holds the metrics of one replica of a volume. Updating them does not allocate.
type Volume struct {
	name string
	// Read and Written count bytes of file data while this node is serving.
	Read, Written prometheus.Counter
	// Logged counts bytes of log entries.
	Logged prometheus.Counter
	// Lapses counts lease expirations.
	Lapses prometheus.Counter
	// Limited counts delayed requests by the labels export and client, one of which is empty.
	Limited *prometheus.CounterVec
	// Requests, Syncs, Applies and Takeovers record the duration of each such event.
	Requests, Syncs, Applies, Takeovers Durations
}

// Durations is a histogram or summary of durations.
type Durations struct {
	metric interface {
		prometheus.Collector
		prometheus.Observer
	}
}

// Observe records one duration.
func (d Durations) Observe(took time.Duration) { d.metric.Observe(took.Seconds()) }

// newVolume returns metrics initialized to zero.
func newVolume(name string) *Volume {
	labels := prometheus.Labels{"volume": name}
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help, ConstLabels: labels})
	}
	histogram := func(name, help string, buckets ...float64) Durations {
		options := prometheus.HistogramOpts{Name: name, Help: help, ConstLabels: labels, Buckets: buckets}
		return Durations{metric: prometheus.NewHistogram(options)}
	}

	return &Volume{
		name: name,
		Read: counter("holdfast_volume_read_bytes_total", "File data that clients have read from this node."),
		Written: counter("holdfast_volume_written_bytes_total",
			"File data that clients have written while this node was serving."),
		Logged: counter("holdfast_log_appended_bytes_total",
			"Size of the entries that this node has appended to the volume's log."),
		Lapses: counter("holdfast_lease_lapses_total",
			"How often this node, as leader, had to stop serving because too few other nodes responded in time."),
		Limited: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "holdfast_limited_requests_total", ConstLabels: labels,
			Help: "Requests that the rate limit of an export or of a client has delayed.",
		}, []string{"export", "client"}),
		Requests: Durations{metric: prometheus.NewSummary(prometheus.SummaryOpts{
			Name: "holdfast_volume_request_duration_seconds", ConstLabels: labels,
			Help: "Time from arrival to reply for all of the volume's requests.",
		})},
		Syncs: histogram("holdfast_log_sync_duration_seconds",
			"How long it took to write entries to the log and make them durable.",
			.00025, .001, .0025, .01, .025, .1, .25, 1, 10),
		Applies: histogram("holdfast_apply_duration_seconds", "How long it took to apply an entry to this node's copy.",
			.0001, .001, .01, .1, 1, 10),
		Takeovers: histogram("holdfast_takeover_duration_seconds",
			"How long a volume had no serving leader before this node took over. Includes planned moves.",
			.05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300),
	}
}

func (v *Volume) collect(to chan<- prometheus.Metric) {
	all := []prometheus.Collector{
		v.Read, v.Written, v.Logged, v.Lapses, v.Limited,
		v.Requests.metric, v.Syncs.metric, v.Applies.metric, v.Takeovers.metric,
	}
	for _, collector := range all {
		collector.Collect(to)
	}
}
