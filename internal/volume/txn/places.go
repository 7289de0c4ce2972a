package txn

import (
	"sync/atomic"

	"holdfast/internal/volume/schema"
)

// Places remembers the directory entries through which files were last found or named, in 1 MiB
// for all volumes of a node. Its contents are only hints for a Finder, which verifies them, so
// collisions and torn updates do no harm. The zero value is empty.
type Places [1 << 16]struct{ dir, cookie atomic.Uint64 }

// index returns the slot of an inode. Each volume starts at another offset, because all volumes use
// the same inode numbers.
func (p *Places) index(volume uint32, ino schema.Ino) uint64 {
	const spread = 40503 // the length divided by the golden ratio
	return (uint64(ino) + uint64(volume)*spread) % uint64(len(p))
}

// NotePlace records that a directory entry names ino.
func (base *Base) NotePlace(ino schema.Ino, dir schema.Ino, cookie uint64) {
	if base.Places == nil {
		return
	}

	// Most lookups repeat an earlier one, and should not write to shared memory.
	place := &base.Places[base.Places.index(base.ID, ino)]
	if place.cookie.Load() != cookie || place.dir.Load() != uint64(dir) {
		place.dir.Store(uint64(dir))
		place.cookie.Store(cookie)
	}
}

// NotedPlace returns a directory entry that may name ino, or the zero value.
func (base *Base) NotedPlace(ino schema.Ino) schema.DirentID {
	if base.Places == nil {
		return schema.DirentID{}
	}
	place := &base.Places[base.Places.index(base.ID, ino)]
	return schema.DirentID{Dir: schema.Ino(place.dir.Load()), Cookie: place.cookie.Load()}
}
