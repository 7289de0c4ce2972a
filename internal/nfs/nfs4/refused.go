package nfs4

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
)

// maxRefusals limits the number of tracked clients that have hit a limit.
const maxRefusals = 64

// Refusal describes a client whose requests were refused because of a limit.
type Refusal struct {
	Limit   locks.Limit
	Address netip.Addr
	Times   int
	// Last is the time of the last refusal, by the leader's clock.
	Last time.Time
}

// recordLimitHit adds to the leader's Refusals if the request just applied for client has hit one
// of the limits on client state (see locks.Limit). now is Unix time in nanoseconds. Followers take
// the limit from the table too, which clears it for the next request.
func (p *Program) recordLimitHit(client netip.Addr, now int64) {
	limit := p.table.Budget.TakeLimit()
	leader := p.leader.Load()
	if limit == "" || leader == nil {
		return
	}

	leader.mu.Lock()
	defer leader.mu.Unlock()

	at := slices.IndexFunc(leader.refusals, func(r Refusal) bool { return r.Limit == limit && r.Address == client })
	if at < 0 {
		if len(leader.refusals) == maxRefusals {
			leader.refusals = slices.Delete(leader.refusals, 0, 1)
		}
		leader.refusals = append(leader.refusals, Refusal{Limit: limit, Address: client})
		at = len(leader.refusals) - 1
	}

	leader.refusals[at].Times++
	leader.refusals[at].Last = time.Unix(0, now)
}

// Refusals returns the clients that have hit a limit since this node became leader, most recent
// last.
func (p *Program) Refusals() []Refusal {
	leader := p.leader.Load()
	if leader == nil {
		return nil
	}

	leader.mu.Lock()
	defer leader.mu.Unlock()
	byTime := func(a, b Refusal) int { return cmp.Compare(a.Last.UnixNano(), b.Last.UnixNano()) }
	return slices.SortedFunc(slices.Values(leader.refusals), byTime)
}
