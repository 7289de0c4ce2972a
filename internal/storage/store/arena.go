package store

// Arena allocates keys and values in slabs, because a log entry has many small ones. A slab is
// never reused, so a slice stays valid for as long as it is referred to, and keeps its slab alive.
// The zero value is ready for use.
type Arena struct{ slab []byte }

// The slabs double in size, so that an arena that is used only briefly takes little memory.
const minSlabBytes, maxSlabBytes = 128, 8 << 10

// Buffer returns an empty slice with the given capacity.
func (a *Arena) Buffer(capacity int) []byte {
	if capacity > cap(a.slab)-len(a.slab) {
		size := min(max(2*cap(a.slab), minSlabBytes), maxSlabBytes)
		a.slab = make([]byte, 0, max(size, capacity))
	}

	start := len(a.slab)
	a.slab = a.slab[:start+capacity]
	return a.slab[start : start : start+capacity]
}

// Copy returns a copy of b. This lets a caller build b on its stack.
func (a *Arena) Copy(b []byte) []byte { return append(a.Buffer(len(b)), b...) }
