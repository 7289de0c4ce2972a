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

	// Slide the window up to seq. Each number that enters it reuses the bit of one that leaves.
	if seq >= w.end+windowSize {
		w.end = seq
		w.seen = [len(w.seen)]uint64{}
	}
	for ; w.end <= seq; w.end++ {
		word, bit := w.bitOf(w.end)
		*word &^= bit
	}

	word, bit := w.bitOf(seq)
	fresh := *word&bit == 0
	*word |= bit
	return fresh
}

// bitOf returns the word of seen and the bit in it that stand for seq.
func (w *window) bitOf(seq uint32) (word *uint64, bit uint64) {
	return &w.seen[seq%windowSize/64], 1 << (seq % 64)
}
