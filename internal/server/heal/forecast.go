package heal

import "time"

// scrubSpeed measures the running scrub, since it was resumed or its limit was changed.
type scrubSpeed struct {
	limit uint64 // bytes per second
	since time.Time
	bytes uint64
}

const (
	// plannedShare is the part of its interval within which a pass tries to end. The rest is for
	// restarts, rebuilds and busy days.
	plannedShare = 0.8
	// judgedShare is the part of the interval after which a scrub can count as too slow. It is a
	// whole day, with its quiet hours.
	judgedShare = 1.0 / 14
)

// noteScrubbed counts bytes that the scrub has read, and reports whether it is ahead of its plan.
func (h *Healer) noteScrubbed(bytes uint64) (ahead bool) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if limit := h.scrubRate(); limit != h.scrubSpeed.limit {
		h.scrubSpeed = scrubSpeed{limit: limit, since: h.now()}
	} else {
		h.scrubSpeed.bytes += bytes
	}

	left, _ := h.forecastLocked()
	return left == 0 || h.since(h.state.Began).Seconds()+left.Seconds() < plannedShare*h.ScrubInterval.Seconds()
}

func (h *Healer) forgetScrubSpeed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.scrubSpeed = scrubSpeed{}
}

// forecastLocked returns Status.ScrubLeft and Status.ScrubNeeds.
func (h *Healer) forecastLocked() (left time.Duration, needs uint64) {
	speed := h.scrubSpeed
	if h.state.Position == nil || speed.bytes == 0 || speed.limit == 0 {
		return 0, 0
	}

	measured := h.since(speed.since).Seconds()
	rate := min(float64(speed.bytes)/measured, float64(speed.limit))
	used, _ := h.Volume.Usage()
	total := max(used-min(used, h.state.UnreadBytes), h.state.ScrubBytes)

	const maxSeconds = 1e9 // fits in a Duration
	left = time.Duration(min(float64(total-h.state.ScrubBytes)/rate, maxSeconds) * float64(time.Second))

	interval := h.ScrubInterval.Seconds()
	if measured >= judgedShare*interval && float64(total)/rate > interval {
		needs = uint64(float64(total)/(plannedShare*interval)) + 1
	}
	return left, needs
}
