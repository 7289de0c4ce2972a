package diskstore

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"holdfast/internal/base/wait"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
)

// objects is the part of Disk that is stored in host files. Each object is stored in objects/XX/ID,
// where ID has 16 hex digits and XX are the last two. Few host file systems support files of 8 EiB,
// so data beyond the first chunk goes into additional files objects/XX/ID.d/N.
type objects struct {
	offsetBits   uint   // number of bits in a chunk offset
	root         string // objects/
	files        *fileCache
	trash        *trash
	expectsReads func() bool // Options.ExpectsReads

	host      hostFS
	writeback writeback
	pinned    *pinnedSpace // nil unless the files are on Btrfs
	// cachesStreams is the last result of expectsReads, which only writers may call.
	cachesStreams atomic.Bool

	syncMu      wait.Mutex // held by SyncObjects, so that no call returns while another has its files
	syncedEpoch uint64     // the last one whose changes are durable; guarded by syncMu

	mu sync.Mutex
	// epoch is the number of the sync that will cover the changes that are marked now.
	epoch uint64
	// the object that ShareObject has last found to be a link to its file, or noObject
	lastLinkedID uint64
	dirtyFiles   map[fileKey]struct{} // written since they were last synced
	lastStream   fileRange            // the last write that went to the disk at once
	dirtyDirs    map[string]struct{}
	syncErr      error // first sync error; the state of the page cache is unknown after it
}

const (
	chunkBits = 43
	// chunkBytes is 8 TiB; the ext4 limit is 16 TiB. Hosts with a lower limit use smaller chunks
	// (chunk.go).
	chunkBytes  = 1 << chunkBits
	chunkSuffix = ".d"
	shards      = 256
	syncWorkers = 4
)

// ObjectsDir is the directory of the objects, within that of a store.
const ObjectsDir = "objects"

// noObject is the value of objects.lastLinkedID that makes the next ShareObject check its link
// again.
const noObject = 0

func isNotExist(err error) bool { return errors.Is(err, os.ErrNotExist) }

// openObjects opens the objects in dir. changeMapName is the file in their trash that is kept.
func openObjects(dir, changeMapName string, opt Options) (*objects, error) {
	objs := &objects{
		root:       filepath.Join(dir, ObjectsDir),
		epoch:      1,
		dirtyFiles: map[fileKey]struct{}{},
		dirtyDirs:  map[string]struct{}{},
	}
	if err := os.MkdirAll(objs.root, 0o700); err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	objs.files = newFileCache(opt.OpenFiles, objs.path)
	logIsElsewhere := opt.MetadataDir != ""
	objs.writeback.init(objs.writeRanges, logIsElsewhere, opt.DirtyBytes)
	objs.cachesStreams.Store(true)

	host, err := vfs.SpaceOf(objs.root)
	if err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	if host.Kind == vfs.Btrfs && !vfs.HasNoCOW(objs.root) {
		objs.pinned = &pinnedSpace{regions: map[region]regionChanges{}}
	}

	if objs.offsetBits, err = chooseChunkBits(dir, objs.root); err != nil {
		return nil, err
	}
	usedShards, err := readDir(objs.root)
	if err != nil {
		return nil, fmt.Errorf("store: %w", err)
	}
	if objs.host, err = openHostFS(objs.root); err != nil {
		return nil, err
	}
	if objs.trash, err = openTrash(filepath.Join(dir, trashDir), changeMapName); err != nil {
		return nil, errors.Join(err, objs.host.dir.Close())
	}

	// A killed process may have created or removed files without syncing their directories. When
	// Redo (package volume) replays those changes, it finds them already done and marks no
	// directory dirty. So mark all directories dirty now.
	for _, shard := range usedShards {
		objs.markDirDirty(filepath.Join(objs.root, shard.Name()))
	}
	objs.markDirDirty(objs.root)
	objs.markDirDirty(objs.trash.dir)
	return objs, nil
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
	o.markDirDirty(o.root)
	return nil
}

// path returns the host file of a chunk.
func (o *objects) path(key fileKey) string {
	base := o.base(key.id)
	if key.chunk == 0 {
		return base
	}
	return base + chunkSuffix + "/" + strconv.FormatUint(uint64(key.chunk), 10)
}

// base returns the host file of an object's first chunk.
func (o *objects) base(id uint64) string { return basePath(o.root, id) }

func basePath(root string, id uint64) string {
	var number [8]byte
	binary.BigEndian.PutUint64(number[:], id)
	var digits [16]byte
	hex.Encode(digits[:], number[:])
	return root + "/" + string(digits[14:]) + "/" + string(digits[:])
}

// ObjectFile returns the path of an object's host file in the store in dir, whether or not the file
// exists, and reports whether that file holds the entire object.
func ObjectFile(dir string, id uint64) (path string, whole bool) {
	path = basePath(filepath.Join(dir, ObjectsDir), id)
	_, err := os.Lstat(path + chunkSuffix)
	return path, isNotExist(err)
}

// open returns a file that the caller must release with files.put. If the file does not exist, open
// creates it if create is set, and otherwise returns nil.
func (o *objects) open(key fileKey, create bool) (*file, error) {
	f, err := o.files.get(key, false /* create */)
	if isNotExist(err) {
		if !create {
			return nil, nil
		}
		return o.create(key)
	}
	if err != nil {
		return nil, err
	}

	// A killed process may have created the file without syncing its directory. openObjects allows
	// for that in the other directories, but not in those of additional chunks.
	if create && key.chunk > 0 {
		o.markDirDirty(filepath.Dir(o.path(key)))
	}
	return f, nil
}

// create creates and opens a file, with the directories that it needs.
func (o *objects) create(key fileKey) (*file, error) {
	o.mu.Lock()
	if o.lastLinkedID == key.id {
		// The link that ShareObject made has been lost, and the new file shares nothing.
		o.lastLinkedID = noObject
	}
	o.mu.Unlock()

	f, err := o.files.get(key, true /* create */)
	if isNotExist(err) {
		if err := o.makeDirs(key); err != nil {
			return nil, err
		}
		f, err = o.files.get(key, true /* create */)
	}
	if err != nil {
		return nil, err
	}

	dir := filepath.Dir(o.path(key))
	o.markDirDirty(dir)
	if key.chunk > 0 {
		o.markDirDirty(filepath.Dir(dir))
	}
	return f, nil
}

// makeDirs creates the missing directories of a file.
func (o *objects) makeDirs(key fileKey) error {
	if err := o.makeShard(key.id); err != nil {
		return err
	}
	if key.chunk == 0 {
		return nil
	}

	err := os.Mkdir(filepath.Dir(o.path(key)), 0o700)
	if err != nil && !errors.Is(err, os.ErrExist) {
		return fmt.Errorf("store: %w", err)
	}
	return nil
}

// markFileDirty makes the next SyncObjects sync a file, which must still be in use.
func (o *objects) markFileDirty(f *file) {
	o.mu.Lock()
	o.dirtyFiles[f.key] = struct{}{}
	o.files.noteChange(f, o.epoch)
	o.mu.Unlock()
}

// markDirDirty makes the next SyncObjects sync a directory.
func (o *objects) markDirDirty(dir string) {
	o.mu.Lock()
	o.dirtyDirs[dir] = struct{}{}
	o.mu.Unlock()
}

// change runs fn on each chunk that [off, off+length) touches. A chunk is marked dirty only after
// fn returns; otherwise a concurrent sync could clear the mark without covering the change. Unless
// create is set, missing chunks are skipped. fn gets the offset and the length within the chunk's
// host file.
func (o *objects) change(id uint64, off, length int64, create bool, fn func(f *file, off, length int64) error) error {
	for length > 0 {
		key, fileOff := o.locate(id, off)
		step := min(length, o.chunkSize()-fileOff)

		f, err := o.open(key, create)
		if err != nil {
			return err
		}
		if f != nil {
			err = o.pinned.track(f, fileOff, step, func() error { return fn(f, fileOff, step) })
			o.markFileDirty(f)
			o.files.put(f)
			if err != nil {
				return err
			}
		}

		off += step
		length -= step
	}
	return nil
}

// LinkObject turns a host file into a new object by hard-linking it, without copying, and returns
// the new path. The object must not exist yet. The caller must make the file's content durable
// before relying on it.
func (o *objects) LinkObject(id uint64, path string) (string, error) {
	var stat unix.Stat_t
	if err := unix.Lstat(path, &stat); err != nil {
		return "", fmt.Errorf("store: %s: %w", path, err)
	}
	if stat.Size > o.chunkSize() {
		return "", fmt.Errorf("store: %s has %d bytes, but a single-file object is limited to %d",
			path, stat.Size, o.chunkSize())
	}

	if err := o.makeShard(id); err != nil {
		return "", err
	}
	link := o.path(fileKey{id: id})
	if err := os.Link(path, link); err != nil {
		return "", fmt.Errorf("store: %w", err)
	}
	o.markDirDirty(filepath.Dir(link))
	return link, nil
}

// ReadObject implements Store.
func (o *objects) ReadObject(id uint64, off int64, buf []byte) error {
	for len(buf) > 0 {
		key, fileOff := o.locate(id, off)
		n := min(int64(len(buf)), o.chunkSize()-fileOff)
		if err := o.readChunk(key, fileOff, buf[:n]); err != nil {
			return err
		}
		off += n
		buf = buf[n:]
	}
	return nil
}

// readChunk fills buf from one host file. What the file does not have reads as zeros.
func (o *objects) readChunk(key fileKey, off int64, buf []byte) error {
	f, err := o.open(key, false /* create */)
	if err != nil {
		return store.Unreadable("open an object", err)
	}
	if f == nil {
		clear(buf)
		return nil
	}
	defer o.files.put(f)

	for len(buf) > 0 {
		count, err := vfs.Await(func() (int, error) { return unix.Pread(f.fd, buf, off) })
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return store.Unreadable(fmt.Sprintf("read object %x", key.id), err)
		}
		if count == 0 {
			clear(buf)
			return nil
		}

		buf = buf[count:]
		off += int64(count)
	}
	return nil
}

// TruncateObject implements Store.
func (o *objects) TruncateObject(id uint64, size int64) error {
	last, lastSize := o.locate(id, size)

	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}
	for _, chunk := range chunks {
		if chunk > last.chunk {
			if err := o.discard(fileKey{id: id, chunk: chunk}); err != nil {
				return err
			}
		}
	}

	// A missing object already has the length 0.
	create := size > 0
	f, err := o.open(last, create)
	if err != nil || f == nil {
		return err
	}
	defer o.files.put(f)
	err = o.pinned.track(f, lastSize, o.chunkSize()-lastSize, func() error { return truncate(f, lastSize) })
	if err != nil {
		return fmt.Errorf("store: truncate object %x: %w", id, err)
	}

	o.markFileDirty(f)
	return nil
}

// truncate sets a file's size and frees the space reserved beyond it (AllocateObject). Some file
// systems free that space only if the file does not grow.
func truncate(f *file, size int64) error {
	var stat unix.Stat_t
	if err := unix.Fstat(f.fd, &stat); err != nil {
		return err
	}

	setSize := func() error { return unix.Ftruncate(f.fd, size) }
	if err := vfs.IgnoringEINTR(setSize); err != nil {
		return err
	}

	// A second call does not grow the file, and so frees what the first may have left.
	if stat.Size < size && stat.Blocks > 0 {
		return vfs.IgnoringEINTR(setSize)
	}
	return nil
}

// PunchObject implements Store. It visits only existing chunks, because a sparse file may span a
// million chunks that do not exist.
func (o *objects) PunchObject(id uint64, off, length int64) error {
	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}

	for _, chunk := range append([]uint32{0}, chunks...) {
		base := int64(chunk) << o.offsetBits
		from := max(off-base, 0)
		to := min(off+length-base, o.chunkSize())
		if from >= to {
			continue
		}
		if err := o.change(id, base+from, to-from, false /* create */, punch); err != nil {
			return err
		}
	}
	return nil
}

// punch makes a range of a file read as zeros, as a hole if the host supports that.
func punch(f *file, off, length int64) error {
	err := punchHole(f.fd, off, length)
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = zero(f, off, length)
	}
	if err != nil {
		return fmt.Errorf("store: punch object %x: %w", f.key.id, err)
	}
	return nil
}

// punchHole punches a hole. If the hole extends past the end of the file, it extends the file
// first, because some file systems would not otherwise free the space that AllocateObject reserved
// there.
func punchHole(fd int, off, length int64) error {
	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return err
	}

	end := off + length
	mayReachReservation := end > stat.Size && stat.Blocks > 0
	if mayReachReservation {
		if err := vfs.IgnoringEINTR(func() error { return unix.Ftruncate(fd, end) }); err != nil {
			return err
		}
	}
	return vfs.IgnoringEINTR(func() error {
		return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length)
	})
}

// zero writes zeros instead of a hole, for file systems that cannot punch.
func zero(f *file, off, length int64) error {
	var stat unix.Stat_t
	if err := unix.Fstat(f.fd, &stat); err != nil {
		return err
	}

	zeros := make([]byte, 64<<10)
	end := min(off+length, stat.Size)
	for off < end {
		step := min(end-off, int64(len(zeros)))
		written, err := unix.Pwrite(f.fd, zeros[:step], off)
		if err != nil && err != unix.EINTR {
			return err
		}
		off += int64(max(written, 0)) // an interrupted call returns -1
	}
	return nil
}

// allocate implements AllocateObject, and leaves keptFree bytes free. It reserves nothing if the
// host file system does not support reservations. Part of the range may be reserved already, so its
// length does not tell whether it fits. allocate therefore goes in steps that are sure to fit.
func (o *objects) allocate(id uint64, off, length int64, keptFree uint64) error {
	const minStep = 1 << 20
	for length > 0 {
		free, _, err := space(o.root)
		if err != nil {
			return err
		}
		if free < keptFree+minStep {
			return store.ErrNotReserved
		}

		step := min(length, int64(free-keptFree))
		err = o.change(id, off, step, true /* create */, func(f *file, fileOff, n int64) error {
			return vfs.IgnoringEINTR(func() error { return unix.Fallocate(f.fd, unix.FALLOC_FL_KEEP_SIZE, fileOff, n) })
		})
		switch {
		case errors.Is(err, unix.EOPNOTSUPP):
			return nil
		case IsFull(err) || errors.Is(err, unix.EFBIG):
			return store.ErrNotReserved
		case err != nil:
			return fmt.Errorf("store: allocate object %x: %w", id, err)
		}

		off += step
		length -= step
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
	for _, entry := range entries {
		chunk, err := strconv.ParseUint(entry.Name(), 10, 32)
		if err != nil {
			return nil, fmt.Errorf("store: object %x has an unexpected file: %w", id, err)
		}
		chunks = append(chunks, uint32(chunk))
	}
	slices.Sort(chunks)
	return chunks, nil
}

// RemoveObject implements Store.
func (o *objects) RemoveObject(id uint64) error {
	if err := o.removeExtraChunks(id); err != nil {
		return fmt.Errorf("store: remove object %x: %w", id, err)
	}
	return o.discard(fileKey{id: id})
}

// removeExtraChunks removes all chunks but the first. Few objects have any, so it usually costs a
// single system call.
func (o *objects) removeExtraChunks(id uint64) error {
	dir := o.base(id) + chunkSuffix
	err := unix.Rmdir(dir)
	if err == unix.ENOENT {
		return nil
	}
	o.markDirDirty(filepath.Dir(dir))
	if err == nil {
		return nil
	}

	// The directory could not be removed, normally because it still has chunks.
	chunks, err := o.extraChunks(id)
	if err != nil {
		return err
	}
	for _, chunk := range chunks {
		if err := o.discard(fileKey{id: id, chunk: chunk}); err != nil {
			return err
		}
	}
	return unix.Rmdir(dir)
}

// discard moves a file to the trash. The next SyncObjects syncs both directories instead of the
// file. lastLinkedID is reset because the file may be the link that ShareObject remembers.
func (o *objects) discard(key fileKey) error {
	path := o.path(key)
	err := o.trash.take(path)
	if isNotExist(err) {
		// A killed process may have removed the file without syncing its directory. openObjects
		// allows for that in the other directories, but not in those of additional chunks.
		if key.chunk > 0 {
			o.markDirDirty(filepath.Dir(path))
		}
		return nil
	}
	if err != nil {
		return fmt.Errorf("store: remove object %x: %w", key.id, err)
	}

	o.files.forget(key)
	o.mu.Lock()
	o.lastLinkedID = noObject
	delete(o.dirtyFiles, key)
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

		// An object may have two entries. They are sorted, so ID.d directly follows ID.
		var previous uint64
		hasPrevious := false
		for _, entry := range entries {
			id, err := strconv.ParseUint(strings.TrimSuffix(entry.Name(), chunkSuffix), 16, 64)
			repeated := hasPrevious && id == previous
			if err != nil || repeated {
				continue
			}
			previous = id
			hasPrevious = true
			if !fn(id) {
				return nil
			}
		}
	}
	return nil
}

func (o *objects) close() error {
	o.trash.close()
	o.writeback.close()
	return errors.Join(o.files.close(), o.host.dir.Close())
}
