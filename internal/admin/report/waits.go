package report

import (
	"sync"
	"time"

	"holdfast/client/api"
)

// LongWait is the shortest wait of a client that the status reports.
const LongWait = 2 * time.Second

// Waits remembers the recent long waits of a volume's clients. It is safe for concurrent use, and
// the zero value is ready.
type Waits struct {
	mu sync.Mutex
	// seconds is a ring with an element for each of the latest seconds in which a long wait ended.
	seconds [api.ResourceWindow / time.Second]endedWait
	newest  int
}

type endedWait struct {
	at                 time.Time
	longest, estimated time.Duration
}

// Record notes a wait that has just ended. It ignores one that is shorter than LongWait.
func (w *Waits) Record(waited time.Duration) {
	if waited >= LongWait {
		w.add(endedWait{at: time.Now(), longest: waited})
	}
}

// RecordEstimate is like Record for a wait that could not be measured.
func (w *Waits) RecordEstimate(waited time.Duration) {
	if waited >= LongWait {
		w.add(endedWait{at: time.Now(), estimated: waited})
	}
}

func (w *Waits) add(ended endedWait) {
	w.mu.Lock()
	defer w.mu.Unlock()

	if second := &w.seconds[w.newest]; ended.at.Sub(second.at) < time.Second {
		second.longest = max(second.longest, ended.longest)
		second.estimated = max(second.estimated, ended.estimated)
		return
	}
	w.newest = (w.newest + 1) % len(w.seconds)
	w.seconds[w.newest] = ended
}

// Recent summarizes the waits of the last api.ResourceWindow. It returns zero if there were none.
func (w *Waits) Recent() api.LongWaits {
	w.mu.Lock()
	defer w.mu.Unlock()

	var all api.LongWaits
	for _, second := range &w.seconds {
		if ago := time.Since(second.at); ago < api.ResourceWindow {
			one := api.LongWaits{Longest: second.longest, Estimated: second.estimated, FirstAgo: ago, LastAgo: ago}
			all = mergeWaits(all, one)
		}
	}
	return all
}

// mergeWaits combines two summaries, either of which may be zero.
func mergeWaits(a, b api.LongWaits) api.LongWaits {
	switch {
	case a == api.LongWaits{}:
		return b
	case b == api.LongWaits{}:
		return a
	}
	return api.LongWaits{
		Longest:   max(a.Longest, b.Longest),
		Estimated: max(a.Estimated, b.Estimated),
		FirstAgo:  max(a.FirstAgo, b.FirstAgo),
		LastAgo:   min(a.LastAgo, b.LastAgo),
	}
}
