package monitor

import (
	"time"

	"holdfast/internal/server/placement"
)

const (
	// toleratedShare means that a process may be stalled for one part in so many of the time.
	toleratedShare = 20
	// starvedExcess is by how much its stalls must exceed that share. The excess is also capped
	// there, so a node recovers within toleratedShare times this duration.
	starvedExcess = time.Second
	// maxCountedStall keeps a single pause, however long, from making a node starved.
	maxCountedStall = starvedExcess * 2 / 3
)

// starvation tracks whether a node's process keeps being stalled, with a leaky bucket.
type starvation struct {
	updatedAt time.Time
	stalled   time.Duration // the total at updatedAt
	excess    time.Duration
	starved   bool
}

// update takes the result of pace.Meter.Stalled, and returns the obstacle that follows from it.
func (s *starvation) update(now time.Time, stalled time.Duration) placement.Reasons {
	if !s.updatedAt.IsZero() {
		added := stalled - s.stalled
		ran := now.Sub(s.updatedAt) - added
		s.excess += min(added, maxCountedStall) - ran/toleratedShare
		s.excess = min(max(s.excess, 0), starvedExcess)
	}
	s.updatedAt = now
	s.stalled = stalled

	s.starved = s.excess == starvedExcess || (s.starved && s.excess > 0)
	if s.starved {
		return placement.Starved
	}
	return 0
}
