package volume

import (
	"encoding/binary"
	"errors"
	"hash/fnv"
	"sort"

	"holdfast/internal/storage/store"
)

// A directory entry's cookie is hash<<8 | ordinal, where hash is 55 bits of the name's hash and
// ordinal distinguishes names with the same hash. Entries are stored in cookie order, so a cookie
// is a position that other changes to the directory do not move. Ordinal 0 remains as a tombstone
// while higher ordinals exist, so a single Get shows whether a name can exist.
const (
	ordinalBits = 8
	maxOrdinal  = 1<<ordinalBits - 1
	// FirstCookie is the lowest cookie of an entry. Lower values are available for "." and "..".
	FirstCookie = 2 << ordinalBits
	endCookie   = 1 << 63
	lastHash    = 1<<(63-ordinalBits) - 1
)

// hashName is FNV-1a with the finalizer of MurmurHash3, as FNV's high bits mix badly. It is part of
// the disk format.
func hashName(name string) uint64 {
	f := fnv.New64a()
	f.Write([]byte(name))
	h := f.Sum64()
	h ^= h >> 33
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	h *= 0xc4ceb9fe1a85ec53
	return h ^ h>>33
}

// firstCookie returns the lowest cookie (ordinal 0) for a name's hash.
func (v *Volume) firstCookie(name string) uint64 { return firstCookie(v.hash(name)) }

func firstCookie(hash uint64) uint64 { return max(hash&lastHash<<ordinalBits, FirstCookie) }

func cookieOfKey(key []byte) uint64 { return binary.BigEndian.Uint64(key[9:]) }
func inoOfKey(key []byte) Ino       { return Ino(binary.BigEndian.Uint64(key[1:])) }

func (tx *Tx) dirent(dir Ino, cookie uint64) (d dirent, found bool, errno Errno) {
	id := direntID{dir, cookie}
	if tx.writable {
		c, ok := tx.dirents[id]
		if !ok {
			c, ok = tx.direntCache[id]
		}
		if ok {
			return c.dirent, !c.gone, OK
		}
	}
	b, err := tx.store.Get(direntKey(dir, cookie))
	if found = !errors.Is(err, store.ErrNotFound); !found {
		err = nil
	} else if err == nil {
		d, err = decodeDirent(b)
	}
	if err != nil {
		return dirent{}, false, tx.fail("read directory entry", err)
	}
	if tx.writable {
		tx.direntCache[id] = direntChange{dirent: d, gone: !found}
	}
	return d, found, OK
}

// scanDir calls fn for the records of dir with cookies in [lo, hi), tombstones included.
func (tx *Tx) scanDir(dir Ino, lo, hi uint64, fn func(cookie uint64, d *dirent) bool) Errno {
	changes := tx.direntChanges(dir, lo, hi)
	stopped := false
	emit := func(cookie uint64, d *dirent) bool {
		if !fn(cookie, d) {
			stopped = true
		}
		return !stopped
	}
	var bad error
	var stored dirent // reused, since fn does not retain it
	err := tx.store.Scan(direntKey(dir, lo), direntKey(dir, hi), func(key, value []byte) bool {
		cookie := cookieOfKey(key)
		for len(changes) > 0 && changes[0] <= cookie {
			at := changes[0]
			changes = changes[1:]
			if c := tx.dirents[direntID{dir, at}]; !c.gone && !emit(at, &c.dirent) {
				return false
			}
			if at == cookie {
				return true
			}
		}
		stored, bad = decodeDirent(value)
		return bad == nil && emit(cookie, &stored)
	})
	if err == nil {
		err = bad
	}
	if err != nil {
		return tx.fail("read directory", err)
	}
	for _, at := range changes {
		if stopped {
			break
		}
		if c := tx.dirents[direntID{dir, at}]; !c.gone {
			emit(at, &c.dirent)
		}
	}
	return OK
}

// direntChanges returns the sorted cookies of dir's records in [lo, hi) that the current log entry
// has changed.
func (tx *Tx) direntChanges(dir Ino, lo, hi uint64) []uint64 {
	if len(tx.dirents) == 0 {
		return nil
	}
	var cookies []uint64
	for id := range tx.dirents {
		if id.dir == dir && id.cookie >= lo && id.cookie < hi {
			cookies = append(cookies, id.cookie)
		}
	}
	sort.Slice(cookies, func(i, j int) bool { return cookies[i] < cookies[j] })
	return cookies
}

// find looks up a name.
func (tx *Tx) find(dir Ino, name string) (cookie uint64, d dirent, found bool, errno Errno) {
	first := tx.v.firstCookie(name)
	d, ok, errno := tx.dirent(dir, first)
	if !ok {
		return 0, dirent{}, false, errno
	}
	if d.ino != 0 && d.name == name {
		return first, d, true, OK
	}
	if !d.more {
		return 0, dirent{}, false, OK
	}
	errno = tx.scanDir(dir, first+1, first+maxOrdinal+1, func(at uint64, e *dirent) bool {
		if e.name == name {
			cookie, d, found = at, *e, true
		}
		return !found
	})
	return cookie, d, found, errno
}

func (tx *Tx) setDirent(dir Ino, cookie uint64, d dirent) {
	d.born = tx.preserveDirent(dir, cookie)
	tx.dirents[direntID{dir, cookie}] = direntChange{dirent: d}
	tx.v.notePlace(d.ino, dir, cookie)
}

func (tx *Tx) deleteDirent(dir Ino, cookie uint64) {
	tx.preserveDirent(dir, cookie)
	tx.dirents[direntID{dir, cookie}] = direntChange{gone: true}
}

// addEntry adds a name to dir. The name must not exist yet.
func (tx *Tx) addEntry(dir Ino, name string, ino Ino, typ FileType) Errno {
	first := tx.v.firstCookie(name)
	d := dirent{ino: ino, typ: typ, name: name}
	head, ok, errno := tx.dirent(dir, first)
	if errno != OK {
		return errno
	}
	if !ok {
		tx.setDirent(dir, first, d)
		return OK
	}
	if head.ino == 0 {
		d.more = head.more
		tx.setDirent(dir, first, d)
		return OK
	}
	free := first + 1
	errno = tx.scanDir(dir, free, first+maxOrdinal+1, func(at uint64, _ *dirent) bool {
		if at == free {
			free++
			return true
		}
		return false
	})
	if errno != OK {
		return errno
	}
	if free > first+maxOrdinal {
		return ErrNoSpace
	}
	head.more = true
	tx.setDirent(dir, first, head)
	tx.setDirent(dir, free, d)
	return OK
}

// removeEntry removes the entry at cookie.
func (tx *Tx) removeEntry(dir Ino, cookie uint64) Errno {
	first := cookie &^ maxOrdinal
	head, _, errno := tx.dirent(dir, first)
	if errno != OK {
		return errno
	}
	if cookie == first {
		if head.more {
			tx.setDirent(dir, first, dirent{more: true})
		} else {
			tx.deleteDirent(dir, first)
		}
		return OK
	}
	tx.deleteDirent(dir, cookie)
	others := false
	errno = tx.scanDir(dir, first+1, first+maxOrdinal+1, func(uint64, *dirent) bool {
		others = true
		return false
	})
	if others || errno != OK {
		return errno
	}
	if head.more = false; head.ino == 0 {
		tx.deleteDirent(dir, first)
	} else {
		tx.setDirent(dir, first, head)
	}
	return OK
}

// replaceEntry points an existing name at another inode. The cookie is unchanged, so readers of the
// directory see the same entry.
func (tx *Tx) replaceEntry(dir Ino, cookie uint64, old dirent, ino Ino, typ FileType) {
	old.ino, old.typ = ino, typ
	tx.setDirent(dir, cookie, old)
}

// DirEntry is one entry of a directory listing.
type DirEntry struct {
	Name   string
	Ino    Ino
	Gen    uint32 // the second argument for Tx.Inode
	Type   FileType
	Cookie uint64 // >= 512 and < 1<<63; stable while the entry exists, and the same on every replica
}

// ReadDir calls fn for each entry after cookie until fn returns false. A cookie of 0 starts at the
// beginning, and "." and ".." are omitted. eof reports whether the end was reached. The caller must
// first check read permission with Access. fn may read through the Tx but must not change anything.
func (tx *Tx) ReadDir(dir *Inode, cookie uint64, fn func(e DirEntry) bool) (eof bool, errno Errno) {
	return tx.readDir(dir, cookie, false, fn)
}

// ReadDirPlus is like ReadDir, for callers that also read the inode of each entry.
func (tx *Tx) ReadDirPlus(dir *Inode, cookie uint64, fn func(e DirEntry) bool) (eof bool, errno Errno) {
	return tx.readDir(dir, cookie, true, fn)
}

// listAhead is the number of entries that a listing processes at a time.
const listAhead = 16

func (tx *Tx) readDir(dir *Inode, cookie uint64, inodes bool, fn func(e DirEntry) bool) (eof bool, errno Errno) {
	dir, errno = tx.current(dir)
	if errno != OK {
		return false, errno
	}
	if dir.Type != TypeDir {
		return false, ErrNotDir
	}
	if cookie >= endCookie {
		return false, ErrBadCookie
	}
	if dir.view != nil {
		return tx.readView(dir, cookie, fn)
	}
	tx.recordRead(dir)
	if y := &tx.yielder; tx.store == y && !y.holding && !y.interrupted {
		return tx.listYielding(dir, cookie, inodes, fn)
	}
	eof = true
	errno = tx.scanDir(dir.Ino, cookie+1, endCookie, func(at uint64, d *dirent) bool {
		if d.ino == 0 {
			return true
		}
		eof = fn(DirEntry{Name: d.name, Ino: d.ino, Type: d.typ, Cookie: at})
		return eof
	})
	return eof && errno == OK, errno
}
