package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/storage/store"
	"holdfast/internal/storage/vfs"
	"holdfast/internal/storage/vfs/simdisk"
	"holdfast/internal/storage/wal"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// errStoreFault is returned by a store that was told to fail.
var errStoreFault = errors.New("sim: the store's disk fails")

// errNoFiles is returned by a store that has no space for another file.
var errNoFiles = fmt.Errorf("sim: make an object: %w", syscall.ENOSPC)

// simStore is a store.Mem that fails on demand and returns wrong results under a mutation.
type simStore struct {
	*store.Mem
	world *World
	rng   stream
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
	// cutting hides the records of blocks from snapshots (mutation).
	cutting bool
	// log is the log of the process that uses the store, or nil.
	log *wal.Log
	// repairing and settling are set during Blocks.Take and Blocks.Settle.
	repairing, settling bool
	lastWrite           pastWrite
	repairs             map[objectOffset]bool // see repairNoter
	// scars counts the faults that have damaged file data. A scrub has repaired the first healed.
	scars, healed int
	healFiles     *simdisk.Disk // holds the healer's state
	// kept holds the blocks that the store had before an unfinished snapshot.
	kept map[blockID]blockState
	// account is the store's usage of a shared disk.
	account account
}

// pastWrite is a write to an object, with the bytes that it replaced.
type pastWrite struct {
	object uint64
	off    int64
	old    []byte
}

func newStore(world *World, rng stream) *simStore {
	return &simStore{Mem: store.NewMem(), world: world, rng: rng}
}

// Crash wraps Mem.Crash.
func (st *simStore) Crash(rnd *rand.Rand) {
	st.Mem.Crash(rnd)
	st.measureAll()
}

// forgetReplies deletes the replies that are recorded for retries (mutation).
func (st *simStore) forgetReplies() {
	const slotTable = locks.ProtocolKeys + 3 // keySlot in package nfs4/state

	var batch store.Batch
	// The second byte of each prefix selects the state of the NFSv4 or the NFSv3 program.
	for _, prefix := range [][]byte{{schema.PrefixProgram, 4, slotTable}, {schema.PrefixProgram, 3}} {
		end := append([]byte(nil), prefix...)
		end[len(end)-1]++
		batch.DeleteRange(prefix, end)
	}
	_ = st.Mem.Commit(&batch)
}

// stopAfter makes the nth change from now, and all later changes, fail.
func (st *simStore) stopAfter(n int) {
	st.left = n
	st.failed = false
}

// restart makes the store work again.
func (st *simStore) restart() {
	st.left = 0
	st.failed = false
	st.cutting = false
}

// change counts a change of the store, and returns an error if it must fail; see stopAfter.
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

func (st *simStore) Stage(batch *store.Batch) error { return st.Commit(batch) }

func (st *simStore) Commit(batch *store.Batch) error {
	if err := st.change(); err != nil {
		return err
	}

	if mutation := st.world.cfg.Mutation; slices.ContainsFunc(batch.Ops, mutation.loses) {
		batch = &store.Batch{Ops: slices.DeleteFunc(slices.Clone(batch.Ops), mutation.loses)}
	}
	return st.Mem.Commit(batch)
}

// checkReleased checks that an object may be changed. On a real disk, a pack is the very file that
// the log reads its entries from.
func (st *simStore) checkReleased(id uint64) {
	pack, isPack := content.IsPack(id)
	if !isPack || st.repairing {
		return
	}
	if st.log != nil && st.log.Holds(pack) {
		st.world.fail("pack %x is changed while the log holds it", pack)
	}
}

// leaks reports whether an object's space is not to be freed (mutation).
func (st *simStore) leaks(id uint64) bool {
	_, pack := content.IsPack(id)
	return pack && st.world.cfg.Mutation == SkipSweep
}

func (st *simStore) WriteObject(id uint64, off int64, data []byte) error {
	// Only a repair may write to a pack that the log still holds.
	at := objectOffset{id: id, off: off}
	if st.repairs[at] {
		delete(st.repairs, at)
	} else {
		st.checkReleased(id)
	}

	return st.write(id, off, data)
}

func (st *simStore) ShareObject(id uint64, off int64, data []byte, _ string) error {
	st.world.stats.Packed++
	return st.write(id, off, data)
}

// write writes to an object, subject to the faults. It saves the old bytes for drawDamage.
func (st *simStore) write(id uint64, off int64, data []byte) error {
	if err := st.change(); err != nil {
		return err
	}
	if st.noFiles > 0 && !st.exists(id) {
		if st.world.cfg.Mutation == LoseFile {
			return nil
		}
		return errNoFiles
	}

	if st.world.cfg.Mutation == ApplyTwice && st.world.chaos {
		st.repeat(id, off, data)
	}

	old := slices.Grow(st.lastWrite.old[:0], len(data))[:len(data)]
	st.lastWrite = pastWrite{object: id, off: off, old: old}
	_ = st.Mem.ReadObject(id, off, st.lastWrite.old)

	defer st.measure(id)
	return st.Mem.WriteObject(id, off, data)
}

// exists reports whether an object has a file.
func (st *simStore) exists(id uint64) bool {
	_, err := st.Mem.SeekObject(id, 0, true /* hole */) // the end of an object counts as a hole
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
	st.checkReleased(id)
	if err := st.change(); err != nil || st.leaks(id) {
		return err
	}

	defer st.measure(id)
	return st.Mem.TruncateObject(id, size)
}

func (st *simStore) PunchObject(id uint64, off, length int64) error {
	st.checkReleased(id)
	if err := st.change(); err != nil || st.leaks(id) {
		return err
	}

	defer st.measure(id)
	return st.Mem.PunchObject(id, off, length)
}

func (st *simStore) RemoveObject(id uint64) error {
	if !interrupted(st) { // an installation drops its links to stray packs, and then the whole log
		st.checkReleased(id)
	}
	if err := st.change(); err != nil || st.leaks(id) {
		return err
	}

	defer st.measure(id)
	return st.Mem.RemoveObject(id)
}

func (st *simStore) SyncObjects(ctx context.Context) error {
	if err := st.change(); err != nil {
		return err
	}
	if mutation := st.world.cfg.Mutation; mutation == SkipObjectSync || (mutation == SettleWithoutSync && st.settling) {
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

// simFS is a simdisk.Disk that skips syncs under a mutation.
type simFS struct {
	*simdisk.Disk
	world *World
}

// wrap passes on the results of Open or Create. Under SkipLogSync, it makes the file skip syncs.
func (fs simFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil || fs.world.cfg.Mutation != SkipLogSync {
		return f, err
	}
	return &lazyFile{File: f, world: fs.world}, nil
}

func (fs simFS) Open(name string) (vfs.File, error)   { return fs.wrap(fs.Disk.Open(name)) }
func (fs simFS) Create(name string) (vfs.File, error) { return fs.wrap(fs.Disk.Create(name)) }

// lazyFile skips every other Sync.
type lazyFile struct {
	vfs.File
	world *World
	syncs int
}

func (f *lazyFile) skips() bool {
	f.syncs++
	return f.syncs%2 == 0 && f.world.chaos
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
