package nfs4

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/nfs/locks"
)

// maxRefused limits the number of tracked clients that have hit a limit.
const maxRefused = 64

// Refused describes a client whose requests were refused because of a limit.
type Refused struct {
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
	at := slices.IndexFunc(f.refused, func(r Refused) bool { return r.Limit == limit && r.Address == client })
	if at < 0 {
		if len(f.refused) == maxRefused {
			f.refused = slices.Delete(f.refused, 0, 1)
		}
		f.refused = append(f.refused, Refused{Limit: limit, Address: client})
		at = len(f.refused) - 1
	}
	f.refused[at].Times++
	f.refused[at].Last = time.Unix(0, now)
}

// Refused returns the clients that have hit a limit since this node became leader, most recent
// last.
func (p *Program) Refused() []Refused {
	f := p.leader.Load()
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(slices.Values(f.refused), func(a, b Refused) int { return cmp.Compare(a.Last.UnixNano(), b.Last.UnixNano()) })
}
