package core

// speedWatch notices when a cascade slows its stream down. It watches the last member of the chain
// that a commit needs. That member cannot be compared with others, since they get their entries
// through it, so it is compared with its own past.
type speedWatch struct {
	// directRate is the stream's rate without a chain, and bestRate the highest rate with this one.
	// Both are in bytes per second.
	directRate, bestRate float64
	// shortfall is how much longer the member has recently taken than requiredRate allows, in
	// nanoseconds.
	shortfall int64

	// The member had received receivedBytes when it answered the heartbeat that was sent at beatAt.
	receivedBytes uint64
	beatAt        int64
	sample        meter
	// progressAt is the last beatAt by which it had received more.
	progressAt int64
}

// requiredRate returns the rate, in bytes per second, below which another path may be faster. The
// factors leave room for noise.
func (w *speedWatch) requiredRate() float64 { return max(w.bestRate*2/3, w.directRate*3/4) }

// hasHelped reports whether the stream has ever been faster than without a chain.
func (w *speedWatch) hasHelped() bool { return w.bestRate > w.directRate }

// update takes in the member's last report, if it is new.
func (w *speedWatch) update(entries *stream, member *peer) {
	elapsed := member.echoedBeatAt - w.beatAt
	if elapsed <= 0 {
		return
	}
	w.beatAt = member.echoedBeatAt

	bytes := entries.trim(member.received)
	w.receivedBytes += bytes
	if bytes > 0 {
		w.progressAt = w.beatAt
	}
	if w.beatAt-w.sample.startedAt >= entries.chainTimeout() {
		w.bestRate = max(w.bestRate, w.sample.rate(w.beatAt, w.receivedBytes))
		w.sample = newMeter(w.beatAt, w.receivedBytes)
	}

	// Time counts against the member only while entries are waiting for it. Otherwise the stream is
	// slow because of its clients or the disks.
	if waiting := len(entries.pending) > 0 && entries.pending[0].proposedAt < w.beatAt; !waiting {
		elapsed = -elapsed
	}
	w.shortfall = max(w.shortfall+elapsed-timeFor(bytes, w.requiredRate()), 0)
}
