package diskstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// objects is the part of Disk that is stored in host files. Each object is stored in objects/XX/ID,
// where ID has 16 hex digits and XX are the last two. Few host file systems support files of 8 EiB,
// so data beyond the first chunk goes into additional files objects/XX/ID.d/N.
type objects struct {
	bits   uint   // number of bits in a chunk offset
	root   string // objects/
	files  *fileCache
	trash  *trash
	caches func() bool // Options.Caches

	writeback writeback

	syncMu sync.Mutex // held by SyncObjects, so that no call returns while another has its files

	mu        sync.Mutex
	shared    uint64               // the object that ShareObject has last found to be a link to its file
	dirty     map[fileKey]struct{} // written since they were last synced
	dirtyDirs map[string]struct{}
	syncErr   error // first sync error; the state of the page cache is unknown after it
}

const (
	chunkBits   = 43
	chunkBytes  = 1 << chunkBits // 8 TiB; the ext4 limit is 16 TiB. Hosts with a lower limit use smaller chunks (chunk.go)
	chunkSuffix = ".d"
	shards      = 256
	syncWorkers = 4
)

func isNotExist(err error) bool { return errors.Is(err, os.ErrNotExist) }

func openObjects(dir string, openFiles int) (*objects, error) {
	o := &objects{
		root:      filepath.Join(dir, "objects"),
		dirty:     map[fileKey]struct{}{},
		dirtyDirs: map[string]struct{}{},
	}
	if err := os.MkdirAll(o.root, 0o700); err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	o.files = newFileCache(openFiles, o.path)
	o.writeback.start = o.startWriteback
	var err error
	if o.bits, err = chooseChunkBits(dir, o.root); err != nil {
		return nil, err
	}
	if o.trash, err = openTrash(filepath.Join(dir, "trash")); err != nil {
		return nil, err
	}
	// A killed process may have created or removed files without syncing their directories. When
	// Redo (package volume) replays those changes, it finds them already done and marks no
	// directory dirty. So mark all directories dirty now.
	for i := range shards {
		o.markDir(filepath.Join(o.root, fmt.Sprintf("%02x", i)))
	}
	o.markDir(o.root)
	o.markDir(o.trash.dir)
	return o, nil
}

// makeShard creates the directory of an object if it is missing. Creating all of them in advance
// would use up the inodes of a small file system.
func (o *objects) makeShard(id uint64) error {
	err := os.Mkdir(filepath.Dir(o.base(id)), 0o700)
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("store: %w", err)
	}
	o.markDir(o.root)
	return nil
}

// path returns the host file of a chunk.
func (o *objects) path(k fileKey) string {
	base := o.base(k.id)
	if k.chunk == 0 {
		return base
	}
	return base + chunkSuffix + "/" + strconv.FormatUint(uint64(k.chunk), 10)
}

func (o *objects) base(id uint64) string { return basePath(o.root, id) }

func basePath(root string, id uint64) string {
	return fmt.Sprintf("%s/%02x/%016x", root, id%shards, id)
}

// ObjectFile returns the path of an object's host file in the store in dir, whether or not the file
// exists, and reports whether that file holds the entire object.
func ObjectFile(dir string, id uint64) (path string, whole bool) {
	path = basePath(filepath.Join(dir, "objects"), id)
	_, err := os.Lstat(path + chunkSuffix)
	return path, isNotExist(err)
}

// open returns a file from the cache, creating it if create is set. It returns nil if the file does
// not exist.
func (o *objects) open(k fileKey, create bool) (*file, error) {
	f, err := o.files.get(k, false)
	if err == nil && create && k.chunk > 0 {
		o.markDir(filepath.Dir(o.path(k))) // chunk directories are not marked at startup
	}
	if err == nil || !isNotExist(err) {
		return f, err
	}
	if !create {
		return nil, nil
	}
	if err := o.makeShard(k.id); err != nil {
		return nil, err
	}
	o.mu.Lock()
	if o.shared == k.id {
		o.shared = 0 // the link has been lost, and the new file is not the log's
	}
	o.mu.Unlock()
	path := o.path(k)
	if k.chunk > 0 {
		if err := os.Mkdir(filepath.Dir(path), 0o700); err != nil && !errors.Is(err, os.ErrExist) {
			return nil, fmt.Errorf("store: %w", err)
		}
		o.markDir(filepath.Dir(filepath.Dir(path)))
	}
	if f, err = o.files.get(k, true); err == nil {
		o.markDir(filepath.Dir(path))
	}
	return f, err
}

func (o *objects) markDir(dir string) {
	o.mu.Lock()
	o.dirtyDirs[dir] = struct{}{}
	o.mu.Unlock()
}

// change runs fn on each chunk that [off, off+length) touches. A chunk is marked dirty only after
// fn returns; otherwise a concurrent sync could clear the mark without covering the change.
func (o *objects) change(id uint64, off, length int64, create bool, fn func(f *file, off, length int64) error) error {
	for length > 0 {
		k := fileKey{id, uint32(off >> o.bits)}
		at := off & (o.chunk() - 1)
		n := min(length, o.chunk()-at)
		f, err := o.open(k, create)
		if err != nil {
			return err
		}
		if f != nil {
			err = fn(f, at, n)
			o.files.put(f)
			o.mu.Lock()
			o.dirty[k] = struct{}{}
			o.mu.Unlock()
			if err != nil {
				return err
			}
		}
		off, length = off+n, length-n
	}
	return nil
}

// LinkObject turns a host file into a new object by hard-linking it, without copying, and returns
// the new path. The object must not exist yet. The caller must make the file's content durable
// before relying on it.
func (o *objects) LinkObject(id uint64, path string) (string, error) {
	k := fileKey{id, 0}
	var st unix.Stat_t
	if err := unix.Lstat(path, &st); err != nil {
		return "", fmt.Errorf("store: %s: %w", path, err)
	}
	if st.Size > o.chunk() {
		return "", fmt.Errorf("store: %s has %d bytes, but a single-file object is limited to %d", path, st.Size, o.chunk())
	}
	if err := o.makeShard(id); err != nil {
		return "", err
	}
	to := o.path(k)
	if err := os.Link(path, to); err != nil {
		return "", fmt.Errorf("store: %w", err)
	}
	o.markDir(filepath.Dir(to))
	return to, nil
}

// ReadObject implements Store.
func (o *objects) ReadObject(id uint64, off int64, buf []byte) error {
	for len(buf) > 0 {
		at := off & (o.chunk() - 1)
		n := min(int64(len(buf)), o.chunk()-at)
		if err := o.readChunk(fileKey{id, uint32(off >> o.bits)}, at, buf[:n]); err != nil {
			return err
		}
		off, buf = off+n, buf[n:]
	}
	return nil
}

func (o *objects) readChunk(k fileKey, at int64, buf []byte) error {
	f, err := o.open(k, false)
	if err != nil {
		return store.Unreadable("open an object", err)
	}
	if f == nil {
		clear(buf)
		return nil
	}
	defer o.files.put(f)
	for len(buf) > 0 {
		n, err := vfs.Await(func() (int, error) { return unix.Pread(f.fd, buf, at) })
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return store.Unreadable(fmt.Sprintf("read object %x", k.id), err)
		}
		if n == 0 {
			clear(buf)
			return nil
		}
		buf, at = buf[n:], at+int64(n)
	}
	return nil
}

// TruncateObject implements Store.
func (o *objects) TruncateObject(id uint64, size int64) error {
	last := uint32(size >> o.bits)
	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}
	for _, c := range chunks {
		if c > last {
			if err := o.discard(fileKey{id, c}); err != nil {
				return err
			}
		}
	}
	k := fileKey{id, last}
	f, err := o.open(k, size > 0)
	if err != nil || f == nil {
		return err
	}
	defer o.files.put(f)
	if err := truncate(f, size&(o.chunk()-1)); err != nil {
		return fmt.Errorf("store: truncate object %x: %w", id, err)
	}
	o.mu.Lock()
	o.dirty[k] = struct{}{}
	o.mu.Unlock()
	return nil
}

// truncate sets a file's size and frees the space reserved beyond it (AllocateObject). Some file
// systems free that space only if the file does not grow.
func truncate(f *file, size int64) error {
	var st unix.Stat_t
	if err := unix.Fstat(f.fd, &st); err != nil {
		return err
	}
	set := func() error { return unix.Ftruncate(f.fd, size) }
	err := vfs.IgnoringEINTR(set)
	if err == nil && st.Size < size && st.Blocks > 0 {
		err = vfs.IgnoringEINTR(set)
	}
	return err
}

// PunchObject implements Store. It visits only existing chunks, because a sparse file may span a
// million chunks that do not exist.
func (o *objects) PunchObject(id uint64, off, length int64) error {
	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}
	for _, c := range append([]uint32{0}, chunks...) {
		base := int64(c) << o.bits
		from, to := max(off-base, 0), min(off+length-base, o.chunk())
		if from >= to {
			continue
		}
		if err := o.change(id, base+from, to-from, false, punch); err != nil {
			return err
		}
	}
	return nil
}

// punch punches a hole. If the hole extends past the end of the file, punch extends the file first,
// because some file systems would not otherwise free the space that AllocateObject reserved there.
func punch(f *file, at, n int64) error {
	var st unix.Stat_t
	err := unix.Fstat(f.fd, &st)
	if err == nil && at+n > st.Size && st.Blocks > 0 {
		err = vfs.IgnoringEINTR(func() error { return unix.Ftruncate(f.fd, at+n) })
	}
	if err == nil {
		err = vfs.IgnoringEINTR(func() error {
			return unix.Fallocate(f.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, n)
		})
	}
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = zero(f, at, n)
	}
	if err != nil {
		return fmt.Errorf("store: punch object %x: %w", f.key.id, err)
	}
	return nil
}

// zero writes zeros instead of a hole, for file systems that cannot punch.
func zero(f *file, at, n int64) error {
	var st unix.Stat_t
	if err := unix.Fstat(f.fd, &st); err != nil {
		return err
	}
	zeros := make([]byte, 64<<10)
	for end := min(at+n, st.Size); at < end; {
		k, err := unix.Pwrite(f.fd, zeros[:min(end-at, int64(len(zeros)))], at)
		if err != nil && err != unix.EINTR {
			return err
		}
		at += int64(max(k, 0))
	}
	return nil
}

// allocate implements AllocateObject. It reserves nothing if the host file system does not support
// reservations. Part of the range may be reserved already, so it goes in steps that are sure to
// fit.
func (o *objects) allocate(id uint64, off, length int64, leave uint64) error {
	for length > 0 {
		free, _, err := space(o.root)
		if err != nil {
			return err
		}
		if free < leave+1<<20 {
			return store.ErrNotReserved
		}
		step := min(length, int64(free-leave))
		err = o.change(id, off, step, true, func(f *file, at, n int64) error {
			return vfs.IgnoringEINTR(func() error { return unix.Fallocate(f.fd, unix.FALLOC_FL_KEEP_SIZE, at, n) })
		})
		switch {
		case errors.Is(err, unix.EOPNOTSUPP):
			return nil
		case IsFull(err), errors.Is(err, unix.EFBIG):
			return store.ErrNotReserved
		case err != nil:
			return fmt.Errorf("store: allocate object %x: %w", id, err)
		}
		off, length = off+step, length-step
	}
	return nil
}

// extraChunks returns an object's existing chunks other than the first, in order.
func (o *objects) extraChunks(id uint64) ([]uint32, error) {
	entries, err := readDir(o.base(id) + chunkSuffix)
	if isNotExist(err) {
		return nil, nil
	}
	if err != nil {
		return nil, store.Unreadable(fmt.Sprintf("list the chunks of object %x", id), err)
	}
	chunks := make([]uint32, 0, len(entries))
	for _, e := range entries {
		c, err := strconv.ParseUint(e.Name(), 10, 32)
		if err != nil {
			return nil, fmt.Errorf("store: object %x has an unexpected file: %w", id, err)
		}
		chunks = append(chunks, uint32(c))
	}
	slices.Sort(chunks)
	return chunks, nil
}

// RemoveObject implements Store.
func (o *objects) RemoveObject(id uint64) error {
	if err := o.removeExtraChunks(id); err != nil {
		return fmt.Errorf("store: remove object %x: %w", id, err)
	}
	return o.discard(fileKey{id, 0})
}

// removeExtraChunks removes all chunks but the first. Few objects have any, so it usually costs a
// single system call.
func (o *objects) removeExtraChunks(id uint64) error {
	dir := o.base(id) + chunkSuffix
	err := unix.Rmdir(dir)
	if err == unix.ENOENT {
		return nil
	}
	o.markDir(filepath.Dir(dir))
	if err == nil {
		return nil
	}
	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}
	for _, c := range chunks {
		if err := o.discard(fileKey{id, c}); err != nil {
			return err
		}
	}
	return unix.Rmdir(dir)
}

// discard moves a file to the trash.
func (o *objects) discard(k fileKey) error {
	path := o.path(k)
	err := o.trash.take(path)
	if isNotExist(err) {
		if k.chunk > 0 {
			o.markDir(filepath.Dir(path)) // chunk directories are not marked at startup
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("store: remove object %x: %w", k.id, err)
	}
	o.files.forget(k)
	o.mu.Lock()
	o.shared = 0
	delete(o.dirty, k)
	o.dirtyDirs[filepath.Dir(path)] = struct{}{}
	o.dirtyDirs[o.trash.dir] = struct{}{}
	o.mu.Unlock()
	return nil
}

// ListObjects implements Store.
func (o *objects) ListObjects(fn func(id uint64) bool) error {
	for i := range shards {
		entries, err := readDir(filepath.Join(o.root, fmt.Sprintf("%02x", i)))
		if err != nil && !isNotExist(err) {
			return fmt.Errorf("store: list objects: %w", err)
		}
		last, seen := uint64(0), false
		for _, e := range entries { // the entries are sorted, so ID.d directly follows ID
			id, err := strconv.ParseUint(strings.TrimSuffix(e.Name(), chunkSuffix), 16, 64)
			if err != nil || (seen && id == last) {
				continue
			}
			last, seen = id, true
			if !fn(id) {
				return nil
			}
		}
	}
	return nil
}

func (o *objects) close() error {
	o.trash.close()
	o.writeback.worker.Wait()
	return o.files.close()
}
