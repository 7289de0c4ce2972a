package volume

import (
	"encoding/binary"
	"slices"
)

// extent is the range of file blocks [first, end). The used field is an upper bound on how many of
// them hold data. Normally all of them do, but an extent that was merged from several to stay
// within maxExtents may contain holes. inexact is set if used has reached the extent's length
// although holes may remain.
type extent struct {
	first, end, used uint64
	inexact          bool
}

func (e extent) blocks() uint64 { return e.end - e.first }

// full reports whether all blocks are known to hold data.
func (e extent) full() bool { return e.used == e.blocks() && !e.inexact }

// setUsed sets e.used for an extent that may contain holes, capping it at the extent's length.
func (e *extent) setUsed(used uint64) {
	e.used = min(used, e.blocks())
	e.inexact = e.used == e.blocks()
}

// extents lists, in order, the ranges where a sparse file may have data. It is never modified in
// place. Its block count is an upper bound, and is exact while there are few extents.
type extents []extent

// maxExtents bounds the size of an inode. Beyond it, the closest extents are joined.
const maxExtents = 128

// blocksTo returns the number of blocks in a file of the given size.
func blocksTo(size uint64) uint64 { return roundUp(size, blockBytes) / blockBytes }

// solid returns the extents of a file without holes.
func solid(size uint64) extents {
	if size == 0 {
		return nil
	}
	return extents{{end: blocksTo(size), used: blocksTo(size)}}
}

// used returns an upper bound on the number of data blocks.
func (x extents) used() (blocks uint64) {
	for _, e := range x {
		blocks += e.used
	}
	return blocks
}

// push appends e, which must lie after all extents in x, and merges it with the last extent if
// possible.
func (x extents) push(e extent) extents {
	if last := len(x) - 1; last >= 0 && x[last].end == e.first && x[last].full() && e.full() {
		x[last].end, x[last].used = e.end, x[last].used+e.used
		return x
	}
	return append(x, e)
}

// cover reports whether all of [first, end) is known to hold data.
func (x extents) cover(first, end uint64) bool {
	return slices.ContainsFunc(x, func(e extent) bool { return e.full() && e.first <= first && end <= e.end })
}

// with returns the extents after [first, end) was written.
func (x extents) with(first, end uint64) extents {
	if first >= end || x.cover(first, end) {
		return x
	}
	next := make(extents, 0, len(x)+2)
	hole := func(until uint64) {
		if until = min(until, end); first < until {
			next = next.push(extent{first: first, end: until, used: until - first})
			first = until
		}
	}
	for _, e := range x {
		hole(e.first)
		if both := overlap(e, first, end); both > 0 {
			if both == e.blocks() {
				e.used, e.inexact = both, false
			} else if !e.full() {
				e.setUsed(e.used + both) // it is unknown which of these blocks already held data
			}
			first = min(e.end, end)
		}
		next = next.push(e)
	}
	hole(end)
	return next.join()
}

// without returns the extents after [first, end) was punched.
func (x extents) without(first, end uint64) extents {
	if !slices.ContainsFunc(x, func(e extent) bool { return overlap(e, first, end) > 0 }) {
		return x
	}
	next := make(extents, 0, len(x)+1)
	for _, e := range x {
		both := overlap(e, first, end)
		switch {
		case both == 0:
			next = next.push(e)
		case both == e.blocks():
		case e.full():
			if e.first < first {
				next = next.push(extent{first: e.first, end: first, used: first - e.first})
			}
			if end < e.end {
				next = next.push(extent{first: end, end: e.end, used: e.end - end})
			}
		case first <= e.first:
			e.first = end
			e.setUsed(e.used)
			next = next.push(e)
		case e.end <= end:
			e.end = first
			e.setUsed(e.used)
			next = next.push(e)
		default: // inside a joined extent
			e.setUsed(min(e.used, e.blocks()-both))
			next = next.push(e)
		}
	}
	return next.join()
}

// overlap returns the number of blocks of [first, end) that are in e.
func overlap(e extent, first, end uint64) uint64 {
	first, end = max(e.first, first), min(e.end, end)
	return max(first, end) - first
}

// join merges the closest extents until at most maxExtents remain.
func (x extents) join() extents {
	for len(x) > maxExtents {
		closest := 1
		for i := range x {
			if i > 0 && x[i].first-x[i-1].end < x[closest].first-x[closest-1].end {
				closest = i
			}
		}
		x[closest-1].end = x[closest].end
		x[closest-1].setUsed(x[closest-1].used + x[closest].used)
		x = slices.Delete(x, closest, closest+1)
	}
	return x
}

// encode returns the encoding that is stored in an inode. Each extent is three uvarints: the size
// of the preceding hole, the number of blocks, and the number of blocks without data. If the third
// equals the second, the extent is inexact; this is unambiguous because no extent is empty.
func (x extents) encode() string {
	b := make([]byte, 0, 8*len(x))
	at := uint64(0)
	for _, e := range x {
		b = binary.AppendUvarint(b, e.first-at)
		b = binary.AppendUvarint(b, e.blocks())
		free := e.blocks() - e.used
		if e.inexact {
			free = e.blocks()
		}
		b = binary.AppendUvarint(b, free)
		at = e.end
	}
	return string(b)
}

// extents returns the data ranges of a sparse file. n.mapped must be set.
func (n *Inode) extents() extents {
	x, _ := decodeExtents(n.data) // it came from encode or was validated when it was read
	return x
}

// setExtents stores the data ranges of a sparse file and updates Used. n.mapped must be set.
func (n *Inode) setExtents(x extents) { n.data, n.Used = x.encode(), x.used()*blockBytes }

func validExtents(data string) bool { _, ok := decodeExtents(data); return ok }

func decodeExtents(data string) (x extents, ok bool) {
	b := []byte(data)
	next := func() uint64 {
		v, n := binary.Uvarint(b)
		if ok = ok && n > 0; !ok {
			return 0
		}
		b = b[n:]
		return v
	}
	ok = true
	for at := uint64(0); ok && len(b) > 0; {
		first := at + next()
		blocks, free := next(), next()
		if at = first + blocks; blocks == 0 || free > blocks || len(x) == maxExtents {
			return nil, false
		}
		if free == blocks {
			x = append(x, extent{first, at, blocks, true})
			continue
		}
		x = append(x, extent{first, at, blocks - free, false})
	}
	return x, ok
}
