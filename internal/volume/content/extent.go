package content

import "encoding/binary"

// extent is a range of blocks in one of the maps of ranges: allocated, placed, missing or live. The
// extents of a file or pack do not overlap. Each is stored under its end, so that a forward scan
// finds the extent that contains a block.
type extent struct {
	first, end uint64
	// pack and at are the pack that holds a placed extent, and its first block there.
	pack, at uint64
}

func (e extent) blocks() uint64 { return e.end - e.first }

// clip returns the part of e in [first, end), which may be empty.
func (e extent) clip(first, end uint64) extent {
	if first > e.first {
		if e.pack != 0 {
			e.at += first - e.first
		}
		e.first = first
	}
	e.end = max(min(e.end, end), e.first)
	return e
}

// encode returns the record: the uvarints length, pack and block in the pack.
func (e extent) encode() []byte {
	b := binary.AppendUvarint(make([]byte, 0, 20), e.blocks())
	return binary.AppendUvarint(binary.AppendUvarint(b, e.pack), e.at)
}

func decodeExtent(key, b []byte) (id uint64, e extent, err error) {
	if id, e.end, err = splitKey(key); err != nil {
		return 0, e, err
	}
	var blocks uint64
	for _, field := range [...]*uint64{&blocks, &e.pack, &e.at} {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return 0, e, corrupt("extent", key)
		}
		*field, b = v, b[n:]
	}
	if blocks == 0 || blocks > e.end || e.end > MaxBlocks || len(b) > 0 {
		return 0, e, corrupt("extent", key)
	}
	e.first = e.end - blocks
	return id, e, nil
}

// scanExtents calls fn for the extents with keys in [lo, hi), until it returns false.
func (t *Txn) scanExtents(lo, hi []byte, fn func(id uint64, e extent) bool) {
	t.records.Scan(lo, hi, func(key, value []byte) bool {
		id, e, err := decodeExtent(key, value)
		t.records.Fail(err)
		return err == nil && fn(id, e)
	})
}

// overlapping returns the whole extents that overlap r.
func (t *Txn) overlapping(prefix byte, r Range) (found []extent) {
	if r.First >= r.End {
		return nil
	}
	t.scanExtents(Key(prefix, r.File, r.First+1), Key(prefix, r.File+1, 0), func(_ uint64, e extent) bool {
		if e.first < r.End {
			found = append(found, e)
		}
		return e.end < r.End
	})
	return found
}

// extents returns the parts of r that are in a map.
func (t *Txn) extents(prefix byte, r Range) []extent {
	found := t.overlapping(prefix, r)
	for i := range found {
		found[i] = found[i].clip(r.First, r.End)
	}
	return found
}

// cut removes r from a map, and returns the parts that were in it.
func (t *Txn) cut(prefix byte, r Range) []extent {
	found := t.overlapping(prefix, r)
	for i, e := range found {
		t.records.Delete(Key(prefix, r.File, e.end))
		for _, rest := range [...]extent{e.clip(0, r.First), e.clip(r.End, MaxBlocks)} {
			if rest.blocks() > 0 {
				t.records.Set(Key(prefix, r.File, rest.end), rest.encode())
			}
		}
		found[i] = e.clip(r.First, r.End)
	}
	return found
}

// add adds an extent that overlaps no other to a map. It extends the preceding extent if it can, so
// that a file that is written in order needs one record for each pack.
func (t *Txn) add(prefix byte, id uint64, e extent) {
	key := Key(prefix, id, e.first)
	if b := t.records.Get(key); b != nil {
		_, before, err := decodeExtent(key, b)
		t.records.Fail(err)
		if err == nil && before.pack == e.pack && (e.pack == 0 || before.at+before.blocks() == e.at) {
			t.records.Delete(key)
			e.first = before.first
			e.at = before.at
		}
	}
	t.records.Set(Key(prefix, id, e.end), e.encode())
}

// gaps returns the parts of r that are not in extents, which must be sorted and lie within r.
func gaps(r Range, extents []extent) (gaps []Range) {
	at := r.First
	for _, e := range extents {
		if at < e.first {
			gaps = append(gaps, Range{r.File, at, e.first})
		}
		at = e.end
	}
	if at < r.End {
		gaps = append(gaps, Range{r.File, at, r.End})
	}
	return gaps
}

func totalBlocks(extents []extent) (blocks uint64) {
	for _, e := range extents {
		blocks += e.blocks()
	}
	return blocks
}
