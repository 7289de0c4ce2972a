package wal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"sort"
	"syscall"

	"go.etcd.io/raft/v3/raftpb"
)

const packSuffix = ".pack"

// pack is a file that holds the bulk of large entries. Its fields are guarded by Log.mu.
type pack struct {
	size      int64  // disk space
	lastIndex uint64 // the last entry that refers to the pack and has not been replaced, or 0
}

// bulk locates the bulk of the entry at index, which is the part of its data that is stored in a
// pack instead of a segment.
type bulk struct {
	index uint64
	pack  uint64
	off   uint32
	pages uint16
}

// bulks lists the entries that have a bulk, in order. Other entries cost nothing here.
type bulks []bulk

// search returns the position of the first entry at or after index.
func (b bulks) search(index uint64) int {
	return sort.Search(len(b), func(i int) bool { return b[i].index >= index })
}

// of returns the bulk of an entry, or the zero value if it has none.
func (b bulks) of(index uint64) bulk {
	if i := b.search(index); i < len(b) && b[i].index == index {
		return b[i]
	}
	return bulk{}
}

// Locate returns where the bulk of the entry at index lies. off is a multiple of 4096. ok is false
// if the entry is not in the log or has no bulk. Locate does not wait for the disk.
func (l *Log) Locate(index uint64) (pack uint64, off int64, ok bool) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	b := l.bulks.of(index)
	return b.pack, int64(b.off), b.pages > 0
}

// Holds reports whether the log may still read or extend a pack. Once it has returned false for a
// pack, it always does, even after a crash. Holds does not wait for the disk.
func (l *Log) Holds(pack uint64) bool {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.packs[pack] != nil
}

// PackPath returns the name of a pack's file. The caller may link the file elsewhere, but must not
// change it while the log holds it.
func (l *Log) PackPath(pack uint64) string {
	return path.Join(l.dir, fmt.Sprintf("%016x%s", pack, packSuffix))
}

// addBulkLocked adds the bulk of the next entry to the index. l.mu must be held.
func (l *Log) addBulkLocked(b bulk) {
	if l.packs[b.pack] == nil {
		// Recovery did not find the file. Either a later frame drops the entry, or reading it
		// reports the damage.
		l.packs[b.pack] = new(pack)
	}
	l.packs[b.pack].lastIndex = b.index
	l.bulks = append(l.bulks, b)
}

// cutBulksLocked drops the bulks of the entries from index on. l.mu must be held.
func (l *Log) cutBulksLocked(index uint64) {
	keep := l.bulks.search(index)
	for _, b := range l.bulks[keep:] {
		l.packs[b.pack].lastIndex = 0 // No entry refers to the pack, unless one is found below.
	}
	l.bulks = l.bulks[:keep]

	if keep > 0 {
		// Packs are filled one after another, so no other pack has entries on both sides.
		newest := l.bulks[keep-1]
		l.packs[newest.pack].lastIndex = newest.index
	}
}

// forgetBulksLocked drops the bulks of the entries up to index. l.mu must be held.
func (l *Log) forgetBulksLocked(index uint64) {
	l.bulks = slices.Delete(l.bulks, 0, l.bulks.search(index+1))
}

// packBytesLocked returns the disk space of all packs. l.mu must be held.
func (l *Log) packBytesLocked() (n int64) {
	for _, p := range l.packs {
		n += p.size
	}
	return n
}

// unusedPacksLocked returns the packs that no entry after index refers to. l.mu must be held.
func (l *Log) unusedPacksLocked(index uint64) (ids []uint64) {
	for id, p := range l.packs {
		if p.lastIndex <= index {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids) // simulations must be deterministic
	return ids
}

// releasePacks lets go of the packs that no entry refers to, and returns them for removePacks. The
// start of the log must be durable, and no failed write may have left a frame behind. writeMu must
// be held unless the Log is not shared yet.
func (l *Log) releasePacks() []uint64 {
	l.mu.Lock()
	ids := l.unusedPacksLocked(l.trunc.index)
	for _, id := range ids {
		delete(l.packs, id)
	}
	l.mu.Unlock()

	if l.packer != nil && slices.Contains(ids, l.packer.id) {
		l.sealPack()
	}
	return ids
}

// removePacks unlinks released packs. If a crash undoes that, recovery removes them again.
func (l *Log) removePacks(ids []uint64) error {
	if len(ids) == 0 {
		return nil
	}

	for _, id := range ids {
		if err := l.fs.Remove(l.PackPath(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return l.fail(fmt.Errorf("remove a pack: %w", err))
		}
	}
	if err := l.fs.SyncDir(l.dir); err != nil {
		return l.fail(fmt.Errorf("sync %s: %w", l.dir, err))
	}
	return nil
}

// unpack replaces entry.Data, which holds a reference to a pack and the rest of the entry, with the
// whole entry. location gives the sizes of the parts. The pack is opened for each entry, which is
// cheap next to the read, so that a long log needs no more file descriptors than a short one.
func (l *Log) unpack(entry *raftpb.Entry, location loc) error {
	ref := decodeReference(entry.Data)
	rest := entry.Data[referenceBytes:]
	data := make([]byte, location.size())
	bulkEnd := int(ref.entryOffset) + int(location.bulkPages)*pageBytes
	copy(data, rest[:ref.entryOffset])
	copy(data[bulkEnd:], rest[ref.entryOffset:])

	err := l.readPack(ref.pack, data[ref.entryOffset:bulkEnd], int64(ref.packOffset))
	if err == nil && checksum(data) == ref.checksum {
		entry.Data = data
		return nil
	}

	// The pack was read without a lock. The failure means damage only if the log still has the
	// entry.
	l.mu.RLock()
	defer l.mu.RUnlock()
	switch {
	case l.err != nil:
		return l.err
	case entry.Index <= l.trunc.index:
		return ErrCompacted
	case l.packs[ref.pack] == nil:
		return ErrUnavailable // the entry was replaced in the meantime
	}

	mismatch := err == nil
	missing := errors.Is(err, io.EOF) || errors.Is(err, fs.ErrNotExist)
	unreadable := errors.Is(err, syscall.EIO)
	if mismatch || missing || unreadable {
		return &PayloadError{Index: entry.Index, Unreadable: unreadable}
	}
	return fmt.Errorf("wal: read entry %d from its pack: %w", entry.Index, err)
}

// readPack fills buf from a pack, starting at off.
func (l *Log) readPack(id uint64, buf []byte, off int64) error {
	file, err := l.fs.Open(l.PackPath(id))
	if err != nil {
		return err
	}
	defer file.Close()

	if n, err := file.ReadAt(buf, off); n < len(buf) {
		return err
	}
	return nil
}
