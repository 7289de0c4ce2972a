package activity

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// clockTolerance is the error that a sharedClock, or the reading of another node's, may have.
const clockTolerance = time.Second

// sharedClock is the time by which all nodes number their slots. It runs on the monotonic clock,
// and is corrected to the median of the nodes' wall clocks after each step.
type sharedClock struct {
	// agreed is set once a majority of the nodes has taken part in a correction.
	agreed atomic.Bool

	mu    sync.Mutex
	value time.Time
	setAt time.Time
}

func (c *sharedClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.value.Add(time.Since(c.setAt))
}

func (c *sharedClock) set(now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.value = now.Round(0) // a monotonic reading would hide the steps of the wall clock
	c.setAt = time.Now()
}

// clockVote says how far the two clocks of a node are ahead of this node's sharedClock.
type clockVote struct {
	wall, shared    time.Duration
	agreed, witness bool
}

// correct sets the clock by the votes of some of the nodes, which include this one. All nodes must
// pass them in the same order.
func (c *sharedClock) correct(votes []clockVote, nodes int) {
	majority := 2*len(votes) > nodes
	if !majority && c.agreed.Load() {
		return
	}

	var offsets []time.Duration
	var senior, witness *clockVote
	for i := range votes {
		vote := &votes[i]
		if vote.witness {
			witness = vote
			continue
		}
		offsets = append(offsets, vote.wall)
		if senior == nil || (vote.agreed && !senior.agreed) {
			senior = vote
		}
	}
	if senior == nil {
		return
	}

	// A single untrusted vote cannot move the median beyond the trusted ones.
	if witness != nil {
		offsets = append(offsets, witness.wall)
	}
	// A tie, as between the nodes of a pair, is decided in favor of the time used so far.
	if len(offsets)%2 == 0 {
		offsets = append(offsets, senior.shared)
	}

	slices.Sort(offsets)
	if median := offsets[len(offsets)/2]; median.Abs() > clockTolerance {
		c.set(c.now().Add(median))
	}
	c.agreed.Store(majority)
}
