package durable

import (
	"slices"
	"sort"
)

// TermStart records that the entries from Index up to the next TermStart belong to Term.
type TermStart struct {
	Term  uint64 `json:"t"`
	Index uint64 `json:"i"`
}

// TermHistory lists the terms of a log's entries, including dropped entries, oldest first. A
// returning member uses it to check that the entries it has applied match those of the other
// members.
type TermHistory []TermStart

// maxHistoryTerms bounds the length of a TermHistory. Older terms are forgotten.
const maxHistoryTerms = 512

// With returns p, the history of the entries that log has dropped, extended with the terms in log
// up to index. It returns nil if the log drops entries concurrently.
func (p TermHistory) With(log LogReader, index uint64) TermHistory {
	history := slices.Clip(p) // appending must not write to the caller's array
	for start := log.FirstIndex(); start <= index; {
		term, err := log.Term(start)
		if err != nil {
			return nil
		}
		if len(history) == 0 || term > history[len(history)-1].Term {
			history = append(history, TermStart{Term: term, Index: start})
		}
		start = firstAfterTerm(log, term, start+1, index+1)
	}

	excess := max(0, len(history)-maxHistoryTerms)
	return history[excess:]
}

// firstAfterTerm returns the first index in [lo, hi) whose entry is missing or has a later term
// than term, or hi if there is none.
func firstAfterTerm(log LogReader, term, lo, hi uint64) uint64 {
	offset := sort.Search(int(hi-lo), func(i int) bool {
		found, err := log.Term(lo + uint64(i))
		return err != nil || found > term
	})
	return lo + uint64(offset)
}

// At returns the term of the entry at index, if it is known.
func (p TermHistory) At(index uint64) (term uint64, ok bool) {
	next := sort.Search(len(p), func(i int) bool { return p[i].Index > index })
	if next == 0 {
		return 0, false
	}
	return p[next-1].Term, true
}
