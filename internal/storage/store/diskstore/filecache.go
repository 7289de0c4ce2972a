package diskstore

import (
	"errors"
	"fmt"
	"sync"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/vfs"
)

// fileKey identifies one host file of an object.
type fileKey struct {
	id    uint64
	chunk uint32
}

// file is an open host file.
type file struct {
	fd      int
	key     fileKey
	users   int
	dropped bool // no longer in the cache: the last user closes it
	// changedIn is the last epoch in which the file was changed through fd, or 0.
	changedIn uint64
	// older and newer link the ring of fileCache.idle, and are nil while the file is in use.
	older, newer *file

	changeMu sync.Mutex // see pinnedSpace.track
}

// leaveRing takes f out of the ring of idle files, if it is there.
func (f *file) leaveRing() {
	if f.newer == nil {
		return
	}
	f.older.newer = f.newer
	f.newer.older = f.older
	f.older = nil
	f.newer = nil
}

// joinRing inserts f before next.
func (f *file) joinRing(next *file) {
	f.older = next.older
	f.newer = next
	f.older.newer = f
	next.older = f
}

// fileCache keeps up to maxOpen files open, and more only while all of them are in use.
//
// An open descriptor reports every failed writeback of its file. Once it is closed, the kernel may
// evict the inode, and the error with it, although the data is lost. The cache therefore remembers
// whether it has closed a file whose changes were not synced yet; see objects.epoch.
type fileCache struct {
	maxOpen int
	path    func(fileKey) string

	mu    sync.Mutex
	files map[fileKey]*file
	idle  file // the head of a ring; idle.newer is the least recently used file
	// forgetCount is the number of calls to forget. If it changes between opening a file and
	// caching it, the file may have been removed.
	forgetCount uint64
	// closedEpoch is the latest changedIn of the files that were closed while they had a name.
	closedEpoch uint64
	syncedEpoch uint64 // see noteSynced
	err         error  // errors from closing files
}

func newFileCache(limit int, path func(fileKey) string) *fileCache {
	c := &fileCache{maxOpen: limit, path: path, files: map[fileKey]*file{}}
	c.idle.older = &c.idle
	c.idle.newer = &c.idle
	return c
}

func (c *fileCache) hasIdleLocked() bool { return c.idle.newer != &c.idle }

// get returns a cached file or opens it. The caller must release it with put.
func (c *fileCache) get(key fileKey, create bool) (*file, error) {
	flags := unix.O_RDWR | unix.O_CLOEXEC | unix.O_NOFOLLOW
	if create {
		flags |= unix.O_CREAT
	}

	for {
		c.mu.Lock()
		if f := c.files[key]; f != nil {
			c.useLocked(f)
			c.mu.Unlock()
			return f, nil
		}
		forgetCount := c.forgetCount
		c.mu.Unlock()

		fd, err := vfs.Await(func() (int, error) {
			fd, err := unix.Open(c.path(key), flags, 0o600)
			if vfs.Exhausted(err) {
				// Await tries again, and can then use one of these descriptors.
				c.closeIdle()
			}
			return fd, err
		})
		if err == unix.EINTR {
			continue
		}
		if err == unix.ENOENT && !create {
			return nil, err // expected for every new object, and never shown
		}
		if err != nil {
			return nil, fmt.Errorf("store: open object %x: %w", key.id, err)
		}

		if f := c.add(key, fd, forgetCount); f != nil {
			return f, nil
		}
		// The descriptor is redundant, or its file may have been removed, so start over.
		unix.Close(fd)
	}
}

// closeIdle closes the idle files to free their descriptors.
func (c *fileCache) closeIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.hasIdleLocked() {
		c.evictLocked(c.idle.newer)
	}
}

// closeSynced closes the idle files whose changes are durable.
func (c *fileCache) closeSynced() {
	c.mu.Lock()
	defer c.mu.Unlock()

	for f := c.idle.newer; f != &c.idle; {
		next := f.newer
		if f.changedIn <= c.syncedEpoch {
			c.evictLocked(f)
		}
		f = next
	}
}

// victimLocked returns the idle file to close for another one. It spares changed files as long as
// they are few enough to be synced one by one.
func (c *fileCache) victimLocked() *file {
	f := c.idle.newer
	for spared := 0; spared <= maxSeparateSyncs && f != &c.idle; spared++ {
		if f.changedIn <= c.syncedEpoch {
			return f
		}
		f = f.newer
	}
	return c.idle.newer
}

// noteSynced records that the changes up to an epoch are durable.
func (c *fileCache) noteSynced(epoch uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.syncedEpoch = epoch
}

// add caches an opened file. It returns nil if another goroutine cached it first, or if the file
// may have been removed since forgetCount was read.
func (c *fileCache) add(key fileKey, fd int, forgetCount uint64) *file {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.files[key] != nil || c.forgetCount != forgetCount {
		return nil
	}

	f := &file{fd: fd, key: key, users: 1}
	c.files[key] = f
	for len(c.files) > c.maxOpen && c.hasIdleLocked() {
		c.evictLocked(c.victimLocked())
	}
	return f
}

// useLocked adds a user to f, which keeps it open until put.
func (c *fileCache) useLocked(f *file) {
	f.users++
	f.leaveRing()
}

// put releases a file returned by get.
func (c *fileCache) put(used *file) {
	c.mu.Lock()
	defer c.mu.Unlock()

	used.users--
	if used.users > 0 {
		return
	}

	switch {
	case used.dropped:
		c.closeLocked(used)
	case len(c.files) > c.maxOpen:
		// add exceeds the limit if all files are in use.
		c.evictLocked(used)
	default:
		used.joinRing(&c.idle)
	}
}

// noteChange records that a file, which must be in use, was changed in an epoch.
func (c *fileCache) noteChange(f *file, epoch uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f.changedIn = epoch
}

// keptOpenSince reports whether all files that were changed in an epoch or later have stayed open.
func (c *fileCache) keptOpenSince(epoch uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closedEpoch < epoch
}

// changedSince returns the open files that were changed in an epoch or later, or that may be
// changing now.
func (c *fileCache) changedSince(epoch uint64) map[fileKey]struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()

	changed := map[fileKey]struct{}{}
	for key, f := range c.files {
		if f.changedIn >= epoch || f.users > 0 {
			changed[key] = struct{}{}
		}
	}
	return changed
}

// evictLocked closes a file that is not in use, and still has its name.
func (c *fileCache) evictLocked(f *file) {
	c.closedEpoch = max(c.closedEpoch, f.changedIn)
	c.dropLocked(f)
}

// dropLocked removes f from the cache, and closes it unless it is in use.
func (c *fileCache) dropLocked(f *file) {
	delete(c.files, f.key)
	f.dropped = true
	f.leaveRing()
	if f.users == 0 {
		c.closeLocked(f)
	}
}

func (c *fileCache) closeLocked(f *file) {
	if err := unix.Close(f.fd); err != nil {
		c.err = errors.Join(c.err, fmt.Errorf("store: close object %x: %w", f.key.id, err))
	}
}

// matches reports whether fd is the same file as the cached one. It also returns true if no file is
// cached, or if the files cannot be compared.
func (c *fileCache) matches(key fileKey, fd int) bool {
	c.mu.Lock()
	f := c.files[key]
	if f == nil {
		c.mu.Unlock()
		return true
	}
	c.useLocked(f)
	c.mu.Unlock()
	defer c.put(f)

	var cached, named unix.Stat_t
	if unix.Fstat(f.fd, &cached) != nil || unix.Fstat(fd, &named) != nil {
		return true
	}
	return cached.Ino == named.Ino
}

// forget drops a file that has been unlinked or renamed.
func (c *fileCache) forget(key fileKey) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forgetCount++
	if f := c.files[key]; f != nil {
		c.dropLocked(f)
	}
}

func (c *fileCache) close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, f := range c.files {
		c.dropLocked(f)
	}
	return c.err
}
