package activity

import (
	"maps"
	"slices"
	"sync"
	"time"

	"holdfast/client/api"
)

const (
	// StepLength is the period of one point in the history.
	StepLength = 10 * time.Second
	// retention is the length of the history.
	retention = time.Hour
	// minKnown is the part of a step for which the load must be known to give a point.
	minKnown = StepLength / 5
)

// Step is the load of one volume during the part of a step for which a node led it.
type Step struct {
	// End is when the step ended, relative to the start of the Service or, in a reply, to now.
	End time.Duration `json:"end"`
	// Led is how long the node led the volume during the step.
	Led time.Duration `json:"led"`
	Counts
}

// history holds this node's steps of the last hour.
type history struct {
	mu    sync.Mutex
	steps map[uint32][]Step // by volume, oldest first
}

// add stores the steps that ended at the given time, and drops those that are an hour older.
func (h *history) add(end time.Duration, steps map[uint32]Step) {
	h.mu.Lock()
	defer h.mu.Unlock()

	for volume, step := range steps {
		step.End = end
		h.steps[volume] = append(h.steps[volume], step)
	}

	for volume, all := range h.steps {
		firstKept := slices.IndexFunc(all, func(s Step) bool { return end-s.End < retention })
		if firstKept >= 0 {
			h.steps[volume] = all[firstKept:]
		} else {
			delete(h.steps, volume)
		}
	}
}

// of returns a volume's steps, with times relative to now.
func (h *history) of(volume uint32, now time.Duration) []Step {
	h.mu.Lock()
	defer h.mu.Unlock()

	steps := slices.Clone(h.steps[volume])
	for i := range steps {
		steps[i].End -= now
	}
	return steps
}

// points adds up the steps of several nodes, whose End is relative to now, and returns the sums
// oldest first. The end of each step is rounded to a multiple of StepLength on this node's clock,
// which changes nothing if the nodes' clocks agree.
func points(steps []Step, now time.Time) []api.HistoryPoint {
	sums := map[int64]Step{} // by the end of the step, in Unix seconds
	for _, step := range steps {
		end := now.Add(step.End).Round(StepLength).Unix()
		sums[end] = sums[end].plus(step)
	}

	points := []api.HistoryPoint{}
	for _, end := range slices.Sorted(maps.Keys(sums)) {
		// The counts are divided by the time for which the reporting nodes led the volume, rather
		// than by StepLength, because the load during the rest of the step is unknown.
		if sum := sums[end]; sum.Led >= minKnown {
			points = append(points, api.HistoryPoint{Time: time.Unix(end, 0).UTC(), Load: sum.load(sum.Led)})
		}
	}
	return points
}

func (s Step) plus(other Step) Step {
	s.Led += other.Led
	s.add(&other.Counts)
	return s
}
