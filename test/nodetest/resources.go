package nodetest

import (
	"sync"

	"holdfast/internal/base/resources"
)

// Resources is what a node's kernel says about memory, CPU and pressure. By default, it describes
// an idle machine with 16 GiB. It is safe for concurrent use.
type Resources struct {
	mu   sync.Mutex
	edit func(*resources.Sample)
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
	if r.edit != nil {
		r.edit(&sample)
	}
	return sample
}
