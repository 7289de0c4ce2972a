package replica

import "sort"

// termStart records that the entries from Index up to the next termStart belong to Term.
type termStart struct {
	Term  uint64 `json:"t"`
	Index uint64 `json:"i"`
}

// termHistory lists the terms of a log's entries, including dropped entries, oldest first. A
// returning member uses it to check that the entries it has applied match those of the other
// members.
type termHistory []termStart

// maxPast bounds the length of a termHistory. Older terms are forgotten.
const maxPast = 512

// with returns p, the history of the entries that log has dropped, extended with the terms in log
// up to index. It returns nil if the log drops entries concurrently.
func (p termHistory) with(log LogReader, index uint64) termHistory {
	p = p[:len(p):len(p)]
	for i := log.FirstIndex(); i <= index; {
		term, err := log.Term(i)
		if err != nil {
			return nil
		}
		if len(p) == 0 || term > p[len(p)-1].Term {
			p = append(p, termStart{term, i})
		}
		i += 1 + uint64(sort.Search(int(index-i), func(k int) bool {
			t, err := log.Term(i + 1 + uint64(k))
			return err != nil || t > term
		}))
	}
	return p[max(0, len(p)-maxPast):]
}

// at returns the term of the entry at index, if it is known.
func (p termHistory) at(index uint64) (term uint64, ok bool) {
	next := sort.Search(len(p), func(i int) bool { return p[i].Index > index })
	if next == 0 {
		return 0, false
	}
	return p[next-1].Term, true
}

// pastUpTo returns this replica's term history up to index.
func (r *Replica) pastUpTo(index uint64) termHistory {
	r.meta.mu.Lock()
	dropped := r.meta.current.Past
	r.meta.mu.Unlock()
	return dropped.with(r.cfg.Log, index)
}

// contradictsOffer reports whether the term history in a leader's snapshot offer conflicts with
// this replica's.
func (c *Core) contradictsOffer(from uint64, offer *snapshotOffer) bool {
	if c.rn == nil || c.install.needed || c.install.active || c.install.resetting || offer.Term < c.state.term || IsWitness(from) {
		return false
	}
	index := min(c.applied, offer.Index)
	theirs, known := offer.Past.at(index)
	own, err := c.log.Term(index)
	if !known || err != nil || index == 0 || own == theirs {
		return false
	}
	c.markAhead(from, offer.Term)
	c.after()
	return true
}
