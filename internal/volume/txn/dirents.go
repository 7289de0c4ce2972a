package txn

import (
	"errors"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Dirents is the part of a Tx that reads and changes directory entries.
//
// An entry's cookie consists of the hash of its name and an ordinal, which tells apart the names
// with the same hash. The record at ordinal 0, the head, says whether there are others, so most
// lookups read only that one.
type Dirents struct {
	tx      *Tx
	changed map[schema.DirentID]direntChange
	// cache holds records read from the store, since a name is looked up before it changes.
	cache map[schema.DirentID]direntChange
}

// get returns the record of dir at a cookie. It may be a tombstone, whose Ino is 0.
func (dirs *Dirents) get(dir schema.Ino, cookie uint64) (dirent schema.Dirent, found bool, status nfsstatus.Status) {
	id := schema.DirentID{Dir: dir, Cookie: cookie}
	if dirs.tx.Writable {
		change, ok := dirs.changed[id]
		if !ok {
			change, ok = dirs.cache[id]
		}
		if ok {
			return change.Dirent, !change.gone, nfsstatus.OK
		}
	}

	value, err := dirs.tx.Store.Get(dirs.tx.Arena.Copy(schema.DirentKey(dir, cookie)))
	found = !errors.Is(err, store.ErrNotFound)
	if found {
		if err != nil {
			return schema.Dirent{}, false, dirs.tx.Fail("read directory entry", err)
		}
		dirent, err = schema.DecodeDirent(value)
		if err != nil {
			return schema.Dirent{}, false, dirs.tx.Fail("read directory entry", err)
		}
	}

	if dirs.tx.Writable {
		// An entry looks a name up before it changes it, so it is likely to ask again.
		dirs.cache[id] = direntChange{Dirent: dirent, gone: !found}
	}
	return dirent, found, nfsstatus.OK
}

// Scan calls fn for the records of dir with cookies in [lo, hi), tombstones included.
func (dirs *Dirents) Scan(
	dir schema.Ino, lo, hi uint64, fn func(cookie uint64, dirent *schema.Dirent) bool,
) nfsstatus.Status {
	stopped := false
	emitChanged := func(cookie uint64) {
		if change := dirs.changed[schema.DirentID{Dir: dir, Cookie: cookie}]; !change.gone {
			stopped = !fn(cookie, &change.Dirent)
		}
	}

	// The stored records and the transaction's changes are merged in order of their cookies.
	changes := dirs.changedCookies(dir, lo, hi)
	var decodeErr error
	var stored schema.Dirent // reused, since fn does not retain it
	err := dirs.tx.Store.Scan(schema.DirentKey(dir, lo), schema.DirentKey(dir, hi), func(key, value []byte) bool {
		cookie := schema.CookieOfKey(key)
		for len(changes) > 0 && changes[0] <= cookie {
			changedCookie := changes[0]
			changes = changes[1:]
			emitChanged(changedCookie)
			if stopped {
				return false
			}
			if changedCookie == cookie {
				// The change hides the stored record.
				return true
			}
		}

		stored, decodeErr = schema.DecodeDirent(value)
		if decodeErr != nil {
			return false
		}
		stopped = !fn(cookie, &stored)
		return !stopped
	})
	if err != nil {
		return dirs.tx.Fail("read directory", err)
	}
	if decodeErr != nil {
		return dirs.tx.Fail("read directory", decodeErr)
	}

	// These changes lie beyond the last stored record.
	for _, cookie := range changes {
		if stopped {
			break
		}
		emitChanged(cookie)
	}
	return nfsstatus.OK
}

// changedCookies returns the sorted cookies of dir's records in [lo, hi) that the current log entry
// has changed.
func (dirs *Dirents) changedCookies(dir schema.Ino, lo, hi uint64) []uint64 {
	if len(dirs.changed) == 0 {
		return nil
	}

	var cookies []uint64
	for id := range dirs.changed {
		if id.Dir == dir && id.Cookie >= lo && id.Cookie < hi {
			cookies = append(cookies, id.Cookie)
		}
	}
	slices.Sort(cookies)
	return cookies
}

// Find looks up a name.
func (dirs *Dirents) Find(
	dir schema.Ino, name string,
) (cookie uint64, dirent schema.Dirent, found bool, status nfsstatus.Status) {
	first := dirs.tx.Base.FirstCookie(name)
	dirent, hasHead, status := dirs.get(dir, first)
	if !hasHead {
		return 0, schema.Dirent{}, false, status
	}
	if !dirent.IsTombstone() && dirent.Name == name {
		return first, dirent, true, nfsstatus.OK
	}
	if !dirent.More {
		return 0, schema.Dirent{}, false, nfsstatus.OK
	}

	// Other names have the same hash, and lie at the ordinals after the head.
	status = dirs.Scan(dir, first+1, first+schema.MaxOrdinal+1, func(at uint64, other *schema.Dirent) bool {
		if other.Name == name {
			cookie = at
			dirent = *other
			found = true
		}
		return !found
	})
	return cookie, dirent, found, status
}

// set stores a record, and keeps the one that it replaces if a snapshot sees it.
func (dirs *Dirents) set(dir schema.Ino, cookie uint64, dirent schema.Dirent) {
	dirent.Born = dirs.tx.preserveDirent(dir, cookie)
	dirs.changed[schema.DirentID{Dir: dir, Cookie: cookie}] = direntChange{Dirent: dirent}
	dirs.tx.Base.NotePlace(dirent.Ino, dir, cookie)
}

// delete deletes a record, and keeps it as a version if a snapshot sees it.
func (dirs *Dirents) delete(dir schema.Ino, cookie uint64) {
	dirs.tx.preserveDirent(dir, cookie)
	dirs.changed[schema.DirentID{Dir: dir, Cookie: cookie}] = direntChange{gone: true}
}

// Add adds a name to dir. The name must not exist yet.
func (dirs *Dirents) Add(dir schema.Ino, name string, ino schema.Ino, typ schema.FileType) nfsstatus.Status {
	first := dirs.tx.Base.FirstCookie(name)
	dirent := schema.Dirent{Ino: ino, Typ: typ, Name: name}
	head, hasHead, status := dirs.get(dir, first)
	if status != nfsstatus.OK {
		return status
	}

	if !hasHead {
		dirs.set(dir, first, dirent)
		return nfsstatus.OK
	}
	if head.IsTombstone() {
		dirent.More = head.More
		dirs.set(dir, first, dirent)
		return nfsstatus.OK
	}

	// Another name has the same hash, so this one gets the lowest free ordinal.
	free := first + 1
	status = dirs.Scan(dir, free, first+schema.MaxOrdinal+1, func(at uint64, _ *schema.Dirent) bool {
		if at == free {
			free++
			return true
		}
		return false
	})
	if status != nfsstatus.OK {
		return status
	}
	if free > first+schema.MaxOrdinal {
		return nfsstatus.ErrNoSpace
	}

	head.More = true
	dirs.set(dir, first, head)
	dirs.set(dir, free, dirent)
	return nfsstatus.OK
}

// Remove removes the entry at cookie.
func (dirs *Dirents) Remove(dir schema.Ino, cookie uint64) nfsstatus.Status {
	// The head is the record at ordinal 0, which says whether other names have the same hash.
	first := cookie &^ schema.MaxOrdinal
	head, _, status := dirs.get(dir, first)
	if status != nfsstatus.OK {
		return status
	}

	if cookie == first {
		if head.More {
			// A tombstone leads lookups on to the other names with this hash.
			dirs.set(dir, first, schema.Dirent{More: true})
		} else {
			dirs.delete(dir, first)
		}
		return nfsstatus.OK
	}

	dirs.delete(dir, cookie)
	othersRemain := false
	status = dirs.Scan(dir, first+1, first+schema.MaxOrdinal+1, func(uint64, *schema.Dirent) bool {
		othersRemain = true
		return false
	})
	if othersRemain || status != nfsstatus.OK {
		return status
	}

	// Only the head is left, and if it is a tombstone, it has no purpose any more.
	head.More = false
	if head.IsTombstone() {
		dirs.delete(dir, first)
	} else {
		dirs.set(dir, first, head)
	}
	return nfsstatus.OK
}

// Replace points an existing name at another inode. The cookie is unchanged, so readers of the
// directory see the same entry. old is the record that is at cookie now.
func (dirs *Dirents) Replace(dir schema.Ino, cookie uint64, old schema.Dirent, ino schema.Ino, typ schema.FileType) {
	old.Ino = ino
	old.Typ = typ
	dirs.set(dir, cookie, old)
}

// ListAhead is the number of entries that a listing processes at a time.
const ListAhead = 16

// List calls fn for the current entries of dir after cookie, until it returns false. readsInodes
// says that fn reads their inodes. eof reports that fn has accepted the last entry.
func (dirs *Dirents) List(
	dir *schema.Inode, cookie uint64, readsInodes bool, fn func(entry schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	// A client's read lets entries be applied during the listing, unless it has called Hold.
	yielder := &dirs.tx.yielder
	mayYield := dirs.tx.Store == yielder && !yielder.keepsLock && !yielder.interrupted
	if mayYield {
		return dirs.tx.listYielding(dir, cookie, readsInodes, fn)
	}

	wantsMore := true
	status = dirs.Scan(dir.Ino, cookie+1, schema.EndCookie, func(at uint64, dirent *schema.Dirent) bool {
		if dirent.IsTombstone() {
			return true
		}
		wantsMore = fn(schema.DirEntry{Name: dirent.Name, Ino: dirent.Ino, Type: dirent.Typ, Cookie: at})
		return wantsMore
	})

	eof = wantsMore && status == nfsstatus.OK
	return eof, status
}

// direntChange is a directory entry as a Tx knows it, or its absence.
type direntChange struct {
	schema.Dirent
	gone bool
}
