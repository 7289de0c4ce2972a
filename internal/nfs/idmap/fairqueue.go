package idmap

import (
	"context"
	"net/netip"
)

// fairQueue holds the users that are waiting to be looked up. It serves clients round robin, so
// that a client that keeps sending new users does not delay the lookups of other clients. Table.mu
// guards it.
type fairQueue struct {
	waiting map[netip.Addr][]query // by client; no slice is empty
	order   []netip.Addr           // round-robin order of the clients
	count   int
	ready   chan struct{} // has capacity for every waiting user
}

func newFairQueue() fairQueue {
	return fairQueue{waiting: make(map[netip.Addr][]query), ready: make(chan struct{}, maxQueued)}
}

// add queues a lookup on behalf of a client. It returns false if the queue is full, or if the
// client already has maxPerClient lookups in it.
func (q *fairQueue) add(client netip.Addr, user query) bool {
	queued := q.waiting[client]
	if len(queued) >= maxPerClient || q.count >= maxQueued {
		return false
	}

	if len(queued) == 0 {
		q.order = append(q.order, client)
	}
	q.waiting[client] = append(queued, user)
	q.count++
	q.ready <- struct{}{} // never blocks, because its capacity is maxQueued
	return true
}

// take removes and returns the next user. The caller must have received a value from ready.
func (q *fairQueue) take() query {
	client := q.order[0]
	q.order = q.order[1:]

	queued := q.waiting[client]
	q.count--
	if len(queued) == 1 {
		delete(q.waiting, client)
	} else {
		q.waiting[client] = queued[1:]
		q.order = append(q.order, client)
	}
	return queued[0]
}

// next waits for a user to look up. It returns false if ctx is done.
func (t *Table) next(ctx context.Context) (user query, ok bool) {
	select {
	case <-t.fairQueue.ready:
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.fairQueue.take(), true
	case <-ctx.Done():
		return query{}, false
	}
}
