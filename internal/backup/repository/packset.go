package repository

import (
	"iter"
	"maps"
	"math/bits"
	"path"
	"slices"
	"strconv"
	"strings"
)

// packSet is a set of packs. It is a sparse bitmap, because each terabyte takes 65,000 packs, whose
// numbers follow each other. A word has two bits for each ID from its key on: one for the pack, and
// one for its spare copy.
type packSet map[objectID]uint64

const idsPerWord = 32

// bitOf returns where a set has the first copy of an object.
func bitOf(id objectID) (word objectID, bit uint64) {
	within := id.Number % idsPerWord
	id.Number -= within
	return id, 1 << (2 * within)
}

// locate is like bitOf for the name of either copy, with or without its directory. The bit is 0 for
// any other name.
func (s packSet) locate(name string) (word objectID, bit uint64) {
	name, spare := strings.CutSuffix(name, spareSuffix)
	id, ok := parseID(name)
	if !ok {
		return word, 0
	}

	word, bit = bitOf(id)
	if spare {
		bit <<= 1
	}
	return word, bit
}

// parseID is the inverse of objectID.in. The directory is optional.
func parseID(name string) (id objectID, ok bool) {
	sessionText, numberText, _ := strings.Cut(path.Base(name), "-")
	session, sessionErr := strconv.ParseUint(sessionText, 16, 64)
	number, numberErr := strconv.ParseUint(numberText, 16, 32)
	return objectID{Session: session, Number: uint32(number)}, sessionErr == nil && numberErr == nil
}

// add adds an object, and its spare copy if spare is set.
func (s packSet) add(id objectID, spare bool) {
	word, bit := bitOf(id)
	if spare {
		bit |= bit << 1
	}
	s[word] |= bit
}

func (s packSet) has(name string) bool {
	word, bit := s.locate(name)
	return s[word]&bit != 0
}

func (s packSet) remove(name string) {
	word, bit := s.locate(name)
	s[word] &^= bit
}

// countAfter returns the number of names that after yields.
func (s packSet) countAfter(last string) (count int) {
	for range s.after(last) {
		count++
	}
	return count
}

// after yields the names that sort after the given one, which may be empty. Their order is that in
// which the objects were written.
func (s packSet) after(last string) iter.Seq[string] {
	lastWord, _ := s.locate(last)
	return func(yield func(string) bool) {
		for _, word := range slices.SortedFunc(maps.Keys(s), objectID.compare) {
			if word.compare(lastWord) < 0 {
				continue
			}

			for rest := s[word]; rest != 0; rest &= rest - 1 {
				bit := uint32(bits.TrailingZeros64(rest))
				name := objectID{Session: word.Session, Number: word.Number + bit/2}.in(packsDir)
				if bit%2 == 1 {
					name += spareSuffix
				}
				if name > last && !yield(name) {
					return
				}
			}
		}
	}
}
