package grouprunner

import (
	"context"
	"slices"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster/event"
)

// followEvents triggers an immediate lease request whenever a group event occurs, until ctx is
// canceled. Otherwise the clients of a moving group would also have to wait for the next regular
// request.
func (r *Runner) followEvents(ctx context.Context) {
	if r.cfg.Events == nil {
		return
	}

	var after uint64
	for ctx.Err() == nil {
		events, err := r.cfg.Events(ctx, after, true /* wait */)
		if err != nil || len(events) == 0 {
			wait.Pause(ctx, askEvery)
			continue
		}

		after = events[len(events)-1].Seq
		if slices.ContainsFunc(events, func(e event.Event) bool { return e.Group != "" }) {
			r.callAndReport(ctx, func() {}) // only the report is wanted
		}
	}
}
