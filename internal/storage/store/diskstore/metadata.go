package diskstore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"holdfast/internal/storage/store"
)

// metadata is the part of Disk that is stored in Pebble.
type metadata struct {
	fs  vfs.FS
	dir string
	opt Options
	db  *database
}

// databaseDir is the directory of the database, within that of the metadata.
const databaseDir = "db-1"

// formatVersion is the format of Pebble's files. Raising it is irreversible, so a release that
// supports the newer format must ship first.
const formatVersion = pebble.FormatFlushableIngestExcises

// minOpenTables is the least number of tables that Pebble may keep open, enough for about 5 GB of
// metadata. Opening a table costs several times as much as a lookup in it.
const minOpenTables = 500

// database is a reference-counted Pebble instance. The store and each open snapshot hold a
// reference, and the last release closes it.
type database struct {
	*pebble.DB
	refs  atomic.Int64
	dir   string
	files *closingFS

	staging       staging
	records       storeRecords
	spans         spanCache
	cache         *Cache
	credit        memTableCredit
	memTableBytes uint64 // Options.MemTableBytes
	space         footprint

	scannedKeys        atomic.Uint64 // see Scanned
	lookups, iterators atomic.Uint64 // see Misses

	failOnce sync.Once
	failure  error
	failed   chan struct{} // closed once failure is set

	// damage is the error that stopped compactions. One compaction hit a damaged block, and all
	// later compactions would too.
	damage   atomic.Pointer[error]
	onDamage func(error) // Options.OnDamage
	mayWait  func() bool // Options.mayWait

	scheduler scheduler
	opened    atomic.Bool // Pebble's Open has returned
}

// backgroundError records an error from a flush or compaction. Left alone, Pebble would retry
// forever. That is correct only if the host is out of space, in which case Options.OnFull has been
// called and writers wait.
func (d *database) backgroundError(err error) {
	if errors.Is(err, errStarved) {
		// Compactions pause until Collect resumes them.
		d.space.starvedAt.Store(new(time.Now()))
		return
	}
	if IsFull(err) && d.mayWait() {
		return
	}
	if !pebble.IsCorruptionError(err) {
		d.fail(err)
		return
	}

	// Damage stops only the compactions. The store goes on until checkBacklog fails it.
	err = store.Unreadable("compact metadata", err)
	if d.damage.CompareAndSwap(nil, &err) && d.onDamage != nil {
		d.onDamage(err)
	}
}

// maxSublevels is the number of level 0 sublevels that may accumulate after compactions have
// stopped. Each of them slows down every read.
const maxSublevels = 8

// checkBacklog fails the store if damage has stopped the compactions, and level 0 has reached
// maxSublevels.
func (d *database) checkBacklog() {
	if err := d.damage.Load(); err != nil && d.Metrics().Levels[0].Sublevels >= maxSublevels {
		d.fail(*err)
	}
}

// scheduler allows one compaction at a time, like Pebble's default, and none after a compaction has
// found damage or no space. The limit does not depend on the amount of pending work, so no periodic
// check is needed.
//
// It also allows none until the database is open. Pebble would start one partway through Open, and
// if Open then failed, for example on a full disk, the compaction would kill the process.
type scheduler struct {
	*pebble.ConcurrencyLimitScheduler
	db *database
}

func newScheduler(d *database) scheduler {
	// Despite its name, this is the ordinary limiter without the periodic check.
	limiter := pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	return scheduler{ConcurrencyLimitScheduler: limiter, db: d}
}

// Register implements pebble.CompactionScheduler.
func (s scheduler) Register(goroutines int, db pebble.DBForCompaction) {
	s.ConcurrencyLimitScheduler.Register(goroutines, limitedDB{DBForCompaction: db, db: s.db})
}

// start allows compactions, and starts one if Pebble has any waiting. It is called once the
// database is open, and again after each pause for lack of space.
func (s scheduler) start() {
	s.db.opened.Store(true)
	if waits, _ := s.db.GetWaitingCompaction(); !waits {
		return
	}

	granted, grant := s.TrySchedule()
	if !granted {
		return
	}
	if accepted := s.db.Schedule(grant); !accepted {
		grant.Done()
	}
}

// limitedDB is the database as the scheduler sees it.
type limitedDB struct {
	pebble.DBForCompaction
	db *database
}

// GetAllowedWithoutPermission implements pebble.DBForCompaction. It allows no compaction before the
// database is open, once it has failed, or after a compaction has found damage or no space.
func (l limitedDB) GetAllowedWithoutPermission() int {
	if !l.db.opened.Load() || !l.db.healthy() || l.db.space.starvedAt.Load() != nil {
		return 0
	}
	return l.DBForCompaction.GetAllowedWithoutPermission()
}

// fail records an error after which no more writes are accepted. A failing disk is treated as lost.
func (d *database) fail(err error) {
	// Pebble's syncs return bare errors, but the owner must be able to tell which disk has failed.
	_, fromKernel := errors.AsType[syscall.Errno](err)
	_, hasPath := errors.AsType[*os.PathError](err)
	if fromKernel && !hasPath {
		err = &os.PathError{Op: "update", Path: d.dir, Err: err}
	}

	d.failOnce.Do(func() {
		d.failure = err
		close(d.failed)
	})
}

// check returns the error of a flush or compaction, if there was one.
func (d *database) check() error {
	select {
	case <-d.failed:
		return d.failure
	default:
		return nil
	}
}

// healthy reports whether the database has neither failed nor found damage in a compaction.
func (d *database) healthy() bool { return d.check() == nil && d.damage.Load() == nil }

// release drops a reference, and closes the database if that was the last.
func (d *database) release() error {
	if d.refs.Add(-1) > 0 {
		return nil
	}

	defer d.credit.set(d.cache, 0)
	d.cache.stores.Add(-1)
	d.spans.clear()
	defer d.files.closeAll()
	return d.DB.Close()
}

type silentLogger struct{}

func (silentLogger) Infof(string, ...any)  {}
func (silentLogger) Errorf(string, ...any) {}

// Fatalf is called when Pebble cannot continue; it must not return. manifestFS keeps a failed write
// of the manifest from getting here.
func (silentLogger) Fatalf(format string, args ...any) {
	panic("store: pebble: " + fmt.Sprintf(format, args...))
}

func openMetadata(fs vfs.FS, dir string, opt Options) (*metadata, error) {
	m := &metadata{fs: fs, dir: dir, opt: opt}
	db, err := m.openDatabase()
	if err != nil {
		return nil, err
	}
	m.db = db
	return m, nil
}

// openDatabase opens or creates the database. Pebble creates missing directories durably.
func (m *metadata) openDatabase() (*database, error) {
	db := &database{dir: m.dir, failed: make(chan struct{}), onDamage: m.opt.OnDamage, mayWait: m.opt.mayWait}
	db.refs.Store(1)
	db.files = &closingFS{FS: m.fs}

	cache := m.opt.Cache
	if cache == nil {
		// Without calls of Collect, the memtables are taken from the cache.
		cache = NewCache(m.opt.CacheBytes + 2*int64(m.opt.MemTableBytes))
	}
	memTableBytes := int(m.opt.MemTableBytes)
	db.cache = cache
	db.memTableBytes = m.opt.MemTableBytes
	db.staging.init(memTableBytes)
	db.records.init(&cache.records)
	db.spans.init(cache, memTableBytes/2)

	fs := &manifestFS{
		FS:          spaceFS{FS: db.files, meta: m, db: db},
		db:          db,
		beforeFlush: m.opt.BeforeFlush,
		unsaved:     vfs.NewMem(),
	}
	options := &pebble.Options{
		FS:                    fs,
		Cache:                 cache.blocks,
		DisableWAL:            true, // the Raft log is the WAL
		FormatMajorVersion:    formatVersion,
		MemTableSize:          m.opt.MemTableBytes,
		L0CompactionThreshold: 4,
		L0StopWritesThreshold: math.MaxInt32, // spaceFS has its own limit: see stallSublevels
		MaxManifestFileSize:   1 << 20,       // the default would let it grow by 256 MiB on a full disk
		MaxOpenFiles:          max(m.opt.OpenFiles, minOpenTables),
		Logger:                silentLogger{},
		// Without a DataCorruption listener, Pebble would kill the process on finding damage. With
		// one, only the read that hit the damage fails.
		EventListener: &pebble.EventListener{
			BackgroundError: db.backgroundError,
			DataCorruption:  func(pebble.DataCorruptionInfo) {},
		},
	}
	db.space.listen(options.EventListener)
	if m.opt.OnFull != nil {
		options.MemTableStopWritesThreshold = max(stallMemTables, int(minStallBytes/m.opt.MemTableBytes))
	}

	db.scheduler = newScheduler(db)
	options.Experimental.CompactionScheduler = db.scheduler
	for i := range options.Levels {
		// Use Bloom filters for lookups of missing keys, most of which are names about to be
		// created.
		const bitsPerKey = 10
		options.Levels[i].FilterPolicy = bloom.FilterPolicy(bitsPerKey)
	}

	instance, err := pebble.Open(m.fs.PathJoin(m.dir, databaseDir), options)
	// manifestFS may have hidden a failure from Pebble.
	if err == nil && db.check() != nil {
		err = errors.Join(db.check(), instance.Close())
	}
	if err != nil {
		db.files.closeAll()
		return nil, fmt.Errorf("store: open metadata: %w", err)
	}

	db.DB = instance
	cache.stores.Add(1)
	db.scheduler.start()
	return db, nil
}

// FlushMeta implements Store.
func (m *metadata) FlushMeta(ctx context.Context) error { return m.db.flush(ctx) }

// flush makes all earlier commits durable.
func (d *database) flush(ctx context.Context) error {
	if err := d.check(); err != nil {
		return fmt.Errorf("store: flush metadata: %w", err)
	}
	if err := d.spill(); err != nil {
		return fmt.Errorf("store: flush metadata: %w", err)
	}
	flushed, err := d.AsyncFlush()
	if err != nil {
		return fmt.Errorf("store: flush metadata: %w", err)
	}

	select {
	case <-flushed:
		// manifestFS may have hidden a failure from Pebble.
		err = d.check()
	case <-d.failed:
		err = d.failure
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return fmt.Errorf("store: flush metadata: %w", err)
	}

	d.checkBacklog()
	return nil
}

// SnapshotMeta implements Store.
func (m *metadata) SnapshotMeta() (store.MetaSnapshot, error) {
	db := m.db
	// A Pebble snapshot would not include the commits that are still staged.
	if err := db.spill(); err != nil {
		return nil, fmt.Errorf("store: take a snapshot of metadata: %w", err)
	}
	db.refs.Add(1)
	return &metaSnapshot{db: db, snap: db.NewSnapshot()}, nil
}

func (m *metadata) close() error {
	flushErr := m.db.flush(context.Background())
	releaseErr := m.db.release()
	if err := errors.Join(flushErr, releaseErr); err != nil {
		return fmt.Errorf("store: close metadata: %w", err)
	}
	return nil
}

type metaSnapshot struct {
	db   *database
	snap *pebble.Snapshot
}

func (s *metaSnapshot) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	iterator, err := s.snap.NewIter(&pebble.IterOptions{LowerBound: lo, UpperBound: hi})
	if err != nil {
		return store.Unreadable("scan", err)
	}
	iterate(iterator, fn) // closeIterator reports any error
	return closeIterator(iterator)
}

func (s *metaSnapshot) Close() error { return errors.Join(s.snap.Close(), s.db.release()) }
