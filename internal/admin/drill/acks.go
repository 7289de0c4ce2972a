package drill

import (
	"slices"
	"sync"
	"time"

	"holdfast/internal/base/wait"
)

// maxAcks bounds the number of recorded acknowledgements. A normal drill stays far below it.
const maxAcks = 1 << 20

// AckLog records when writes were acknowledged. The zero value is ready for use.
type AckLog struct {
	mu        sync.Mutex // guards the fields below
	times     []time.Time
	latencies []time.Duration
	arrivals  wait.Changes
}

// Add records a write that started at begin and was acknowledged at end.
func (l *AckLog) Add(begin, end time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.times) == maxAcks {
		l.times = slices.Delete(l.times, 0, maxAcks/2)
		l.latencies = slices.Delete(l.latencies, 0, maxAcks/2)
	}

	l.times = append(l.times, end)
	l.latencies = append(l.latencies, end.Sub(begin))
	l.arrivals.Signal()
}

func (l *AckLog) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.times)
}

// LongestGap returns the longest pause between consecutive acknowledgements, considering only
// pauses that overlap the window [from, to]. A pause that is still in progress counts until the end
// of the window.
func (l *AckLog) LongestGap(from, to time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	var longest time.Duration
	last := from
	for _, acked := range l.times {
		// A pause that began before the window counts in full.
		if !acked.After(from) {
			last = acked
			continue
		}

		longest = max(longest, acked.Sub(last))
		last = acked
		if !acked.Before(to) {
			return longest
		}
	}
	return max(longest, to.Sub(last))
}

// median returns the median write latency.
func (l *AckLog) median() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.latencies) == 0 {
		return 0
	}
	sorted := slices.Clone(l.latencies)
	slices.Sort(sorted)
	return sorted[len(sorted)/2]
}
