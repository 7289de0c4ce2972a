package rpc

import "time"

// Waited returns how long the current call has waited before it was handled: for its connection to
// be accepted, for its turn, and for memory. It may be called only from Handle.
func (c *Conn) Waited() time.Duration { return c.reader.waited }

// Backlog estimates how long the current call has waited in its client, behind large calls that the
// server was holding back. It is 0 for a small call. It may be called only from Handle.
func (c *Conn) Backlog() time.Duration {
	if !c.reader.large {
		return 0
	}
	return c.reader.backlog.estimate
}

const (
	// assumedQueue is the number of calls that a client is assumed to have waiting while it is held
	// back. It is the default number of session slots of Linux, whose NFSv3 client queues more.
	assumedQueue = 64
	// backlogGap is a pause between large calls which shows that the client had none waiting.
	backlogGap = time.Second
)

// backlog estimates the wait in a client's queue.
//
// A server that is short of memory reads a large call only when an earlier one is done. Each call
// that it sees has then waited only briefly, while the others wait for seconds in the client. RPC
// has no timestamps that would show that.
type backlog struct {
	// estimate is the sum of the waits of about the last assumedQueue calls.
	estimate   time.Duration
	admittedAt time.Time
}

// add records the wait of a large call, which began at the given time. overlaps says that an
// earlier call was still in progress then. If not, the client may send one call at a time.
func (b *backlog) add(began time.Time, waited time.Duration, overlaps bool) {
	if !overlaps || began.Sub(b.admittedAt) > backlogGap {
		b.estimate = 0
	}
	b.estimate += waited - b.estimate/assumedQueue
	b.admittedAt = began.Add(waited)
}
