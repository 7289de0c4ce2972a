package volume

import (
	"errors"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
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

// readYielding calls fn with a read-only Tx until a call is not interrupted, and returns the
// failure of that Tx.
func (v *Volume) readYielding(now int64, fn func(tx *Tx)) (err error) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	attempt := func(warm int) (accesses int, done bool) {
		tx := v.readTx(now)
		defer v.endRead(tx)
		y := &tx.yielder
		*y = yielder{Store: tx.store, tx: tx, warm: warm}
		if v.valid {
			tx.readFrom(y)
		}
		fn(tx)
		err = tx.failure()
		return y.accesses, !y.interrupted
	}
	// The margin keeps the total work of a read with many accesses linear.
	for accesses, done := attempt(0); !done; {
		accesses, done = attempt(accesses + accesses/4)
	}
	return err
}

// yields counts an access, and reports whether to release the lock for it.
func (y *yielder) yields() bool {
	y.accesses++
	return y.accesses > y.warm && !y.holding
}

// changedDuring calls wait without the lock, and reports whether the state may have changed.
func (tx *Tx) changedDuring(wait func()) bool {
	before := tx.v.mu.writers
	tx.unlocked(wait)
	return tx.v.mu.writers != before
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
	mu := &y.tx.v.mu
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
			released, y.interrupted = false, mu.writers != before
		}
	}
	defer resume() // after a panic
	release()
	err := y.Store.Scan(lo, hi, func(key, value []byte) bool {
		if resume(); y.interrupted || !fn(key, value) || y.interrupted {
			return false
		}
		release()
		return true
	})
	if resume(); y.interrupted {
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
func (tx *Tx) listYielding(dir *Inode, cookie uint64, inodes bool, fn func(e DirEntry) bool) (eof bool, errno Errno) {
	v, y := tx.v, &tx.yielder
	began, loads := v.mu.writers, v.cache.view
	entries := make([]DirEntry, 0, listAhead)
	deliver := func() bool {
		v.mu.RLock()
		defer v.mu.RUnlock()
		batch := entries
		entries = entries[:0]
		if inodes && v.cache.view == loads {
			tx.warmInodes(batch)
		}
		changed := v.mu.writers != began
		if ds := tx.dataset(dir.dataset); changed && (v.cache.view != loads || !v.valid || ds != nil && ds.Transfer != nil) {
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
	tx.unlocked(func() {
		err = y.Store.Scan(direntKey(dir.Ino, cookie+1), direntKey(dir.Ino, endCookie), func(key, value []byte) bool {
			var d dirent
			if d, bad = decodeDirent(value); bad == nil && d.ino != 0 {
				entries = append(entries, DirEntry{Name: d.name, Ino: d.ino, Type: d.typ, Cookie: cookieOfKey(key)})
			}
			eof = bad == nil && (len(entries) < listAhead || deliver())
			return eof
		})
		eof = eof && err == nil && deliver()
	})
	if err = errors.Join(err, bad); y.interrupted {
		err = errStateChanged
	}
	if err != nil {
		return false, tx.fail("read directory", err)
	}
	return eof, OK
}

// refresh updates an entry of dir whose inode has been freed since the entry was read. It returns
// false if the name is gone too.
func (tx *Tx) refresh(dir Ino, e *DirEntry) bool {
	if _, errno := tx.Inode(e.Ino, e.Gen); errno != ErrStale {
		return true
	}
	d, found, _ := tx.dirent(dir, e.Cookie) // disk errors are in tx.err
	e.Ino, e.Type = d.ino, d.typ
	return found && d.name == e.Name
}

// warmInodes brings the inodes of entries into memory, without the lock if they are not cached.
// Errors are left for the caller's own read to find.
func (tx *Tx) warmInodes(entries []DirEntry) {
	cache := &tx.v.cache
	cache.prefetch(entries)
	var cold []Ino
	for _, e := range entries {
		if cache.get(e.Ino) == nil {
			cold = append(cold, e.Ino)
		}
	}
	if cold == nil {
		return
	}
	var loaded []*Inode
	changed := tx.changedDuring(func() {
		for _, ino := range cold {
			if n, err := loadInode(tx.v.store, ino); err == nil && n != nil {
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

// PreviewWrite reads the records that a write of count bytes at off will need.
func (tx *Tx) PreviewWrite(n *Inode, off uint64, count int) {
	if tx.onWrite != nil {
		tx.onWrite(n, off, off+uint64(count))
	}
	if n.Type != TypeFile || n.Inline || off >= n.Size {
		return // an append changes records that were written last
	}
	var few [1]readPart
	parts, _ := tx.planRead(few[:0], n, off/blockBytes, content.BlocksTo(min(n.Size, off+uint64(count))))
	for _, p := range parts {
		p.plan.Release()
	}
}
