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
	// maxBatch is the number of volumes' totals after which a Batch ends, so that a node that has
	// just started receives the history in pieces, even over a slow link.
	maxBatch = 4096
)

// Step holds the load of the volumes that a node led during one step. It never changes.
type Step struct {
	// Number counts the steps since the start of the source. Steps without volumes are omitted.
	Number int64 `json:"number"`
	// Idle lists the volumes that the node led throughout, without any request.
	Idle   []uint32 `json:"idle,omitempty"`
	Totals []Total  `json:"totals,omitempty"`
}

// Total is the load of one volume during the part of a step for which a node led it.
type Total struct {
	Volume uint32        `json:"volume"`
	Led    time.Duration `json:"led"`
	Counts
}

// Cursor maps each known source to the number of its first unknown step.
type Cursor map[uint64]int64

// Batch holds the steps that follow a Cursor.
type Batch struct {
	Sources []Excerpt `json:"sources,omitempty"`
	More    bool      `json:"more,omitempty"` // the batch was cut short
}

// Excerpt holds consecutive steps of one source.
type Excerpt struct {
	Source uint64        `json:"source"`
	Age    time.Duration `json:"age"` // the time since step 0 began
	Steps  []Step        `json:"steps"`
}

// source is one run of a node's process.
type source struct {
	start time.Time // on this node's monotonic clock
	steps []Step    // ascending, and never empty
}

func (s *source) next() int64 { return s.steps[len(s.steps)-1].Number + 1 }

// history holds the last hour of all sources. The zero value is empty.
type history struct {
	mu      sync.Mutex
	sources map[uint64]*source
}

// add stores the steps that are new. Each of them also renews the estimate of the source's start,
// because clocks drift.
func (h *history) add(e Excerpt) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.sources == nil {
		h.sources = map[uint64]*source{}
	}
	for _, step := range e.Steps {
		s := h.sources[e.Source]
		if s == nil {
			s = new(source)
			h.sources[e.Source] = s
		} else if step.Number < s.next() {
			continue
		}
		s.start, s.steps = time.Now().Add(-e.Age), append(s.steps, step)
	}
}

// expire drops the steps that ended more than an hour ago.
func (h *history) expire() {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.sources, func(_ uint64, s *source) bool {
		s.steps = slices.DeleteFunc(s.steps, func(step Step) bool { return s.expired(step.Number) })
		return len(s.steps) == 0
	})
}

func (s *source) expired(number int64) bool {
	return time.Since(s.start)-time.Duration(number+1)*StepLength >= retention
}

func (h *history) cursor() Cursor {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := Cursor{}
	for id, s := range h.sources {
		c[id] = s.next()
	}
	return c
}

func (h *history) after(c Cursor) (b Batch) {
	h.mu.Lock()
	defer h.mu.Unlock()
	size := 0
	for id, s := range h.sources {
		e := Excerpt{Source: id, Age: time.Since(s.start)}
		for _, step := range s.steps {
			switch {
			case step.Number < c[id] || s.expired(step.Number):
			case size >= maxBatch:
				b.More = true
			default:
				e.Steps, size = append(e.Steps, step), size+len(step.Idle)+len(step.Totals)
			}
		}
		if e.Steps != nil {
			b.Sources = append(b.Sources, e)
		}
	}
	return b
}

// points returns a volume's history, given the time of day. Each source is shifted to the nearest
// multiple of a step, which changes nothing if the clocks agree.
func (h *history) points(volume uint32, now time.Time) []api.HistoryPoint {
	sums := map[int64]Total{} // by the end of the step, in Unix seconds
	h.mu.Lock()
	for _, s := range h.sources {
		start := now.Add(-time.Since(s.start)).Round(StepLength)
		for _, step := range s.steps {
			end := start.Add(time.Duration(step.Number+1) * StepLength).Unix()
			sum := sums[end]
			if slices.Contains(step.Idle, volume) {
				sum.Led += StepLength
			}
			for i := range step.Totals {
				if t := &step.Totals[i]; t.Volume == volume {
					sum.Led += t.Led
					sum.add(&t.Counts)
				}
			}
			sums[end] = sum
		}
	}
	h.mu.Unlock()
	points := []api.HistoryPoint{}
	for _, end := range slices.Sorted(maps.Keys(sums)) {
		if sum := sums[end]; sum.Led >= minKnown {
			points = append(points, api.HistoryPoint{Time: time.Unix(end, 0).UTC(), Load: sum.load(sum.Led)})
		}
	}
	return points
}
