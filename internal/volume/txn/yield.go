package txn

import (
	"errors"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// stateLock is a reader/writer lock that lets a reader tell whether a writer has held it.
type stateLock struct {
	wait.RWMutex
	writers uint64 // calls of Lock so far
}

// Lock acquires the lock exclusively.
func (l *stateLock) Lock() {
	l.RWMutex.Lock()
	l.writers++
}

// errStateChanged ends an attempt at a read during which the state has changed.
var errStateChanged = errors.New("volume: the state changed during a read")

// yielder is the store as a client's read sees it. The store cannot tell whether a record is in
// memory, and a reader that waited for the disk under the volume's lock would stop Apply, and with
// it all other readers. A yielder therefore releases the lock for each access. If the state changes
// meanwhile, the access and all later ones fail, so the reader never sees a mixture of two states.
// The read is then repeated, and keeps the lock for the accesses that it has already made, since
// their records are in memory now. Each attempt thus gets further than the last.
type yielder struct {
	store.Store
	tx          *Tx
	accesses    int  // so far in this attempt
	warm        int  // the number of initial accesses that keep the lock
	holding     bool // see Tx.Hold
	interrupted bool
}

// Yield makes a read-only Tx release the lock for each access to the store after the first warm.
func (tx *Tx) Yield(warm int) {
	tx.yielder = (yielder{Store: tx.Store, tx: tx, warm: warm})
	if tx.Base.Valid {
		tx.readFrom(&tx.yielder)
	}
}

// Yielded returns the number of accesses since Yield, and whether they all saw the same state.
func (tx *Tx) Yielded() (accesses int, consistent bool) {
	return tx.yielder.accesses, !tx.yielder.interrupted
}

// yields counts an access, and reports whether to release the lock for it.
func (y *yielder) yields() bool {
	y.accesses++
	return y.accesses > y.warm && !y.holding
}

// changedDuring calls wait without the lock, and reports whether the state may have changed.
func (tx *Tx) changedDuring(wait func()) bool {
	before := tx.Base.Mu.writers
	tx.Unlocked(wait)
	return tx.Base.Mu.writers != before
}

// Get implements store.Store.
func (y *yielder) Get(key []byte) (value []byte, err error) {
	switch {
	case y.interrupted:
	case !y.yields():
		return y.Store.Get(key)
	default:
		y.interrupted = y.tx.changedDuring(func() { value, err = y.Store.Get(key) })
	}
	if y.interrupted {
		return nil, errStateChanged
	}
	return value, err
}

// Scan implements store.Store. Each record is one access. fn runs with the lock held.
func (y *yielder) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if y.interrupted {
		return errStateChanged
	}
	mu := &y.tx.Base.Mu
	released, before := false, uint64(0)
	release := func() {
		if released = y.yields(); released {
			before = mu.writers
			mu.RUnlock()
		}
	}
	resume := func() {
		if released {
			mu.RLock()
			released = false
			y.interrupted = mu.writers != before
		}
	}
	defer resume() // after a panic
	release()
	err := y.Store.Scan(lo, hi, func(key, value []byte) bool {
		resume()
		if y.interrupted || !fn(key, value) || y.interrupted {
			return false
		}
		release()
		return true
	})
	resume()
	if y.interrupted {
		return errStateChanged
	}
	return err
}

// Hold must precede any effect of a read-only request other than its reply. If it returns false,
// the request has been interrupted and will be executed again. Otherwise it will not, and no entry
// is applied until it ends or reads file data.
func (tx *Tx) Hold() bool {
	tx.yielder.holding = true
	return !tx.yielder.interrupted
}

// listYielding implements ReadDir and ReadDirPlus for a client's read. A listing can take long even
// if it is in memory, so it takes the lock only for a few entries at a time, and goes on although
// the state changes. As with a listing in several requests, an entry that is added or removed
// meanwhile may or may not appear, and all others do.
func (tx *Tx) listYielding(dir *schema.Inode, cookie uint64, inodes bool, fn func(e schema.DirEntry) bool) (eof bool, errno nfsstatus.Status) {
	base, y := tx.Base, &tx.yielder
	began := base.Mu.writers
	loads := base.Cache.view
	entries := make([]schema.DirEntry, 0, ListAhead)
	deliver := func() bool {
		base.Mu.RLock()
		defer base.Mu.RUnlock()
		batch := entries
		entries = entries[:0]
		if inodes && base.Cache.view == loads {
			tx.warmInodes(batch)
		}
		changed := base.Mu.writers != began
		if ds := tx.Datasets.Get(dir.Dataset); changed && (base.Cache.view != loads || !base.Valid || (ds != nil && ds.Transfer != nil)) {
			y.interrupted = true // the records may belong to a half-finished Install or transfer
			return false
		}
		y.holding = true
		defer func() { y.holding = false }()
		for _, e := range batch {
			if inodes && changed && !tx.refresh(dir.Ino, &e) {
				continue
			}
			if !fn(e) {
				return false
			}
		}
		return true
	}
	var err, bad error
	eof = true
	tx.Unlocked(func() {
		err = y.Store.Scan(schema.DirentKey(dir.Ino, cookie+1), schema.DirentKey(dir.Ino, schema.EndCookie), func(key, value []byte) bool {
			var d schema.Dirent
			if d, bad = schema.DecodeDirent(value); bad == nil && d.Ino != 0 {
				entries = append(entries, schema.DirEntry{Name: d.Name, Ino: d.Ino, Type: d.Typ, Cookie: schema.CookieOfKey(key)})
			}
			eof = bad == nil && (len(entries) < ListAhead || deliver())
			return eof
		})
		eof = eof && err == nil && deliver()
	})
	err = errors.Join(err, bad)
	if y.interrupted {
		err = errStateChanged
	}
	if err != nil {
		return false, tx.Fail("read directory", err)
	}
	return eof, nfsstatus.OK
}

// refresh updates an entry of dir whose inode has been freed since the entry was read. It returns
// false if the name is gone too.
func (tx *Tx) refresh(dir schema.Ino, e *schema.DirEntry) bool {
	if _, errno := tx.Inode(e.Ino, e.Gen); errno != nfsstatus.ErrStale {
		return true
	}
	d, found, _ := tx.Dirents.get(dir, e.Cookie) // disk errors are in tx.Err
	e.Ino = d.Ino
	e.Type = d.Typ
	return found && d.Name == e.Name
}

// warmInodes brings the inodes of entries into memory, without the lock if they are not cached.
// Errors are left for the caller's own read to find.
func (tx *Tx) warmInodes(entries []schema.DirEntry) {
	cache := &tx.Base.Cache
	cache.prefetch(entries)
	var cold []schema.Ino
	for _, e := range entries {
		if cache.get(e.Ino) == nil {
			cold = append(cold, e.Ino)
		}
	}
	if cold == nil {
		return
	}
	var loaded []*schema.Inode
	changed := tx.changedDuring(func() {
		for _, ino := range cold {
			if n, err := schema.LoadInode(tx.Base.Store, ino); err == nil && n != nil {
				loaded = append(loaded, n)
			}
		}
	})
	if !changed {
		for _, n := range loaded {
			cache.put(n)
		}
	}
}
