package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"syscall"

	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
)

// errStoreFault is returned by a store that was told to fail.
var errStoreFault = errors.New("sim: the store's disk fails")

// errNoFiles is returned by a store that has no space for another file.
var errNoFiles = fmt.Errorf("sim: make an object: %w", syscall.ENOSPC)

// simStore is a store.Mem that fails on demand and returns wrong results under a mutation.
type simStore struct {
	*store.Mem
	w   *World
	rng stream
	// left counts down the changes until the store fails permanently. Zero means that it does not
	// fail.
	left   int
	failed bool
	// noFiles counts the active faults that prevent new objects from being created.
	noFiles int
	// rotten is the range [lo, hi) of metadata keys whose block fails its checksum, or nil.
	rotten [2][]byte
	// stale is a write that will be replayed (mutation).
	stale func() error
	// cutting makes objects appear shorter than they are (mutation).
	cutting bool
	// account is the store's usage of a shared disk.
	account account
}

func newStore(w *World, rng stream) *simStore { return &simStore{Mem: store.NewMem(), w: w, rng: rng} }

// Crash wraps Mem.Crash.
func (st *simStore) Crash(rnd *rand.Rand) {
	st.Mem.Crash(rnd)
	st.measureAll()
}

// forgetReplies deletes the replies that are recorded for retries (mutation).
func (st *simStore) forgetReplies() {
	var b store.Batch
	for _, prefix := range [][]byte{{'p', 4, 'e'}, {'p', 3}} {
		end := append([]byte(nil), prefix...)
		end[len(end)-1]++
		b.DeleteRange(prefix, end)
	}
	_ = st.Mem.Commit(&b)
}

// stopAfter makes the nth change from now, and all later changes, fail.
func (st *simStore) stopAfter(n int) { st.left, st.failed = n, false }

// restart makes the store work again.
func (st *simStore) restart() { st.left, st.failed, st.cutting = 0, false, false }

func (st *simStore) change() error {
	if st.left > 0 {
		st.left--
		st.failed = st.left == 0
	}
	if st.failed {
		return errStoreFault
	}
	return nil
}

func (st *simStore) Commit(b *store.Batch) error {
	if err := st.change(); err != nil {
		return err
	}
	return st.Mem.Commit(b)
}

func (st *simStore) WriteObject(id uint64, off int64, data []byte) error {
	if err := st.change(); err != nil {
		return err
	}
	if st.noFiles > 0 && !st.exists(id) {
		if st.w.cfg.Mutation == LoseFile {
			return nil
		}
		return errNoFiles
	}
	if st.w.cfg.Mutation == ApplyTwice && st.w.chaos {
		st.repeat(id, off, data)
	}
	if a := &st.account; a.installing && !a.disk.room(uint64(len(data)), 1) {
		return errFull
	}
	defer st.measure(id)
	return st.Mem.WriteObject(id, off, data)
}

// exists reports whether an object has a file.
func (st *simStore) exists(id uint64) bool {
	_, err := st.Mem.SeekObject(id, 0, true)
	return err == nil
}

// repeat occasionally replays an earlier write, and saves a write to replay later.
func (st *simStore) repeat(id uint64, off int64, data []byte) {
	if st.stale != nil && st.rng.chance(0.05) {
		_ = st.stale()
		st.stale = nil
	}
	if st.stale == nil {
		data = append([]byte(nil), data...)
		st.stale = func() error { return st.Mem.WriteObject(id, off, data) }
	}
}

func (st *simStore) TruncateObject(id uint64, size int64) error {
	if err := st.change(); err != nil {
		return err
	}
	defer st.measure(id)
	return st.Mem.TruncateObject(id, size)
}

func (st *simStore) PunchObject(id uint64, off, length int64) error {
	if err := st.change(); err != nil {
		return err
	}
	defer st.measure(id)
	return st.Mem.PunchObject(id, off, length)
}

func (st *simStore) RemoveObject(id uint64) error {
	if err := st.change(); err != nil {
		return err
	}
	defer st.measure(id)
	return st.Mem.RemoveObject(id)
}

func (st *simStore) SyncObjects(ctx context.Context) error {
	if err := st.change(); err != nil {
		return err
	}
	if st.w.cfg.Mutation == SkipObjectSync {
		return nil
	}
	return st.Mem.SyncObjects(ctx)
}

func (st *simStore) FlushMeta(ctx context.Context) error {
	if err := st.change(); err != nil {
		return err
	}
	return st.Mem.FlushMeta(ctx)
}

func (st *simStore) InstallMeta(r io.Reader, last *store.Batch) error {
	if err := st.change(); err != nil {
		return err
	}
	err := st.Mem.InstallMeta(r, last)
	if err == nil {
		st.rotten = [2][]byte{}
	}
	return err
}

func (st *simStore) SeekObject(id uint64, off int64, hole bool) (int64, error) {
	if st.cutting && off > 0 {
		return 0, store.ErrNoData
	}
	at, err := st.Mem.SeekObject(id, off, hole)
	if st.cutting && hole && err == nil {
		at = min(at, 4096)
	}
	return at, err
}

// simFS is a simdisk.Disk that skips syncs under a mutation.
type simFS struct {
	*simdisk.Disk
	w *World
}

func (fs simFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil || fs.w.cfg.Mutation != SkipLogSync {
		return f, err
	}
	return &lazyFile{File: f, w: fs.w}, nil
}

func (fs simFS) Open(name string) (vfs.File, error)   { return fs.wrap(fs.Disk.Open(name)) }
func (fs simFS) Create(name string) (vfs.File, error) { return fs.wrap(fs.Disk.Create(name)) }
func (fs simFS) OpenOrCreate(name string) (vfs.File, error) {
	return fs.wrap(fs.Disk.OpenOrCreate(name))
}

// lazyFile skips every other Sync.
type lazyFile struct {
	vfs.File
	w     *World
	syncs int
}

func (f *lazyFile) skips() bool {
	f.syncs++
	return f.syncs%2 == 0 && f.w.chaos
}

func (f *lazyFile) Sync() error {
	if f.skips() {
		return nil
	}
	return f.File.Sync()
}

func (f *lazyFile) WriteVSync(bufs [][]byte, off int64) (int64, error) {
	if f.skips() {
		return f.WriteVAt(bufs, off)
	}
	return f.File.WriteVSync(bufs, off)
}
