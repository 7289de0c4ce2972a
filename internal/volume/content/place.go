package content

import (
	"cmp"
	"slices"
	"sort"
)

// place is where this replica keeps the blocks [first, end) of a file.
type place struct {
	first, end  uint64
	object, off uint64
}

// offsetOf returns the offset in the object of one of the place's blocks.
func (p place) offsetOf(block uint64) uint64 { return p.off + (block-p.first)*BlockBytes }

// part returns the place of the blocks [first, end), which must lie within p.
func (p place) part(first, end uint64) place {
	return place{first: first, end: end, object: p.object, off: p.offsetOf(first)}
}

// places returns where the blocks of span are, in order. Holes are in the home object, which has
// the file's number. The result is valid until the next call.
func (t *Txn) places(span Range) []place {
	t.placeBuf = t.appendPlaces(t.placeBuf[:0], span)
	return t.placeBuf
}

// appendPlaces is like places, but appends to the caller's slice.
func (t *Txn) appendPlaces(all []place, span Range) []place {
	if whole, ok := t.placedAsOne(span); ok {
		return append(all, whole.place())
	}

	next := span.First
	for _, inPack := range t.overlapping(new(fewExtents)[:], prefixPlaced, span) {
		inPack = inPack.clip(span.First, span.End)
		all = appendHome(all, Range{File: span.File, First: next, End: inPack.first})
		all = append(all, inPack.place())
		next = inPack.end
	}
	return appendHome(all, Range{File: span.File, First: next, End: span.End})
}

// placedAsOne returns the extent that is exactly span, if span begins a file. That is so when a
// small file is read as a whole, which then takes a lookup in place of a much slower scan.
func (t *Txn) placedAsOne(span Range) (extent, bool) {
	if span.First != 0 || span.End == 0 {
		return extent{}, false
	}

	key := putKey(&t.keyBuf, prefixPlaced, span.File, span.End)
	value := t.records.Get(key)
	if value == nil {
		return extent{}, false
	}
	_, found, err := decodeExtent(key, value) // The scan reports any error.
	return found, err == nil && found.first == 0
}

// appendHome appends the place of span in its home object, unless span is empty.
func appendHome(all []place, span Range) []place {
	if span.First >= span.End {
		return all
	}
	return append(all, place{first: span.First, end: span.End, object: span.File, off: span.First * BlockBytes})
}

// place returns where the blocks of a placed extent are.
func (e extent) place() place {
	return place{first: e.first, end: e.end, object: e.pack | packBit, off: e.packBlock * BlockBytes}
}

// placesToWrite returns where to write all of span. file.Size must be that before the write, and
// occupied is false if span was a hole. The result is valid until the next call.
func (t *Txn) placesToWrite(file *File, span Range, occupied bool) []place {
	firstNew := span.First
	if occupied {
		firstNew = min(span.End, BlocksTo(file.Size))
	}

	// A pack that the log still holds must not change, so its blocks move to the home object.
	all := t.places(Range{File: span.File, First: span.First, End: firstNew})
	for i, where := range all {
		if pack, ok := IsPack(where.object); ok && t.logHolds(pack) {
			t.unplace(Range{File: span.File, First: where.first, End: where.end})
			all[i].object = span.File
			all[i].off = where.first * BlockBytes
		}
	}

	added := Range{File: span.File, First: firstNew, End: span.End}
	if t.belongsInBundle(file, added) {
		t.placeBuf = t.placeInBundle(all, added)
	} else {
		t.placeBuf = appendHome(all, added)
	}
	return t.placeBuf
}

// logHolds reports whether a result of IsPack is a pack that the log may still read or extend.
func (t *Txn) logHolds(pack uint64) bool { return !IsBundle(pack) && t.packs.Holds(pack) }

// placeInPack records that span now lies at inPack, where the log has already stored its bytes,
// data. occupied is false if span was a hole.
func (t *Txn) placeInPack(span Range, inPack extent, data []byte, occupied bool) {
	if occupied {
		// The old blocks are freed: by a sweep if they were in a pack, and otherwise here.
		placed := t.unplace(span)
		for _, home := range gaps(span, placed) {
			t.opBlocks(opPunch, home)
		}
	}

	t.addExtent(prefixPlaced, span.File, inPack)
	t.addExtent(prefixLive, inPack.pack, extent{first: inPack.packBlock, end: inPack.packBlock + inPack.blocks()})

	// The pack may also hold data that no file refers to, so it needs a sweep.
	t.setNumber(t.key(prefixUnswept, inPack.pack, 0), t.index)
	t.Ops = append(t.Ops, Op{
		kind:   opShare,
		object: inPack.pack | packBit,
		off:    inPack.packBlock * BlockBytes,
		length: uint64(len(data)),
		data:   data,
	})
}

// unplace takes the blocks of span out of their packs and bundles, and returns where they were.
func (t *Txn) unplace(span Range) []extent {
	placed := t.cut(nil /* buf */, prefixPlaced, span)

	// A Txn takes many changes in linear time only if they come in the order of their keys.
	byPack := new(fewExtents)[:0]
	byPack = append(byPack, placed...)
	slices.SortFunc(byPack, func(a, b extent) int {
		return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.packBlock, b.packBlock))
	})

	// Bundles have higher numbers than packs.
	packed := 0
	for packed < len(byPack) && !IsBundle(byPack[packed].pack) {
		packed++
	}
	for _, e := range byPack[:packed] {
		t.cut(new(fewExtents)[:], prefixLive, Range{File: e.pack, First: e.packBlock, End: e.packBlock + e.blocks()})
	}

	// A later sweep frees the space.
	for _, e := range byPack[:packed] {
		t.setNumber(t.key(prefixUnswept, e.pack, 0), t.index)
	}
	for _, e := range byPack[packed:] {
		t.release(e)
	}
	return placed
}

// Sweep frees the parts of a pack that no file refers to.
type Sweep struct {
	// Ops may be run at any time after the records that Txn.Sweep read are durable.
	Ops []Op

	pack, version uint64
}

// Follows reports whether the plan rests on an entry after index.
func (s *Sweep) Follows(index uint64) bool { return s.version > index }

// maxPackBlocks bounds the size of a pack.
const maxPackBlocks = 1 << 31 / BlockBytes

// Unswept returns up to limit packs that the log has released and that may have dead ranges.
func (t *Txn) Unswept(limit int) (packs []uint64) {
	t.records.Scan([]byte{prefixUnswept}, []byte{prefixUnswept + 1}, func(key, _ []byte) bool {
		pack, _, err := splitKey(key)
		if err != nil {
			t.records.Fail(err)
			return false
		}

		if !t.packs.Holds(pack) {
			packs = append(packs, pack)
		}
		return len(packs) < limit
	})
	return packs
}

// Sweep plans how to free the ranges of a pack that no file refers to. The pack must come from
// Unswept.
func (t *Txn) Sweep(pack uint64) Sweep {
	sweep := Sweep{pack: pack, version: t.number(Key(prefixUnswept, pack, 0))}
	all := Range{File: pack, First: 0, End: maxPackBlocks}
	live := t.extents(prefixLive, all)
	if len(live) == 0 {
		sweep.Ops = []Op{{kind: opRemove, object: pack | packBit}}
		return sweep
	}

	for _, dead := range gaps(all, live) {
		op := Op{
			kind:   opPunch,
			object: pack | packBit,
			off:    dead.First * BlockBytes,
			length: dead.Blocks() * BlockBytes,
		}
		if dead.End == maxPackBlocks {
			// Nothing live follows, so the pack can end here.
			op.kind = opTruncate
			op.length = 0
		}
		sweep.Ops = append(sweep.Ops, op)
	}
	return sweep
}

// MarkSwept records that a sweep is done. If more of the pack has become unused since the sweep was
// planned, the pack stays due for another.
func (t *Txn) MarkSwept(sweep *Sweep) {
	if key := Key(prefixUnswept, sweep.pack, 0); t.number(key) == sweep.version {
		t.records.Delete(key)
	}
}

// UsesPack reports whether a pack or a bundle is referred to, or will be freed by a sweep.
func (t *Txn) UsesPack(pack uint64) bool {
	if IsBundle(pack) {
		// A Move may be writing beyond the end of its series, and tidies up there itself.
		return seriesOf(pack) == movedSeries || t.FilledBytes(pack) > 0
	}
	if unswept := t.number(Key(prefixUnswept, pack, 0)) != 0; unswept {
		return true
	}
	live := t.overlapping(nil /* buf */, prefixLive, Range{File: pack, First: 0, End: maxPackBlocks})
	return len(live) > 0
}

// Locate returns the object that holds one of the plan's blocks, and the offset there in bytes.
func (p *Plan) Locate(block uint64) (object, off uint64) {
	i := sort.Search(len(p.places), func(i int) bool { return p.places[i].end > block })
	return p.places[i].object, p.places[i].offsetOf(block)
}

// LiesAt reports whether all of the plan's blocks lie together at an offset of a bundle or a pack.
func (p *Plan) LiesAt(object, off uint64) bool {
	_, inPack := IsPack(object)
	return inPack && len(p.places) == 1 && p.places[0].object == object && p.places[0].off == off
}

// CopyHome returns the writes that copy the plan's intact blocks from packs to the home object, and
// the ranges that they cover. data and faults are the results of Read.
func (p *Plan) CopyHome(data []byte, faults *Faults) (ops []Op, copied []Range) {
	intact := p.Answer(data, faults).Intact
	for _, where := range p.places {
		if where.object == p.File {
			continue // at home already
		}
		for block := where.first; block < where.end; block++ {
			if intact[block-p.First] {
				copied = appendBlock(copied, p.File, block)
			}
		}
	}

	for _, span := range copied {
		ops = append(ops, Op{
			kind:   opWrite,
			object: p.File,
			off:    span.First * BlockBytes,
			data:   p.slice(data, span.First, span.End),
		})
	}
	return ops, copied
}

// MovedHome records that span lies in the home object and no longer in packs. The copy that
// CopyHome has made must be durable.
func (t *Txn) MovedHome(span Range) { t.unplace(span) }
