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

// add queues a user, unless the queue or this client's share of it is full.
func (q *fairQueue) add(client netip.Addr, user query) bool {
	own := q.waiting[client]
	if len(own) >= maxPerClient || q.count >= maxQueued {
		return false
	}
	if len(own) == 0 {
		q.order = append(q.order, client)
	}
	q.waiting[client] = append(own, user)
	q.count++
	q.ready <- struct{}{}
	return true
}

// take removes and returns the next user. The queue holds one user for each value in ready.
func (q *fairQueue) take() query {
	client := q.order[0]
	q.order = q.order[1:]
	own := q.waiting[client]
	q.count--
	if len(own) == 1 {
		delete(q.waiting, client)
	} else {
		q.waiting[client] = own[1:]
		q.order = append(q.order, client)
	}
	return own[0]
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
