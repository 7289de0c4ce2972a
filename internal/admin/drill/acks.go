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
	more      wait.Changes
}

// Add records a write that started at begin and was acknowledged at end.
func (l *AckLog) Add(begin, end time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.times) == maxAcks {
		l.times, l.latencies = slices.Delete(l.times, 0, maxAcks/2), slices.Delete(l.latencies, 0, maxAcks/2)
	}
	l.times, l.latencies = append(l.times, end), append(l.latencies, end.Sub(begin))
	l.more.Signal()
}

func (l *AckLog) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.times)
}

// Gap returns the longest pause between consecutive acknowledgements, considering only pauses that
// overlap the window [from, to]. A pause that is still in progress counts until the end of the
// window.
func (l *AckLog) Gap(from, to time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	last := from
	for _, t := range l.times {
		if !t.After(from) {
			last = t
			continue
		}
		longest = max(longest, t.Sub(last))
		last = t
		if !t.Before(to) {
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
