package volumeserver

import (
	"time"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/buffers"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/throttle"
	"holdfast/internal/wire/rpc"
)

// maxPutOff limits the replies that wait to tell clients to send a request again. Further ones are
// sent at once.
const maxPutOff = 1 << 17

func newLimiter(maxBytes int, m *metrics.Volume) *throttle.Limiter {
	labels := func(s throttle.Subject) []string {
		if s.Client.IsValid() {
			return []string{"", s.Client.String()}
		}
		return []string{s.Export, ""}
	}
	return throttle.New(throttle.Config{
		MaxBytes: maxBytes,
		Delayed:  func(s throttle.Subject) { m.Limited.WithLabelValues(labels(s)...).Inc() },
		Forget:   func(s throttle.Subject) { m.Limited.DeleteLabelValues(labels(s)...) },
	})
}

// limit applies the rate limits to a decoded request.
func (q *requests) limit(r *request) gateway.Wait {
	r.stage = decoded
	client := r.Client.Addr().Unmap()
	demand, limited := r.Demand()
	if !limited || !q.limiter.Covers(client, demand) {
		return gateway.Proceed
	}

	r.Metered = true
	r.limited = &throttle.Request{Client: client, Demand: demand, RecordBytes: cap(r.rec.Buf)}
	var retryIn time.Duration
	r.ticket, retryIn = q.limiter.Enter(r.limited)
	if r.ticket == nil && retryIn == 0 {
		return gateway.Proceed
	}
	// The limiter accounts for the request from now on, so that the connection is read on.
	r.rec.Done()
	r.rec = rpc.Record{Buf: r.rec.Buf, Off: r.rec.Off}
	q.gate.Renew(&r.Request.Request)
	if r.ticket != nil {
		return awaitLimit
	}
	return q.putOff(r, retryIn)
}

// awaitLimit waits for the ticket of a request.
func (q *requests) awaitLimit(r *request) {
	switch passed := r.ticket.Wait(r.conn.Done()); {
	case r.conn.Ended(): // the client may have had its answer on another connection, and moved on
		r.Drop()
	case !passed:
		r.stage = puttingOff
	}
}

// putOff drops a request, and asks its client after a delay to send it again.
func (q *requests) putOff(r *request, delay time.Duration) gateway.Wait {
	defer r.Done(nil)
	reply, err := q.gate.Postpone(&r.Request.Request)
	if err != nil {
		r.conn.Close()
		return gateway.Finished
	}
	if r.verified != nil {
		reply = r.verified.Protect(reply)
	}
	buffers.Put(r.rec.Buf)
	if q.putOffs.Add(1) > maxPutOff {
		delay = 0
	}
	conn := r.conn // the timer must not keep the request in memory
	time.AfterFunc(delay, func() {
		q.putOffs.Add(-1)
		conn.Reply(reply)
	})
	return gateway.Finished
}
