package publicapi

import (
	"net/http"
	"sync"
	"time"

	"holdfast/internal/admin/apiserver"
	"holdfast/internal/base/wait"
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
		if !readOnly(ctx) {
			serve(w, r)
			return
		}
		select {
		case <-ctx.Done():
		case next := <-turn:
			if wait.Pause(ctx, time.Until(next)); ctx.Err() != nil {
				turn <- next
				return
			}
			began := time.Now()
			done := sync.OnceFunc(func() { turn <- time.Now().Add(min(restFactor*time.Since(began), maxRest)) })
			defer done()
			serve(beforeWrite{w, done}, r)
		}
	}
	return rt
}

// beforeWrite ends a turn before the response is sent, because the caller may never read it.
type beforeWrite struct {
	http.ResponseWriter
	done func()
}

func (w beforeWrite) Write(p []byte) (int, error) {
	w.done()
	return w.ResponseWriter.Write(p)
}
