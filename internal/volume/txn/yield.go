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
	writeLocks uint64 // calls of Lock so far
	stamps     stamps // of the records of files; writeLocks is their counter
}

// Lock acquires the lock exclusively.
func (l *stateLock) Lock() {
	l.RWMutex.Lock()
	l.writeLocks++
}

// stampAll records that the holder of the exclusive lock may change any record.
func (l *stateLock) stampAll() { l.stamps.all = l.writeLocks }

// Dependence says which changes interrupt a read.
type Dependence uint8

const (
	// WholeState lets every entry interrupt the read.
	WholeState Dependence = iota
	// OwnFiles lets the read go on if clients have changed none of the inodes that it has looked
	// at. It then continues in the newer state, as it does after it has read file data.
	OwnFiles
)

// errStateChanged ends an attempt at a read during which the state has changed.
var errStateChanged = errors.New("volume: the state changed during a read")

// yielder is the store as a client's read sees it. A reader that waited for the disk under the
// volume's lock would stop Apply, and with it all other readers. A yielder therefore releases the
// lock for each access that the store's cache cannot answer. If something that the read depends on
// changes meanwhile, the access and all later ones fail, so the reader never sees a mixture of two
// states. The read is then repeated, and keeps the lock for the accesses that it has already made,
// since their records are in memory now. Each attempt thus gets further than the last.
type yielder struct {
	store.Store
	tx           *Tx
	accesses     int  // so far in this attempt
	warmAccesses int  // the number of initial accesses that keep the lock
	keepsLock    bool // see Tx.Hold
	interrupted  bool
	dependence   Dependence
	files        fileSet // the inodes that the read has asked for

	// visit is visitCached, which is bound only once, and visitor is the callback that it serves.
	visit, visitor func(key, value []byte) bool
}

// Yield makes a read-only Tx release the lock while it accesses the store. warm is the number of
// initial accesses that keep the lock.
func (tx *Tx) Yield(warm int, dependence Dependence) {
	visit := tx.yielder.visit
	if visit == nil {
		visit = tx.yielder.visitCached
	}

	tx.yielder = yielder{Store: tx.Store, tx: tx, warmAccesses: warm, dependence: dependence, visit: visit}
	if tx.Base.Valid {
		tx.readFrom(&tx.yielder)
	}
}

// Yielded returns the number of accesses since Yield, and whether they all saw the same state.
func (tx *Tx) Yielded() (accesses int, consistent bool) {
	return tx.yielder.accesses, !tx.yielder.interrupted
}

// beginAccess counts an access, and reports whether to release the lock for it.
func (y *yielder) beginAccess() (release bool) {
	y.accesses++
	return y.accesses > y.warmAccesses && !y.keepsLock
}

// disturbed reports whether something that the read depends on may have changed since
// stateLock.writeLocks had the given value.
func (y *yielder) disturbed(since uint64) bool {
	mu := &y.tx.Base.mu
	if mu.writeLocks == since {
		return false
	}
	return y.dependence == WholeState || mu.stamps.anyChanged(&y.files, since)
}

// Get implements store.Store.
func (y *yielder) Get(key []byte) (value []byte, err error) {
	if y.interrupted {
		return nil, errStateChanged
	}
	if release := y.beginAccess(); !release {
		return y.Store.Get(key)
	}

	value, err = y.Store.GetCached(key)
	if !errors.Is(err, store.ErrNotCached) {
		return value, err
	}

	writersBefore := y.tx.Base.mu.writeLocks
	y.tx.Unlocked(func() { value, err = y.Store.Get(key) })
	y.interrupted = y.disturbed(writersBefore)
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

	outer := y.visitor // fn may scan too
	y.visitor = fn
	rest := y.Store.ScanCached(lo, hi, y.visit)
	y.visitor = outer

	if y.interrupted {
		return errStateChanged
	}
	if rest == nil {
		return nil
	}
	return y.scanUncached(rest, hi, fn)
}

func (y *yielder) visitCached(key, value []byte) bool {
	y.accesses++
	more := y.visitor(key, value)
	return more && !y.interrupted
}

// scanUncached is the part of Scan that may wait for the disk.
func (y *yielder) scanUncached(lo, hi []byte, fn func(key, value []byte) bool) error {
	mu := &y.tx.Base.mu
	released := false
	var writersBefore uint64
	release := func() {
		released = y.beginAccess()
		if released {
			writersBefore = mu.writeLocks
			mu.RUnlock()
		}
	}
	resume := func() {
		if released {
			mu.RLock()
			released = false
			y.interrupted = y.disturbed(writersBefore)
		}
	}

	// The caller expects to hold the lock even after a panic.
	defer resume()

	release()
	err := y.Store.Scan(lo, hi, func(key, value []byte) bool {
		resume()
		if y.interrupted {
			return false
		}

		// fn may access the store too, and be interrupted there.
		more := fn(key, value)
		if !more || y.interrupted {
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

// Hold stops a read-only Tx from releasing the lock for its reads of metadata. It must precede any
// effect of the request other than its reply. If it returns false, the request has been interrupted
// already and will be executed again. Otherwise the request will not be repeated, and no entry is
// applied until it ends or reads file data.
func (tx *Tx) Hold() bool {
	tx.yielder.keepsLock = true
	return !tx.yielder.interrupted
}

// listYielding implements Dirents.List for a client's read. A listing can take long even
// if it is in memory, so it takes the lock only for a few entries at a time, and goes on although
// the state changes. As with a listing in several requests, an entry that is added or removed
// meanwhile may or may not appear, and all others do.
func (tx *Tx) listYielding(
	dir *schema.Inode, cookie uint64, readsInodes bool, fn func(entry schema.DirEntry) bool,
) (eof bool, status nfsstatus.Status) {
	list := yieldingList{
		tx:             tx,
		dir:            dir,
		readsInodes:    readsInodes,
		writersAtStart: tx.Base.mu.writeLocks,
		viewAtStart:    tx.Base.Cache.view,
	}
	lo := schema.DirentKey(dir.Ino, cookie+1)
	hi := schema.DirentKey(dir.Ino, schema.EndCookie)

	batch := make([]schema.DirEntry, 0, ListAhead)
	more := true
	var scanErr, decodeErr error
	tx.Unlocked(func() {
		scanErr = tx.yielder.Store.Scan(lo, hi, func(key, value []byte) bool {
			dirent, err := schema.DecodeDirent(value)
			if err != nil {
				decodeErr = err
				return false
			}

			if !dirent.IsTombstone() {
				batch = append(batch, schema.DirEntry{
					Name:   dirent.Name,
					Ino:    dirent.Ino,
					Type:   dirent.Typ,
					Cookie: schema.CookieOfKey(key),
				})
			}
			if len(batch) == ListAhead {
				more = list.deliver(batch, fn)
				batch = batch[:0]
			}
			return more
		})
		if more && scanErr == nil && decodeErr == nil {
			eof = list.deliver(batch, fn)
		}
	})

	err := errors.Join(scanErr, decodeErr)
	if tx.yielder.interrupted {
		err = errStateChanged
	}
	if err != nil {
		return false, tx.Fail("read directory", err)
	}
	return eof, nfsstatus.OK
}

// yieldingList describes a call of listYielding.
type yieldingList struct {
	tx          *Tx
	dir         *schema.Inode
	readsInodes bool
	// writersAtStart and viewAtStart are stateLock.writeLocks and inodeCache.view when the listing
	// began. The view changes whenever the Base is reset.
	writersAtStart uint64
	viewAtStart    uint32
}

// deliver takes the lock, and calls fn for entries that were read without it. It reports whether
// the listing should go on.
func (l yieldingList) deliver(batch []schema.DirEntry, fn func(entry schema.DirEntry) bool) (more bool) {
	tx := l.tx
	base := tx.Base
	base.mu.RLock()
	defer base.mu.RUnlock()

	// This may release the lock, so it comes before the look at what has changed.
	if l.readsInodes && base.Cache.view == l.viewAtStart {
		tx.warmInodes(batch)
	}

	changed := base.mu.writeLocks != l.writersAtStart
	if changed {
		wasReset := base.Cache.view != l.viewAtStart || !base.Valid
		dataset := tx.Datasets.Get(l.dir.Dataset)
		inTransfer := dataset != nil && dataset.Transfer != nil
		if wasReset || inTransfer {
			// The records may belong to a half-finished Install or transfer.
			tx.yielder.interrupted = true
			return false
		}
	}

	// The reads of fn keep the lock, so that they cannot be interrupted and restart the listing.
	tx.yielder.keepsLock = true
	defer func() { tx.yielder.keepsLock = false }()
	for _, entry := range batch {
		if l.readsInodes && changed {
			if exists := tx.refresh(l.dir.Ino, &entry); !exists {
				continue
			}
		}
		if !fn(entry) {
			return false
		}
	}
	return true
}

// refresh updates an entry of dir whose inode has been freed since the entry was read. It returns
// false if the name is gone too.
func (tx *Tx) refresh(dir schema.Ino, entry *schema.DirEntry) bool {
	if _, status := tx.Inode(entry.Ino, entry.Gen); status != nfsstatus.ErrStale {
		return true
	}

	// A rename may have given the name to another inode, under the same cookie.
	dirent, found, _ := tx.Dirents.get(dir, entry.Cookie) // disk errors are in tx.Err
	entry.Ino = dirent.Ino
	entry.Type = dirent.Typ
	return found && dirent.Name == entry.Name
}

// warmInodes brings the inodes of entries into memory, without the lock if they are not cached.
// Errors are left for the caller's own read to find.
func (tx *Tx) warmInodes(entries []schema.DirEntry) {
	cache := &tx.Base.Cache
	cache.prefetch(entries)

	var cold []schema.Ino
	for _, entry := range entries {
		if cache.get(entry.Ino) == nil {
			cold = append(cold, entry.Ino)
		}
	}
	if cold == nil {
		return
	}

	var loaded []*schema.Inode
	writersBefore := tx.Base.mu.writeLocks
	tx.Unlocked(func() {
		for _, ino := range cold {
			if inode, err := schema.LoadInode(tx.Base.Store, ino); err == nil && inode != nil {
				loaded = append(loaded, inode)
			}
		}
	})

	// The cache must hold only the published state, and an entry may have replaced these inodes.
	for _, inode := range loaded {
		if !tx.Base.mu.stamps.changed(uint64(inode.Ino), writersBefore) {
			cache.put(inode)
		}
	}
}
