package grouprunner

import (
	"context"
	"slices"

	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

// followEvents has the cluster asked at once when something has happened to a group, until ctx
// ends. Clients of a group that moves would otherwise wait for the next regular question, too.
func (r *Runner) followEvents(ctx context.Context) {
	for after := uint64(0); ctx.Err() == nil && r.cfg.Events != nil; {
		events, err := r.cfg.Events(ctx, after, true)
		if err != nil || len(events) == 0 {
			wait.Pause(ctx, askEvery)
			continue
		}
		after = events[len(events)-1].Seq
		if slices.ContainsFunc(events, func(e cluster.Event) bool { return e.Group != "" }) {
			r.news(ctx, func() {})
		}
	}
}
