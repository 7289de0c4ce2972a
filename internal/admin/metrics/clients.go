package metrics

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Protocol is one of those that clients speak.
type Protocol uint8

// The protocols.
const (
	NFS4 Protocol = iota
	NFS3
	Mount3
	NLM4
	protocols
)

var protocolNames = [protocols]string{"nfs4", "nfs3", "mount3", "nlm4"}

// operationNumbers is more than any of the protocols has procedures or operations.
const operationNumbers = 128

// latencyBuckets go from what memory answers at once to what a client calls a hang, in seconds.
var latencyBuckets = []float64{.0001, .00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 10}

// Clients counts what clients ask for: procedures of NFSv3, MOUNT and NLM, and of NFSv4 the
// operation that a compound is for. It also has what that comes to in each Volume. Counting takes
// some atomic additions, and no memory once an operation has been seen. A nil Clients counts
// nothing.
type Clients struct {
	name    func(Protocol, uint32) string
	took    *prometheus.HistogramVec
	errors  *prometheus.CounterVec
	seen    [protocols][operationNumbers]atomic.Pointer[operation]
	dropped prometheus.Counter
	volumes sync.Map // of *Volume, by name
}

type operation struct {
	name string
	took prometheus.Observer
}

// NewClients returns a counter that has seen nothing yet. name says how operations are called.
func NewClients(name func(p Protocol, number uint32) string) *Clients {
	labels := []string{"protocol", "operation"}
	return &Clients{
		name: name,
		took: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "holdfast_nfs_operation_duration_seconds", Buckets: latencyBuckets,
			Help: "How long requests took from their arrival to their answer.",
		}, labels),
		errors: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "holdfast_nfs_errors_total",
			Help: "Answers with a status that is not OK. Some are usual: one is that a file does not exist.",
		}, append(labels, "status")),
		dropped: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "holdfast_nfs_dropped_total",
			Help: "Requests without an answer, as this node ceased to serve. Clients repeat them.",
		}),
	}
}

// Answered counts a request and its answer; an empty status is OK.
func (c *Clients) Answered(p Protocol, number uint32, took time.Duration, status string) {
	if c == nil {
		return
	}
	op := c.operation(p, number)
	op.took.Observe(took.Seconds())
	if status != "" {
		c.errors.WithLabelValues(protocolNames[p], op.name, status).Inc()
	}
}

// Dropped counts a request that was not answered.
func (c *Clients) Dropped() {
	if c != nil {
		c.dropped.Inc()
	}
}

// Expect has the figures of an operation begin at zero. Prometheus sees no increase in the first
// value of a series.
func (c *Clients) Expect(p Protocol, number uint32) {
	if c != nil {
		c.operation(p, number)
	}
}

// Volume returns new figures of a volume, which are told in place of any others of that name.
func (c *Clients) Volume(name string) *Volume {
	v := newVolume(name)
	if c != nil {
		c.volumes.Store(name, v)
	}
	return v
}

// Forget has the figures of a volume told no more.
func (c *Clients) Forget(v *Volume) {
	if c != nil {
		c.volumes.CompareAndDelete(v.name, v)
	}
}

func (c *Clients) operation(p Protocol, number uint32) *operation {
	at := &c.seen[p][min(number, operationNumbers-1)]
	if op := at.Load(); op != nil {
		return op
	}
	name := c.name(p, number)
	op := &operation{name, c.took.WithLabelValues(protocolNames[p], name)}
	at.Store(op)
	return op
}

// Describe implements prometheus.Collector. What there is depends on the volumes, so nothing is
// promised.
func (c *Clients) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *Clients) Collect(to chan<- prometheus.Metric) {
	c.took.Collect(to)
	c.errors.Collect(to)
	c.dropped.Collect(to)
	for _, v := range c.volumes.Range {
		v.(*Volume).collect(to)
	}
}
