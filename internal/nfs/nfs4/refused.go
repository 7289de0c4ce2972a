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

// recordLimitHit records the limit that the last request hit, if any.
func (p *Program) recordLimitHit(client netip.Addr, now int64) {
	limit := p.table.Budget.TakeLimit()
	f := p.leader.Load()
	if limit == "" || f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	at := slices.IndexFunc(f.refusals, func(r Refusal) bool { return r.Limit == limit && r.Address == client })
	if at < 0 {
		if len(f.refusals) == maxRefusals {
			f.refusals = slices.Delete(f.refusals, 0, 1)
		}
		f.refusals = append(f.refusals, Refusal{Limit: limit, Address: client})
		at = len(f.refusals) - 1
	}
	f.refusals[at].Times++
	f.refusals[at].Last = time.Unix(0, now)
}

// Refusal returns the clients that have hit a limit since this node became leader, most recent
// last.
func (p *Program) Refusals() []Refusal {
	f := p.leader.Load()
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(slices.Values(f.refusals), func(a, b Refusal) int { return cmp.Compare(a.Last.UnixNano(), b.Last.UnixNano()) })
}
