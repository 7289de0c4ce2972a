package store

import (
	"maps"
	"math"
)

// pageBytes is the allocation unit of a memory object. Ranges that were never written have no page
// and are holes.
const pageBytes = 4096

// memObject is a sparse byte array. Pages are never changed in place, so that copies share them.
type memObject struct {
	size  int64
	pages map[int64]*[pageBytes]byte
}

func newMemObject() *memObject { return &memObject{pages: map[int64]*[pageBytes]byte{}} }

// clone returns a copy that shares its pages with o.
func (o *memObject) clone() *memObject {
	return &memObject{size: o.size, pages: maps.Clone(o.pages)}
}

func (o *memObject) write(off int64, data []byte) {
	o.size = max(o.size, off+int64(len(data)))
	for len(data) > 0 {
		// The page is replaced rather than changed, because a clone may share it.
		page := new([pageBytes]byte)
		if old := o.pages[off/pageBytes]; old != nil {
			*page = *old
		}
		n := copy(page[off%pageBytes:], data)
		o.pages[off/pageBytes] = page

		off += int64(n)
		data = data[n:]
	}
}

func (o *memObject) read(off int64, buf []byte) {
	for len(buf) > 0 {
		n := min(int64(len(buf)), pageBytes-off%pageBytes)
		if page := o.pages[off/pageBytes]; page != nil {
			copy(buf[:n], page[off%pageBytes:])
		} else {
			clear(buf[:n])
		}

		off += n
		buf = buf[n:]
	}
}

// flip flips a bit and reports whether there was data at off. o may be nil.
func (o *memObject) flip(off int64, bit uint) bool {
	if o == nil || off >= o.size || o.pages[off/pageBytes] == nil {
		return false
	}

	page := *o.pages[off/pageBytes]
	page[off%pageBytes] ^= 1 << (bit % 8)
	o.pages[off/pageBytes] = &page
	return true
}

// zero makes [off, end) a hole.
func (o *memObject) zero(off, end int64) {
	for i, page := range o.pages {
		pageStart := i * pageBytes
		lo := max(off, pageStart)
		hi := end
		// The end of the last possible page would overflow.
		if i < math.MaxInt64/pageBytes {
			hi = min(end, pageStart+pageBytes)
		}
		if lo >= hi {
			continue
		}

		if hi-lo == pageBytes {
			delete(o.pages, i)
			continue
		}

		// The page is replaced rather than changed, because a clone may share it.
		cut := *page
		clear(cut[lo-pageStart : hi-pageStart])
		o.pages[i] = &cut
	}
}

func (o *memObject) truncate(size int64) {
	if size < o.size {
		// The bytes that are cut off must read as zeros if the object grows again.
		o.zero(size, math.MaxInt64)
		keptPages := (size + pageBytes - 1) / pageBytes
		maps.DeleteFunc(o.pages, func(i int64, _ *[pageBytes]byte) bool { return i >= keptPages })
	}
	o.size = size
}

// seek is like SeekObject, but returns -1 instead of ErrNoData.
func (o *memObject) seek(off int64, hole bool) int64 {
	if off >= o.size {
		return -1
	}

	if hole {
		for off < o.size && o.pages[off/pageBytes] != nil {
			off = (off/pageBytes + 1) * pageBytes
		}
		return min(off, o.size)
	}

	if o.pages[off/pageBytes] != nil {
		return off
	}

	nearest := int64(-1)
	for i := range o.pages {
		pageStart := i * pageBytes
		if pageStart < off || pageStart >= o.size {
			continue
		}
		if nearest < 0 || pageStart < nearest {
			nearest = pageStart
		}
	}
	return nearest
}

// objectOp is a change to an object, kept until it counts as durable.
type objectOp struct {
	kind     objectOpKind
	id       uint64
	off, end int64 // for objectTruncate, end is the new size
	data     []byte
}

type objectOpKind uint8

const (
	objectWrite objectOpKind = iota
	objectTruncate
	objectPunch
	objectRemove
)

// apply makes the change. A missing object is created, unless op only takes data away.
func (op *objectOp) apply(objects map[uint64]*memObject) {
	object := objects[op.id]
	if object == nil {
		onlyRemovesData := op.kind == objectPunch || op.kind == objectRemove
		truncatesToZero := op.kind == objectTruncate && op.end == 0
		if onlyRemovesData || truncatesToZero {
			return
		}
		object = newMemObject()
		objects[op.id] = object
	}

	switch op.kind {
	case objectWrite:
		object.write(op.off, op.data)
	case objectTruncate:
		object.truncate(op.end)
	case objectPunch:
		object.zero(op.off, op.end)
	case objectRemove:
		delete(objects, op.id)
	}
}
