package sim

import (
	"time"

	"holdfast/internal/base/pace"
	"holdfast/internal/cluster/config"
	"holdfast/internal/raft/core"
)

// maxLease returns how far leases may grow in this run, or 0 if the timing is fixed, as it is until
// an upgrade from release 1.0 is finalized. A fixed timing also gives more failovers for the same
// faults, so runs that search for a mutation or have a mix of their own use it.
func (w *World) maxLease() time.Duration {
	targeted := w.cfg.Mutation != NoMutation || w.cfg.Faults != nil
	if targeted || w.stream("timing").chance(0.5) {
		return 0
	}
	return config.MaxLease
}

// noteTiming records how much longer than by default a change of leader may take.
func (w *World) noteTiming(timing core.Timing) {
	slack := int64(pace.SlackFor(timing.ElectionTimeout()))

	// A timing counts for as long as an outage that it has prolonged can last.
	if slack >= w.slack || w.now > w.slackSeenAt+w.slack+2*timeout {
		w.slack = slack
		w.slackSeenAt = w.now
	}
}
