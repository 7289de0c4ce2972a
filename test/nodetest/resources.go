package nodetest

import (
	"sync"

	"holdfast/internal/base/resources"
)

// Resources is what a node's kernel says about memory, CPU and pressure. By default, it describes
// an idle machine with 16 GiB. It is safe for concurrent use.
type Resources struct {
	mu      sync.Mutex
	edit    func(*resources.Sample)
	quota   float64 // in CPUs, or 0
	periods uint64  // in which the quota was used up
}

// Set makes edit change each of the node's samples, so that it can derive counters from the time.
// nil restores the default.
func (r *Resources) Set(edit func(*resources.Sample)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.edit = edit
}

func (r *Resources) sample() resources.Sample {
	r.mu.Lock()
	defer r.mu.Unlock()

	sample := resources.Sample{Memory: resources.Memory{Machine: 16 << 30}}
	if r.quota > 0 {
		r.periods++
		sample.CPU = resources.CPU{Quota: r.quota, Periods: r.periods, ThrottledPeriods: r.periods}
	}
	if r.edit != nil {
		r.edit(&sample)
	}
	return sample
}

func (r *Resources) setQuota(quota float64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.quota = quota
}
