package durable

import "sort"

// TermStart records that the entries from Index up to the next TermStart belong to Term.
type TermStart struct {
	Term  uint64 `json:"t"`
	Index uint64 `json:"i"`
}

// TermHistory lists the terms of a log's entries, including dropped entries, oldest first. A
// returning member uses it to check that the entries it has applied match those of the other
// members.
type TermHistory []TermStart

// maxPast bounds the length of a TermHistory. Older terms are forgotten.
const maxPast = 512

// With returns p, the history of the entries that log has dropped, extended with the terms in log
// up to index. It returns nil if the log drops entries concurrently.
func (p TermHistory) With(log LogReader, index uint64) TermHistory {
	p = p[:len(p):len(p)]
	for i := log.FirstIndex(); i <= index; {
		term, err := log.Term(i)
		if err != nil {
			return nil
		}
		if len(p) == 0 || term > p[len(p)-1].Term {
			p = append(p, TermStart{term, i})
		}
		i += 1 + uint64(sort.Search(int(index-i), func(k int) bool {
			t, err := log.Term(i + 1 + uint64(k))
			return err != nil || t > term
		}))
	}
	return p[max(0, len(p)-maxPast):]
}

// At returns the term of the entry at index, if it is known.
func (p TermHistory) At(index uint64) (term uint64, ok bool) {
	next := sort.Search(len(p), func(i int) bool { return p[i].Index > index })
	if next == 0 {
		return 0, false
	}
	return p[next-1].Term, true
}
