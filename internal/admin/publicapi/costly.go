package publicapi

import (
	"net/http"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
)

const (
	// restFactor is the pause after a costly request, as a multiple of its duration.
	restFactor = 4
	maxRest    = 10 * time.Second
)

// costly paces a route that loads the disks, for callers that may only read. Their requests run
// one at a time and with pauses, so that they cannot slow NFS clients down.
func costly(rt apiserver.Route) apiserver.Route {
	serve, turn := rt.Serve, make(chan time.Time, 1) // holds the time of the next turn
	turn <- time.Time{}
	rt.Serve = func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		if apiserver.CallerOf(ctx).Party.May(cluster.RightChange) == nil {
			serve(w, r)
			return
		}
		select {
		case <-ctx.Done():
		case next := <-turn:
			defer func() { turn <- next }()
			if wait.Pause(ctx, time.Until(next)); ctx.Err() == nil {
				began := time.Now()
				serve(w, r)
				next = time.Now().Add(min(restFactor*time.Since(began), maxRest))
			}
		}
	}
	return rt
}
