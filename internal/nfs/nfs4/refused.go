package nfs4

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"holdfast/internal/nfs/nfs4/state"
)

// maxRefused bounds the clients that are remembered because they met a limit.
const maxRefused = 64

// Refused is a client that was refused something because a limit was reached.
type Refused struct {
	Limit   state.Limit
	Address netip.Addr
	Times   int
	// Last is when, by the leader's clock.
	Last time.Time
}

// refuse notes that the limit was met that the tables name, if they name one.
func (p *Program) refuse(client netip.Addr, now int64) {
	limit := p.tables.TakeLimit()
	f := p.front.Load()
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

// Refused returns who met a limit since this node leads, the latest last.
func (p *Program) Refused() []Refused {
	f := p.front.Load()
	if f == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.SortedFunc(slices.Values(f.refused), func(a, b Refused) int { return cmp.Compare(a.Last.UnixNano(), b.Last.UnixNano()) })
}
