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

// places returns where the blocks of r are, in order. Holes are in the home object. The result is
// valid until the next call.
func (t *Txn) places(packed bool, r Range) []place {
	t.placeBuf = t.appendPlaces(t.placeBuf[:0], packed, r)
	return t.placeBuf
}

func (t *Txn) appendPlaces(all []place, packed bool, r Range) []place {
	var placed []extent
	if packed {
		placed = t.extents(prefixPlaced, r)
	}
	home := func(first, end uint64) {
		if first < end {
			all = append(all, place{first, end, r.File, first * BlockBytes})
		}
	}
	at := r.First
	for _, e := range placed {
		home(at, e.first)
		all = append(all, place{e.first, e.end, e.pack | packBit, e.at * BlockBytes})
		at = e.end
	}
	home(at, r.End)
	return all
}

// writable returns where to write all of r. Blocks leave a pack that the log still holds. had is
// false if r was a hole.
func (t *Txn) writable(f *File, r Range, had bool) []place {
	all := t.places(f.Packed && had, r)
	for i, p := range all {
		if pack, ok := IsPack(p.object); ok && t.packs.Holds(pack) {
			t.unplace(Range{r.File, p.first, p.end})
			all[i].object, all[i].off = r.File, p.first*BlockBytes
		}
	}
	return all
}

// share records that r is now the extent e of a pack, which holds data already. had is false if r
// was a hole.
func (t *Txn) share(r Range, e extent, data []byte, had, packed bool) {
	if had {
		var placed []extent
		if packed {
			placed = t.unplace(r)
		}
		for _, home := range gaps(r, placed) {
			t.opBlocks(opPunch, home)
		}
	}
	t.add(prefixPlaced, r.File, e)
	t.add(prefixLive, e.pack, extent{first: e.at, end: e.at + e.blocks()})
	t.setNumber(Key(prefixUnswept, e.pack, 0), t.index)
	t.Ops = append(t.Ops, Op{kind: opShare, object: e.pack | packBit, off: e.at * BlockBytes, length: uint64(len(data)), data: data})
}

// unplace takes the blocks of r out of their packs, and returns where they were.
func (t *Txn) unplace(r Range) []extent {
	placed := t.cut(prefixPlaced, r)
	// A Txn takes many changes in linear time only if they come in the order of their keys.
	byPack := slices.Clone(placed)
	slices.SortFunc(byPack, func(a, b extent) int { return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.at, b.at)) })
	for _, e := range byPack {
		t.cut(prefixLive, Range{e.pack, e.at, e.at + e.blocks()})
	}
	for _, e := range byPack {
		t.setNumber(Key(prefixUnswept, e.pack, 0), t.index)
	}
	return placed
}

// Sweep frees the parts of a pack that no file refers to.
type Sweep struct {
	// Ops may be run at any time after the records that Sweeps read are durable.
	Ops []Op

	pack, version uint64
}

// maxPackBlocks bounds the size of a pack.
const maxPackBlocks = 1 << 31 / BlockBytes

// Unswept returns up to limit packs that the log has released and that may have dead ranges.
func (t *Txn) Unswept(limit int) (packs []uint64) {
	t.records.Scan([]byte{prefixUnswept}, []byte{prefixUnswept + 1}, func(key, _ []byte) bool {
		pack, _, err := splitKey(key)
		t.records.Fail(err)
		if err == nil && !t.packs.Holds(pack) {
			packs = append(packs, pack)
		}
		return err == nil && len(packs) < limit
	})
	return packs
}

// Sweep returns the sweep of a pack that Unswept returned.
func (t *Txn) Sweep(pack uint64) Sweep {
	s := Sweep{pack: pack, version: t.number(Key(prefixUnswept, pack, 0))}
	all := Range{pack, 0, maxPackBlocks}
	live := t.extents(prefixLive, all)
	if len(live) == 0 {
		s.Ops = []Op{{kind: opRemove, object: pack | packBit}}
		return s
	}
	for _, dead := range gaps(all, live) {
		op := Op{kind: opPunch, object: pack | packBit, off: dead.First * BlockBytes, length: dead.Blocks() * BlockBytes}
		if dead.End == maxPackBlocks {
			op.kind = opTruncate
			op.length = 0
		}
		s.Ops = append(s.Ops, op)
	}
	return s
}

// Swept records that a sweep is done, unless more of its pack has died in the meantime.
func (t *Txn) Swept(s *Sweep) {
	if key := Key(prefixUnswept, s.pack, 0); t.number(key) == s.version {
		t.records.Delete(key)
	}
}

// UsesPack reports whether a pack is referred to, or will be freed by a sweep.
func (t *Txn) UsesPack(pack uint64) bool {
	return t.number(Key(prefixUnswept, pack, 0)) != 0 || len(t.overlapping(prefixLive, Range{pack, 0, maxPackBlocks})) > 0
}

// CopyHome returns the writes that copy the plan's intact blocks from packs to the home object, and
// the ranges that they cover. data and f are the results of Read.
func (p *Plan) CopyHome(data []byte, f *Faults) (ops []Op, copied []Range) {
	intact := p.Answer(data, f).Intact
	for _, at := range p.places {
		for n := at.first; n < at.end && at.object != p.File; n++ {
			if intact[n-p.First] {
				copied = appendBlock(copied, p.File, n)
			}
		}
	}
	for _, r := range copied {
		ops = append(ops, Op{kind: opWrite, object: p.File, off: r.First * BlockBytes, data: p.slice(data, r.First, r.End)})
	}
	return ops, copied
}

// MovedHome records that the copy that CopyHome has made of r is durable.
func (t *Txn) MovedHome(r Range) { t.unplace(r) }
