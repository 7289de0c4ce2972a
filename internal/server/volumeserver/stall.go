package volumeserver

import (
	"sync/atomic"
	"time"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/base/pace"
	"holdfast/internal/nfs/serving"
)

// stalls detects that clients are waiting for answers that this node is failing to give.
type stalls struct {
	watch       serving.Watch
	current     atomic.Pointer[serving.Stall] // nil unless clients are waiting
	totalWaitNS atomic.Int64                  // serving.Stall.TotalWait, in ns
	waits       report.Waits
}

// sampleStalls records whether clients are waiting, and returns true if so.
func (q *requests) sampleStalls() bool {
	q.stalls.watch.SetPaused(pace.From(q.ctx).Stalled())
	queued := q.replica.HasQueuedProposals() || q.turnstile.Backlogged() || q.conns.arrivals.full() ||
		q.space.dataWriter.setsPace()
	stall := q.stalls.watch.Sample(q.platform.MonotonicNS(), q.isServing(), queued)
	q.stalls.totalWaitNS.Store(int64(stall.TotalWait))

	if stall.StalledFor() == 0 {
		q.stalls.current.Store(nil)
		return false
	}
	q.stalls.current.Store(&stall)
	return true
}

// backlogged reports whether a request is waiting long for this node, or has just done so.
func (s *stalls) backlogged() bool {
	if time.Duration(s.totalWaitNS.Load()) >= report.LongWait {
		return true
	}
	recent := s.waits.Recent()
	return recent != api.LongWaits{} && recent.LastAgo < report.LongWait
}
