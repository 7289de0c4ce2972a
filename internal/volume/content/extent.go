package content

import (
	"encoding/binary"
	"sync"

	"holdfast/internal/storage/store"
)

// extent is a range of blocks in one of the maps of ranges: allocated, placed, missing or live. The
// extents of a file or pack do not overlap. Each is stored under its end, so that a forward scan
// finds the extent that contains a block.
type extent struct {
	first, end uint64
	// pack and packBlock are the pack that holds a placed extent, and its first block there.
	pack, packBlock uint64
}

func (e extent) blocks() uint64 { return e.end - e.first }

// clip returns the part of e in [first, end), which may be empty.
func (e extent) clip(first, end uint64) extent {
	if first > e.first {
		if e.pack != 0 {
			e.packBlock += first - e.first
		}
		e.first = first
	}
	e.end = max(min(e.end, end), e.first)
	return e
}

// encode returns the record: the uvarints length, pack and block in the pack.
func (e extent) encode(arena *store.Arena) []byte {
	b := binary.AppendUvarint(arena.Buffer(20), e.blocks())
	b = binary.AppendUvarint(b, e.pack)
	return binary.AppendUvarint(b, e.packBlock)
}

// decodeExtent returns the extent in a record, and the file or pack that it belongs to.
func decodeExtent(key, value []byte) (id uint64, decoded extent, err error) {
	id, decoded.end, err = splitKey(key)
	if err != nil {
		return 0, decoded, err
	}

	var blocks uint64
	for _, field := range [...]*uint64{&blocks, &decoded.pack, &decoded.packBlock} {
		v, n := binary.Uvarint(value)
		if n <= 0 {
			return 0, decoded, corrupt("extent", key)
		}
		*field = v
		value = value[n:]
	}

	inBounds := blocks > 0 && blocks <= decoded.end && decoded.end <= MaxBlocks
	if !inBounds || len(value) > 0 {
		return 0, decoded, corrupt("extent", key)
	}
	decoded.first = decoded.end - blocks
	return id, decoded, nil
}

// scanExtents calls fn for the extents with keys in [lo, hi), until it returns false.
func (t *Txn) scanExtents(lo, hi []byte, fn func(id uint64, e extent) bool) {
	t.records.Scan(lo, hi, func(key, value []byte) bool {
		id, e, err := decodeExtent(key, value)
		if err != nil {
			t.records.Fail(err)
			return false
		}
		return fn(id, e)
	})
}

// extentSearch is the state of a search for extents. Whatever is passed to the store escapes to the
// heap, so it is pooled.
type extentSearch struct {
	lo, hi [keyBytes]byte
	end    uint64 // the block at which the search ends
	found  []extent
	err    error
	visit  func(key, value []byte) bool // add, which is bound only once
}

var searchPool = sync.Pool{New: func() any {
	search := new(extentSearch)
	search.visit = search.add
	return search
}}

func (s *extentSearch) add(key, value []byte) (more bool) {
	_, e, err := decodeExtent(key, value)
	if err != nil {
		s.err = err
		return false
	}

	if e.first < s.end {
		s.found = append(s.found, e)
	}
	return e.end < s.end
}

// fewExtents is a buffer that holds the result of most searches, and can be on the stack.
type fewExtents [4]extent

// overlapping returns the whole extents that overlap span, in the map with the given key prefix.
// The result uses the memory of buf, which may be nil, if it fits.
func (t *Txn) overlapping(buf []extent, prefix byte, span Range) []extent {
	if span.First >= span.End {
		return nil
	}

	search := searchPool.Get().(*extentSearch)
	defer searchPool.Put(search)
	search.end = span.End
	search.found = search.found[:0]
	search.err = nil

	// Extents are stored under their ends, so the scan starts at the first that ends after First.
	lo := putKey(&search.lo, prefix, span.File, span.First+1)
	hi := putKey(&search.hi, prefix, span.File+1, 0)
	t.records.Scan(lo, hi, search.visit)
	t.records.Fail(search.err) // A nil error has no effect.
	return append(buf[:0], search.found...)
}

// extents is like overlapping, but clips the extents to span.
func (t *Txn) extents(prefix byte, span Range) []extent {
	found := t.overlapping(nil /* buf */, prefix, span)
	for i := range found {
		found[i] = found[i].clip(span.First, span.End)
	}
	return found
}

// cut removes span from the map with the given key prefix, and returns the parts that were in it.
// buf is as for overlapping.
func (t *Txn) cut(buf []extent, prefix byte, span Range) []extent {
	found := t.overlapping(buf, prefix, span)
	for i, whole := range found {
		t.records.Delete(t.key(prefix, span.File, whole.end))
		// What sticks out of span on either side stays in the map.
		for _, rest := range [...]extent{whole.clip(0, span.First), whole.clip(span.End, MaxBlocks)} {
			if rest.blocks() > 0 {
				t.records.Set(t.key(prefix, span.File, rest.end), rest.encode(&t.arena))
			}
		}
		found[i] = whole.clip(span.First, span.End)
	}
	return found
}

// addExtent adds an extent that overlaps no other to a map. It extends the preceding extent if it
// can, so that a file that is written in order needs one record for each pack.
func (t *Txn) addExtent(prefix byte, id uint64, added extent) {
	// Extents are stored under their ends, so this is the key of one that ends where added begins.
	key := t.key(prefix, id, added.first)
	var value []byte
	if added.first > 0 {
		value = t.records.Get(key)
	}

	if value != nil {
		_, before, err := decodeExtent(key, value)
		t.records.Fail(err) // A nil error has no effect.

		// Placed extents must be adjacent in their pack too.
		adjacent := added.pack == 0 || before.packBlock+before.blocks() == added.packBlock
		if err == nil && before.pack == added.pack && adjacent {
			t.records.Delete(key)
			added.first = before.first
			added.packBlock = before.packBlock
		}
	}

	t.records.Set(t.key(prefix, id, added.end), added.encode(&t.arena))
}

// gaps returns the parts of span that are not in extents, which must be sorted and lie within span.
func gaps(span Range, extents []extent) (gaps []Range) {
	next := span.First
	for _, e := range extents {
		if next < e.first {
			gaps = append(gaps, Range{File: span.File, First: next, End: e.first})
		}
		next = e.end
	}

	if next < span.End {
		gaps = append(gaps, Range{File: span.File, First: next, End: span.End})
	}
	return gaps
}

func totalBlocks(extents []extent) (blocks uint64) {
	for _, e := range extents {
		blocks += e.blocks()
	}
	return blocks
}
