package loadgen

import (
	"sync"
	"time"
)

// ackHistory is the number of acknowledgments remembered: over a minute at a writer's highest rate.
const ackHistory = 1 << 19

// ackLog records when writes were acknowledged. The zero value is ready for use.
type ackLog struct {
	mu    sync.Mutex // guards the fields below
	times []time.Time
	at    int // index of the oldest entry once times is full
}

func (l *ackLog) add(t time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.times) < ackHistory {
		l.times = append(l.times, t)
		return
	}
	l.times[l.at] = t
	l.at = (l.at + 1) % len(l.times)
}

// gap returns the longest pause between consecutive acknowledgments, considering only pauses that
// overlap the window [from, to]. A pause that is still in progress counts until the end of the
// window.
func (l *ackLog) gap(from, to time.Time) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	var longest time.Duration
	last := from
	for i := range l.times {
		t := l.times[(l.at+i)%len(l.times)]
		if !t.After(from) {
			last = t
			continue
		}
		longest = max(longest, t.Sub(last))
		if last = t; t.After(to) {
			return longest
		}
	}
	if to.After(last) {
		longest = max(longest, to.Sub(last))
	}
	return longest
}
