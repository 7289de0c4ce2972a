package txn

import (
	"errors"
	"sort"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Dirents is the part of a Tx that reads and changes directory entries.
type Dirents struct {
	tx      *Tx
	changed map[schema.DirentID]direntChange
	// cache holds records read from the store, since a name is looked up before it changes.
	cache map[schema.DirentID]direntChange
}

func (dirs *Dirents) get(dir schema.Ino, cookie uint64) (d schema.Dirent, found bool, errno nfsstatus.Status) {
	id := schema.DirentID{Dir: dir, Cookie: cookie}
	if dirs.tx.Writable {
		c, ok := dirs.changed[id]
		if !ok {
			c, ok = dirs.cache[id]
		}
		if ok {
			return c.Dirent, !c.gone, nfsstatus.OK
		}
	}
	b, err := dirs.tx.Store.Get(schema.DirentKey(dir, cookie))
	if found = !errors.Is(err, store.ErrNotFound); !found {
		err = nil
	} else if err == nil {
		d, err = schema.DecodeDirent(b)
	}
	if err != nil {
		return schema.Dirent{}, false, dirs.tx.Fail("read directory entry", err)
	}
	if dirs.tx.Writable {
		dirs.cache[id] = direntChange{Dirent: d, gone: !found}
	}
	return d, found, nfsstatus.OK
}

// Scan calls fn for the records of dir with cookies in [lo, hi), tombstones included.
func (dirs *Dirents) Scan(dir schema.Ino, lo, hi uint64, fn func(cookie uint64, d *schema.Dirent) bool) nfsstatus.Status {
	changes := dirs.changes(dir, lo, hi)
	stopped := false
	emit := func(cookie uint64, d *schema.Dirent) bool {
		if !fn(cookie, d) {
			stopped = true
		}
		return !stopped
	}
	var bad error
	var stored schema.Dirent // reused, since fn does not retain it
	err := dirs.tx.Store.Scan(schema.DirentKey(dir, lo), schema.DirentKey(dir, hi), func(key, value []byte) bool {
		cookie := schema.CookieOfKey(key)
		for len(changes) > 0 && changes[0] <= cookie {
			at := changes[0]
			changes = changes[1:]
			if c := dirs.changed[schema.DirentID{Dir: dir, Cookie: at}]; !c.gone && !emit(at, &c.Dirent) {
				return false
			}
			if at == cookie {
				return true
			}
		}
		stored, bad = schema.DecodeDirent(value)
		return bad == nil && emit(cookie, &stored)
	})
	if err == nil {
		err = bad
	}
	if err != nil {
		return dirs.tx.Fail("read directory", err)
	}
	for _, at := range changes {
		if stopped {
			break
		}
		if c := dirs.changed[schema.DirentID{Dir: dir, Cookie: at}]; !c.gone {
			emit(at, &c.Dirent)
		}
	}
	return nfsstatus.OK
}

// changes returns the sorted cookies of dir's records in [lo, hi) that the current log entry
// has changed.
func (dirs *Dirents) changes(dir schema.Ino, lo, hi uint64) []uint64 {
	if len(dirs.changed) == 0 {
		return nil
	}
	var cookies []uint64
	for id := range dirs.changed {
		if id.Dir == dir && id.Cookie >= lo && id.Cookie < hi {
			cookies = append(cookies, id.Cookie)
		}
	}
	sort.Slice(cookies, func(i, j int) bool { return cookies[i] < cookies[j] })
	return cookies
}

// Find looks up a name.
func (dirs *Dirents) Find(dir schema.Ino, name string) (cookie uint64, d schema.Dirent, found bool, errno nfsstatus.Status) {
	first := dirs.tx.Base.FirstCookie(name)
	d, ok, errno := dirs.get(dir, first)
	if !ok {
		return 0, schema.Dirent{}, false, errno
	}
	if d.Ino != 0 && d.Name == name {
		return first, d, true, nfsstatus.OK
	}
	if !d.More {
		return 0, schema.Dirent{}, false, nfsstatus.OK
	}
	errno = dirs.Scan(dir, first+1, first+schema.MaxOrdinal+1, func(at uint64, e *schema.Dirent) bool {
		if e.Name == name {
			cookie, d, found = at, *e, true
		}
		return !found
	})
	return cookie, d, found, errno
}

func (dirs *Dirents) set(dir schema.Ino, cookie uint64, d schema.Dirent) {
	d.Born = dirs.tx.preserveDirent(dir, cookie)
	dirs.changed[schema.DirentID{Dir: dir, Cookie: cookie}] = direntChange{Dirent: d}
	dirs.tx.Base.NotePlace(d.Ino, dir, cookie)
}

func (dirs *Dirents) delete(dir schema.Ino, cookie uint64) {
	dirs.tx.preserveDirent(dir, cookie)
	dirs.changed[schema.DirentID{Dir: dir, Cookie: cookie}] = direntChange{gone: true}
}

// Add adds a name to dir. The name must not exist yet.
func (dirs *Dirents) Add(dir schema.Ino, name string, ino schema.Ino, typ schema.FileType) nfsstatus.Status {
	first := dirs.tx.Base.FirstCookie(name)
	d := schema.Dirent{Ino: ino, Typ: typ, Name: name}
	head, ok, errno := dirs.get(dir, first)
	if errno != nfsstatus.OK {
		return errno
	}
	if !ok {
		dirs.set(dir, first, d)
		return nfsstatus.OK
	}
	if head.Ino == 0 {
		d.More = head.More
		dirs.set(dir, first, d)
		return nfsstatus.OK
	}
	free := first + 1
	errno = dirs.Scan(dir, free, first+schema.MaxOrdinal+1, func(at uint64, _ *schema.Dirent) bool {
		if at == free {
			free++
			return true
		}
		return false
	})
	if errno != nfsstatus.OK {
		return errno
	}
	if free > first+schema.MaxOrdinal {
		return nfsstatus.ErrNoSpace
	}
	head.More = true
	dirs.set(dir, first, head)
	dirs.set(dir, free, d)
	return nfsstatus.OK
}

// Remove removes the entry at cookie.
func (dirs *Dirents) Remove(dir schema.Ino, cookie uint64) nfsstatus.Status {
	first := cookie &^ schema.MaxOrdinal
	head, _, errno := dirs.get(dir, first)
	if errno != nfsstatus.OK {
		return errno
	}
	if cookie == first {
		if head.More {
			dirs.set(dir, first, schema.Dirent{More: true})
		} else {
			dirs.delete(dir, first)
		}
		return nfsstatus.OK
	}
	dirs.delete(dir, cookie)
	others := false
	errno = dirs.Scan(dir, first+1, first+schema.MaxOrdinal+1, func(uint64, *schema.Dirent) bool {
		others = true
		return false
	})
	if others || errno != nfsstatus.OK {
		return errno
	}
	head.More = false
	if head.Ino == 0 {
		dirs.delete(dir, first)
	} else {
		dirs.set(dir, first, head)
	}
	return nfsstatus.OK
}

// Replace points an existing name at another inode. The cookie is unchanged, so readers of the
// directory see the same entry.
func (dirs *Dirents) Replace(dir schema.Ino, cookie uint64, old schema.Dirent, ino schema.Ino, typ schema.FileType) {
	old.Ino = ino
	old.Typ = typ
	dirs.set(dir, cookie, old)
}

// ListAhead is the number of entries that a listing processes at a time.
const ListAhead = 16

// List calls fn for the current entries of dir after cookie, until it returns false. inodes says
// that fn reads their inodes.
func (dirs *Dirents) List(dir *schema.Inode, cookie uint64, inodes bool, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	if y := &dirs.tx.yielder; dirs.tx.Store == y && !y.holding && !y.interrupted {
		return dirs.tx.listYielding(dir, cookie, inodes, fn)
	}
	eof = true
	errno = dirs.Scan(dir.Ino, cookie+1, schema.EndCookie, func(at uint64, d *schema.Dirent) bool {
		if d.Ino == 0 {
			return true
		}
		eof = fn(schema.DirEntry{Name: d.Name, Ino: d.Ino, Type: d.Typ, Cookie: at})
		return eof
	})
	return eof && errno == nfsstatus.OK, errno
}

type direntChange struct {
	schema.Dirent
	gone bool
}
