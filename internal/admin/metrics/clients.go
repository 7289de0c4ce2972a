package metrics

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Protocol identifies a client protocol.
type Protocol uint8

// The protocols.
const (
	NFS4 Protocol = iota
	NFS3
	Mount3
	NLM4
	Rquota
	NFSACL
	protocolCount
)

var protocolNames = [protocolCount]string{"nfs4", "nfs3", "mount3", "nlm4", "rquota", "nfsacl3"}

// operationNumbers is an upper bound on the procedure and operation numbers of all protocols.
const operationNumbers = 128

// latencyBuckets are the histogram buckets, in seconds. They range from the latency of a cache hit
// to a delay that a client perceives as a hang.
var latencyBuckets = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10}

// Clients counts client requests: the procedures of NFSv3, MOUNT and NLM, and the main operation of
// each NFSv4 compound. It also holds the metrics of each Volume. Counting costs a few atomic
// additions and does not allocate once an operation has been seen. A nil Clients counts nothing.
type Clients struct {
	operationName func(Protocol, uint32) string
	latencies     *prometheus.HistogramVec
	errors        *prometheus.CounterVec
	operations    [protocolCount][operationNumbers]atomic.Pointer[operation]
	dropped       prometheus.Counter
	volumes       sync.Map // volume name to *Volume
}

type operation struct {
	name    string
	latency prometheus.Observer
}

// NewClients returns an empty Clients. name returns the name of an operation.
func NewClients(name func(protocol Protocol, number uint32) string) *Clients {
	labels := []string{"protocol", "operation"}
	return &Clients{
		operationName: name,
		latencies: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "holdfast_nfs_operation_duration_seconds", Buckets: latencyBuckets,
			Help: "Time from the arrival of a request to its reply.",
		}, labels),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "holdfast_nfs_errors_total",
			Help: "Replies with a status other than OK. Some are normal, such as a file not existing.",
		}, append(labels, "status")),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "holdfast_nfs_dropped_requests_total",
			Help: "Requests left unanswered because this node stopped serving. Clients retry them.",
		}),
	}
}

// CountAnswered counts a request and its reply. number is that of the procedure or the NFSv4
// operation. An empty status means OK.
func (c *Clients) CountAnswered(protocol Protocol, number uint32, took time.Duration, status string) {
	if c == nil {
		return
	}

	op := c.operation(protocol, number)
	op.latency.Observe(took.Seconds())
	if status != "" {
		c.errors.WithLabelValues(protocolNames[protocol], op.name, status).Inc()
	}
}

// CountDropped counts a request that was not answered.
func (c *Clients) CountDropped() {
	if c != nil {
		c.dropped.Inc()
	}
}

// InitOperation initializes an operation's metrics to zero, because Prometheus does not count the
// first value of a series as an increase.
func (c *Clients) InitOperation(protocol Protocol, number uint32) {
	if c != nil {
		c.operation(protocol, number)
	}
}

// RegisterVolume returns new metrics for a volume. They replace any existing metrics of the same
// name.
func (c *Clients) RegisterVolume(name string) *Volume {
	volume := newVolume(name)
	if c != nil {
		c.volumes.Store(name, volume)
	}
	return volume
}

// Forget stops exporting a volume's metrics, unless newer ones of the same name have replaced them.
func (c *Clients) Forget(volume *Volume) {
	if c != nil {
		c.volumes.CompareAndDelete(volume.name, volume)
	}
}

// operation returns the metrics of an operation, and creates them at its first use.
func (c *Clients) operation(protocol Protocol, number uint32) *operation {
	// Numbers that no protocol defines share the last slot.
	slot := &c.operations[protocol][min(number, operationNumbers-1)]
	if op := slot.Load(); op != nil {
		return op
	}

	name := c.operationName(protocol, number)
	op := &operation{name: name, latency: c.latencies.WithLabelValues(protocolNames[protocol], name)}
	slot.Store(op)
	return op
}

// Describe implements prometheus.Collector. It sends no descriptors because the set of metrics
// depends on the volumes.
func (c *Clients) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *Clients) Collect(to chan<- prometheus.Metric) {
	c.latencies.Collect(to)
	c.errors.Collect(to)
	c.dropped.Collect(to)
	for _, volume := range c.volumes.Range {
		volume.(*Volume).collect(to)
	}
}
