package content

import "encoding/binary"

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
func (e extent) encode() []byte {
	b := binary.AppendUvarint(make([]byte, 0, 20), e.blocks())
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

// overlapping returns the whole extents that overlap span, in the map with the given key prefix.
func (t *Txn) overlapping(prefix byte, span Range) (found []extent) {
	if span.First >= span.End {
		return nil
	}

	// Extents are stored under their ends, so the scan starts at the first that ends after First.
	t.scanExtents(Key(prefix, span.File, span.First+1), Key(prefix, span.File+1, 0), func(_ uint64, e extent) bool {
		if e.first < span.End {
			found = append(found, e)
		}
		return e.end < span.End
	})
	return found
}

// extents is like overlapping, but clips the extents to span.
func (t *Txn) extents(prefix byte, span Range) []extent {
	found := t.overlapping(prefix, span)
	for i := range found {
		found[i] = found[i].clip(span.First, span.End)
	}
	return found
}

// cut removes span from the map with the given key prefix, and returns the parts that were in it.
func (t *Txn) cut(prefix byte, span Range) []extent {
	found := t.overlapping(prefix, span)
	for i, whole := range found {
		t.records.Delete(Key(prefix, span.File, whole.end))
		// What sticks out of span on either side stays in the map.
		for _, rest := range [...]extent{whole.clip(0, span.First), whole.clip(span.End, MaxBlocks)} {
			if rest.blocks() > 0 {
				t.records.Set(Key(prefix, span.File, rest.end), rest.encode())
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
	key := Key(prefix, id, added.first)
	if value := t.records.Get(key); value != nil {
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

	t.records.Set(Key(prefix, id, added.end), added.encode())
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
