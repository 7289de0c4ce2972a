package gss

import "sync"

// windowSize is the number of sequence numbers by which a call may be overtaken. It covers all the
// calls that Linux has in flight on 16 connections.
const windowSize = 4096

// window remembers the sequence numbers of a context (RFC 2203 section 5.3.3.1).
type window struct {
	mu   sync.Mutex
	end  uint32                  // the highest number so far, plus one
	seen [windowSize / 64]uint64 // by number modulo windowSize
}

// admit records a number below maxSeq. It returns false if the number has been seen, or is too old
// to tell.
func (w *window) admit(seq uint32) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if seq+windowSize < w.end {
		return false
	}
	if seq >= w.end+windowSize {
		w.end = seq
		w.seen = [len(w.seen)]uint64{}
	}
	for ; w.end <= seq; w.end++ {
		w.seen[w.end%windowSize/64] &^= 1 << (w.end % 64)
	}
	word := &w.seen[seq%windowSize/64]
	bit := uint64(1) << (seq % 64)
	fresh := *word&bit == 0
	*word |= bit
	return fresh
}
