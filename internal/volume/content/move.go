package content

import "slices"

// Move puts blocks next to each other in bundles, while entries are applied. It changes no
// replicated record, so whatever shares a block goes on sharing it. No log repeats a move after a
// crash, so each of its steps must be durable before the next:
//
//  1. Copy writes the blocks beyond the end of their series of bundles.
//  2. Record gives the new places to those that have not changed meanwhile.
//  3. The old places are freed: by sweeps in packs and bundles, and by Vacate in home objects.
//
// A replica must have only one Move at a time.
type Move struct {
	end    uint64 // the position in movedSeries after the last copy
	copies []copied
}

// copied is a run of blocks that Copy has written.
type copied struct {
	file   uint64
	to     extent
	blocks []block // their state when they were read
	end    uint64  // the position in movedSeries after them
}

// BeginMove starts a Move, and adds the Ops that drop what an unfinished one has left behind. Fewer
// than BundleBlocks may be copied before they are recorded.
func (t *Txn) BeginMove() *Move {
	end := t.endOf(movedSeries)
	next := movedSeries.extentAt(end, 0, 1).place()
	t.Ops = append(t.Ops,
		Op{kind: opShorten, object: next.object, off: next.off},
		Op{kind: opRemove, object: next.object + 1},
	)
	return &Move{end: end}
}

// Copy appends to ops the writes of the plan's intact blocks, which must all have checksums. data
// and faults are the results of Read.
func (m *Move) Copy(ops []Op, plan *Plan, data []byte, faults *Faults) []Op {
	var runs []Range
	for i, intact := range plan.Answer(data, faults).Intact {
		if intact {
			runs = appendBlock(runs, plan.File, plan.First+uint64(i))
		}
	}

	writes := Txn{Ops: ops}
	for _, run := range runs {
		for first := run.First; first < run.End; {
			to := movedSeries.extentAt(m.end, first, run.End)
			where := to.place()
			writes.write(where.object, where.off, plan.slice(data, to.first, to.end))

			m.end += to.blocks()
			states := slices.Clone(plan.blocks[to.first-plan.First : to.end-plan.First])
			m.copies = append(m.copies, copied{file: plan.File, to: to, blocks: states, end: m.end})
			first = to.end
		}
	}
	return writes.Ops
}

// Pending reports whether some copies have yet to be recorded.
func (m *Move) Pending() bool { return len(m.copies) > 0 }

// Record records up to limit runs of copied blocks, and returns the number of blocks that have
// moved. If the Txn is not committed, the Move must be abandoned.
func (t *Txn) Record(m *Move, limit int) (moved uint64) {
	count := min(limit, len(m.copies))
	for _, run := range m.copies[:count] {
		moved += t.recordRun(run)
		t.setEnd(movedSeries, run.end)
	}

	m.copies = m.copies[count:]
	return moved
}

func (t *Txn) recordRun(run copied) (moved uint64) {
	now := t.Plan(Range{File: run.file, First: run.to.first, End: run.to.end})
	defer now.Release()

	var unchanged, changed []Range
	for i, then := range run.blocks {
		if now.blocks[i] == then {
			unchanged = appendBlock(unchanged, run.file, now.First+uint64(i))
		} else {
			changed = appendBlock(changed, run.file, now.First+uint64(i))
		}
	}

	for _, span := range unchanged {
		placed := t.unplace(span)
		for _, home := range gaps(span, placed) {
			t.addFreed(home)
		}
		t.addExtent(prefixPlaced, run.file, run.to.clip(span.First, span.End))
		moved += span.Blocks()
	}
	for _, span := range changed {
		t.release(run.to.clip(span.First, span.End))
	}
	return moved
}

// Vacated returns the ranges of home objects that blocks have moved out of, and that still take
// space.
func Vacated(records Scanner) (all []Range, err error) {
	err = scanFreed(records, []byte{prefixFreed}, Key(prefixFreed, packBit, 0), func(freed Freed) bool {
		all = append(all, freed.Range)
		return true
	})
	return all, err
}

// Vacate adds the Ops that free ranges from Vacated. Unlike a range of a bundle, such a range is
// used again if an entry brings its blocks home. The Ops leave those out, and must run before those
// of any later entry.
func (t *Txn) Vacate(ranges []Range) {
	var unused []Range
	for _, span := range ranges {
		for _, away := range t.extents(prefixPlaced, span) {
			unused = append(unused, Range{File: span.File, First: away.first, End: away.end})
		}
	}

	for _, hole := range joined(unused) {
		t.opBlocks(opPunch, hole)
	}
}

// Fragments counts the separate places in which a part of a file lies.
type Fragments struct {
	Count int

	object, off, block uint64 // of the last block that was added
}

// Add counts the stored blocks of a plan, which are those of the file from first on. The calls must
// be in the order of the file.
func (f *Fragments) Add(plan *Plan, first uint64) {
	for _, where := range plan.places {
		for stored := where.first; stored < where.end; stored++ {
			if plan.isStored(stored) {
				f.addBlock(where.object, where.offsetOf(stored), first+(stored-plan.First))
			}
		}
	}
}

func (f *Fragments) addBlock(object, off, block uint64) {
	// The blocks that were left out, such as holes, may or may not have room in the object.
	follows := off == f.off+BlockBytes || off == f.off+(block-f.block)*BlockBytes
	if object != f.object || !follows {
		f.Count++
	}

	f.object = object
	f.off = off
	f.block = block
}
