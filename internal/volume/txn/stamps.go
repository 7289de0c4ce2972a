package txn

import (
	"math/bits"

	"holdfast/internal/volume/content"
)

// stampSlots is the number of classes into which files are divided by their numbers. A reader is
// disturbed by changes to the files in its own classes only.
const stampSlots = 1024

// stamps records when files were last changed, on a counter that the caller keeps. It may report a
// change of a file that had none, but never misses one.
type stamps struct {
	all   uint64 // the last change that may have concerned any file
	files [stampSlots]uint64
}

func (s *stamps) set(file, now uint64) { s.files[file%stampSlots] = now }

// changed reports whether a file may have changed after the counter had the value since.
func (s *stamps) changed(file, since uint64) bool {
	return max(s.all, s.files[file%stampSlots]) > since
}

// anyChanged is like changed for a set of files.
func (s *stamps) anyChanged(files *fileSet, since uint64) bool {
	for i, word := range files {
		for rest := word; rest != 0; rest &= rest - 1 {
			if s.files[i*64+bits.TrailingZeros64(rest)] > since {
				return true
			}
		}
	}
	return s.all > since
}

// fileSet is a set of the slots of stamps.
type fileSet [stampSlots / 64]uint64

func (s *fileSet) add(file uint64) {
	slot := file % stampSlots
	s[slot/64] |= 1 << (slot % 64)
}

// NoteChanges tells the reads in progress that objects are about to change. It needs an Update.
func (base *Base) NoteChanges(ops []content.Op) {
	base.changes++
	for i := range ops {
		base.objectStamps.set(ops[i].Object(), base.changes)
	}
}

// ChangeMark returns the argument for ChangedSince. It needs a View or an Update.
func (base *Base) ChangeMark() uint64 {
	if base.Changing {
		// The change in progress has been counted already, but ChangedSince must report it.
		return base.changesBeforeEntry
	}
	return base.changes
}

// ChangedSince reports whether objects may have been ahead of the records that were current at the
// mark. A block without a checksum cannot tell by itself. It needs a View or an Update.
func (base *Base) ChangedSince(mark uint64) bool { return base.changes != mark }

// ObjectChangedSince is like ChangedSince for one object.
func (base *Base) ObjectChangedSince(object, mark uint64) bool {
	return base.objectStamps.changed(object, mark)
}

// stampRecords tells the reads that have released the lock which records the entry has changed.
func (tx *Tx) stampRecords() {
	mu := &tx.Base.mu

	// A client changes the records of a file only together with its inode. The volume's own work
	// makes no such promise.
	if tx.Internal || tx.Switch.changed || len(tx.Datasets.Changed) > 0 {
		mu.stampAll()
		return
	}
	for ino := range tx.Inodes {
		mu.stamps.set(uint64(ino), mu.writeLocks)
	}
}
