package replica

import "sort"

// termStart says that the entries from Index on are of Term, up to the next one.
type termStart struct {
	Term  uint64 `json:"t"`
	Index uint64 `json:"i"`
}

// past are the terms of a log's entries, also of those that it has dropped, oldest first. By it a
// member that was away finds out whether what it has applied is what the others have.
type past []termStart

// maxPast bounds it; older terms are forgotten.
const maxPast = 512

// with returns p, which is of the entries that log has dropped, and those of log up to index. It is
// nil if the log drops some meanwhile.
func (p past) with(log LogReader, index uint64) past {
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
func (p past) at(index uint64) (term uint64, ok bool) {
	next := sort.Search(len(p), func(i int) bool { return p[i].Index > index })
	if next == 0 {
		return 0, false
	}
	return p[next-1].Term, true
}

// pastUpTo returns what this replica knows of the terms up to index.
func (r *Replica) pastUpTo(index uint64) past {
	r.meta.mu.Lock()
	dropped := r.meta.current.Past
	r.meta.mu.Unlock()
	return dropped.with(r.cfg.Log, index)
}

// contradictsOffer reports whether a leader that offers a snapshot has another past than this
// replica.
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
	c.noteAhead(from, offer.Term)
	c.after()
	return true
}
