package volumeserver

import (
	"time"

	"holdfast/internal/admin/metrics"
	"holdfast/internal/base/buffers"
	"holdfast/internal/base/memory"
	"holdfast/internal/nfs/gateway"
	"holdfast/internal/server/throttle"
	"holdfast/internal/wire/rpc"
)

// maxPutOff limits how many replies replyLater may be delaying at a time. Further replies are sent
// at once.
const maxPutOff = 1 << 17

// newLimiter returns a limiter that counts the requests that it delays, by export or by client.
// maxBytes limits the memory of the requests that wait in it.
func newLimiter(env *environment, maxBytes int, counters *metrics.Volume) *throttle.Limiter {
	// The counter has the labels export and client, of which a subject sets one.
	labels := func(s throttle.Subject) []string {
		if s.Client.IsValid() {
			return []string{"", s.Client.String()}
		}
		return []string{s.Export, ""}
	}

	return throttle.New(throttle.Config{
		MaxBytes: maxBytes,
		Memory:   memory.From(env.ctx).Delayed,
		Group:    env.memoryGroup,
		Delayed:  func(s throttle.Subject) { counters.Limited.WithLabelValues(labels(s)...).Inc() },
		Forget:   func(s throttle.Subject) { counters.Limited.DeleteLabelValues(labels(s)...) },
	})
}

// limit applies the rate limits to a decoded request. The request either proceeds, or waits in the
// limiter's queue, or is dropped with a reply that asks its client to retry.
func (q *requests) limit(req *request) gateway.Wait {
	req.stage = decoded
	client := req.Client.Addr().Unmap()
	demand, limited := req.Demand()
	if !limited || !q.limiter.Covers(client, demand) {
		return gateway.Proceed
	}

	req.Metered = true // request.Done settles what the request has really cost
	req.limiterRequest = &throttle.Request{Client: client, Demand: demand, RecordBytes: cap(req.record.Buf)}
	var retryIn time.Duration
	req.ticket, retryIn = q.limiter.Enter(req.limiterRequest)
	queued := req.ticket != nil
	withinLimits := !queued && retryIn == 0
	if withinLimits {
		return gateway.Proceed
	}

	// The limiter accounts for the request from now on, so that the connection's reader can go on.
	// The new record has only the buffer, because Done must not take effect twice.
	req.record.Done()
	req.record = rpc.Record{Buf: req.record.Buf, Off: req.record.Off}

	// The delay must not cost the client its lease.
	q.gate.Renew(&req.Request.Request)

	if queued {
		return awaitLimit
	}
	return q.putOff(req, retryIn)
}

// awaitLimit waits for a request's turn under its rate limits. If that takes too long, the client
// is asked to send the request again.
func (q *requests) awaitLimit(req *request) {
	passed := req.ticket.Wait(req.conn.Done())
	switch {
	case req.conn.Ended():
		// The client may have had its answer on another connection, and moved on.
		req.Drop()
	case !passed:
		req.stage = puttingOff
	}
}

// putOff drops a request, and asks its client after a delay to send it again.
func (q *requests) putOff(req *request, delay time.Duration) gateway.Wait {
	defer req.Done(nil /* reply */)

	reply, err := q.gate.Postpone(&req.Request.Request)
	if err != nil {
		req.conn.Close()
		return gateway.Finished
	}
	q.replyLater(req, reply, delay)
	buffers.Put(req.record.Buf)
	return gateway.Finished
}

// replyLater sends a reply after a delay, during which the request needs no memory. It keeps reply.
func (q *requests) replyLater(req *request, reply []byte, delay time.Duration) {
	if req.gssRequest != nil {
		reply = req.gssRequest.Protect(reply)
	}

	if q.putOffs.Add(1) > maxPutOff {
		delay = 0
	}
	conn := req.conn // the timer must not keep the request in memory
	time.AfterFunc(delay, func() {
		q.putOffs.Add(-1)
		conn.Reply(reply)
	})
}
