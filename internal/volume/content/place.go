package content

import (
	"cmp"
	"slices"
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
// the file's number, and so is everything if packed is false. The result is valid until the next
// call.
func (t *Txn) places(packed bool, span Range) []place {
	t.placeBuf = t.appendPlaces(t.placeBuf[:0], packed, span)
	return t.placeBuf
}

// appendPlaces is like places, but appends to the caller's slice.
func (t *Txn) appendPlaces(all []place, packed bool, span Range) []place {
	var placed []extent
	if packed {
		placed = t.overlapping(new(fewExtents)[:], prefixPlaced, span)
	}

	addHome := func(first, end uint64) {
		if first < end {
			all = append(all, place{first: first, end: end, object: span.File, off: first * BlockBytes})
		}
	}

	next := span.First
	for _, inPack := range placed {
		inPack = inPack.clip(span.First, span.End)
		addHome(next, inPack.first)
		all = append(all, place{
			first:  inPack.first,
			end:    inPack.end,
			object: inPack.pack | packBit,
			off:    inPack.packBlock * BlockBytes,
		})
		next = inPack.end
	}
	addHome(next, span.End)
	return all
}

// placesToWrite returns where to write all of span. A pack that the log still holds must not
// change, so its blocks move to the home object. The caller passes false for occupied if span was a
// hole, which saves the lookup, because no pack has the blocks of a hole.
func (t *Txn) placesToWrite(file *File, span Range, occupied bool) []place {
	all := t.places(file.Packed && occupied, span)
	for i, where := range all {
		if pack, ok := IsPack(where.object); ok && t.packs.Holds(pack) {
			t.unplace(Range{File: span.File, First: where.first, End: where.end})
			all[i].object = span.File
			all[i].off = where.first * BlockBytes
		}
	}
	return all
}

// placeInPack records that span now lies at inPack, where the log has already stored its bytes,
// data. occupied is false if span was a hole, and packed is File.Packed before the write.
func (t *Txn) placeInPack(span Range, inPack extent, data []byte, occupied, packed bool) {
	if occupied {
		// The old blocks are freed: by a sweep if they were in a pack, and otherwise here.
		var placed []extent
		if packed {
			placed = t.unplace(span)
		}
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

// unplace takes the blocks of span out of their packs, and returns where they were.
func (t *Txn) unplace(span Range) []extent {
	placed := t.cut(nil /* buf */, prefixPlaced, span)

	// A Txn takes many changes in linear time only if they come in the order of their keys.
	byPack := new(fewExtents)[:0]
	byPack = append(byPack, placed...)
	slices.SortFunc(byPack, func(a, b extent) int {
		return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.packBlock, b.packBlock))
	})
	for _, e := range byPack {
		t.cut(new(fewExtents)[:], prefixLive, Range{File: e.pack, First: e.packBlock, End: e.packBlock + e.blocks()})
	}

	// A later sweep frees the space.
	for _, e := range byPack {
		t.setNumber(t.key(prefixUnswept, e.pack, 0), t.index)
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

// UsesPack reports whether a pack is referred to, or will be freed by a sweep.
func (t *Txn) UsesPack(pack uint64) bool {
	if unswept := t.number(Key(prefixUnswept, pack, 0)) != 0; unswept {
		return true
	}
	live := t.overlapping(nil /* buf */, prefixLive, Range{File: pack, First: 0, End: maxPackBlocks})
	return len(live) > 0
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
