package idmap

import (
	"context"
	"net/netip"
)

// turns are the users that wait to be asked for. Clients take turns, so that one that names ever
// new users keeps nobody else's waiting. Table.mu guards it.
type turns struct {
	waiting map[netip.Addr][]question // by client, none of them empty
	order   []netip.Addr              // of the clients' turns
	count   int
	ready   chan struct{} // has room for every user that waits
}

func newTurns() turns {
	return turns{waiting: make(map[netip.Addr][]question), ready: make(chan struct{}, maxQueued)}
}

// add lets a user wait, unless too many do or too many of this client's.
func (q *turns) add(client netip.Addr, user question) bool {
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

// take removes the user whose turn it is. One is there for each value of ready.
func (q *turns) take() question {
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

// next waits for a user to ask for; false: ctx is done.
func (t *Table) next(ctx context.Context) (user question, ok bool) {
	select {
	case <-t.turns.ready:
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.turns.take(), true
	case <-ctx.Done():
		return question{}, false
	}
}
