package wal

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"holdfast/internal/storage/vfs"
)

// Defaults and limits of Options.
const (
	DefaultSegmentBytes = 64 << 20
	DefaultCacheBytes   = 16 << 20
	DefaultSpares       = 16 // 1 GiB, which a busy volume logs between two checkpoints

	MinSegmentBytes = 16 << 10
	MaxSegmentBytes = 1 << 31 // offsets in a segment are kept in 32 bits
)

// Options are the settings of a Log. Zero values select the defaults.
type Options struct {
	// SegmentBytes is the size of new segments, rounded up to whole pages.
	SegmentBytes int64
	// FirstBytes, if less than SegmentBytes, is the size of the first two segments. Each later
	// segment doubles in size up to SegmentBytes, as far as LimitBytes allows, so a lightly used
	// log takes little disk space. Only an entry that, without its bulk, fits a segment of
	// FirstBytes is sure to be accepted.
	FirstBytes int64
	// CacheBytes bounds the memory used by recent entries. A negative value disables the cache.
	CacheBytes int64
	// Memory, if not nil, bounds the combined memory use of this log and other logs.
	Memory *Memory
	// Spares is the number of former segments kept for reuse. A negative value keeps none.
	Spares int
	// NoGoroutines makes the Log start no goroutines: Append prepares the next segment on demand,
	// and writes a pack after its frame. It is for simulations, which must be deterministic.
	NoGoroutines bool
	// Bulk returns the part of a normal entry's data that goes into a pack. n must be a multiple of
	// 4096. If it is 0 or out of range, or if Bulk is nil, the whole entry goes into a segment.
	// Existing packs are read regardless.
	Bulk func(data []byte) (off, n int)
	// CacheBulk, if not nil, reports whether the bulk of an entry should be written through the
	// page cache because it is likely to be read soon. Any bulk that is written together with it
	// then goes there too. It is never called concurrently, and must not call the Log.
	CacheBulk func(data []byte) bool
	// Rand returns the random numbers used as segment salts and pack IDs. The default is the
	// runtime's unpredictable generator. It is never called concurrently.
	Rand func() uint64
	// Now is the clock for Stats and MaxBacklogAge; nil: time.Now.
	Now func() time.Time
}

func (o *Options) setDefaults() error {
	o.SegmentBytes = cmp.Or(o.SegmentBytes, DefaultSegmentBytes)
	o.SegmentBytes = roundUp(o.SegmentBytes, pageBytes)
	if o.SegmentBytes < MinSegmentBytes || o.SegmentBytes > MaxSegmentBytes {
		return fmt.Errorf("wal: segments of %d bytes: must be %d to %d",
			o.SegmentBytes, MinSegmentBytes, int64(MaxSegmentBytes))
	}

	o.FirstBytes = cmp.Or(o.FirstBytes, o.SegmentBytes)
	o.FirstBytes = roundUp(max(o.FirstBytes, MinSegmentBytes), pageBytes)
	o.FirstBytes = min(o.FirstBytes, o.SegmentBytes)

	o.CacheBytes = cmp.Or(o.CacheBytes, DefaultCacheBytes)
	o.Spares = cmp.Or(o.Spares, DefaultSpares)
	if o.Rand == nil {
		o.Rand = rand.Uint64
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return nil
}

// Log is the Raft log of one replica. One goroutine appends; all methods may be called
// concurrently.
//
// Raft counts what Append has accepted toward a majority, and the state machine has no log of its
// own. Both rely on these invariants:
//
//  1. When Append returns nil, its batch and all earlier ones are durable, payloads included,
//     unless the batch waives that. A new term or vote cannot waive it.
//  2. The log has exactly the entries in (trunc, lastIndex], each at one place in one segment, and
//     the commit index does not exceed lastIndex. checkEntries rejects gaps and the replacement of
//     committed entries. publish changes the index in one step, after the write.
//  3. The cache is a suffix of those entries, so a reader gets the same from memory as from disk.
//     Whatever cuts the index cuts the cache while it still holds mu.
//  4. The log holds every pack that one of its entries refers to. A pack or segment is released
//     only after the frame that makes it unnecessary is durable (truncateTo, resetTo).
//  5. No frame claims that more is durable than is: syncedEnd passes a frame only after a sync.
//     Recovery tells a torn write from damage by that claim; see "What recovery may conclude" in
//     doc.go.
//
// Two ways to keep going after trouble would break the first. A failed sync is not retried, because
// the retry can succeed without the data (see fail). And recovery does not end the log at the first
// bad frame, because that would silently drop acknowledged entries if the frame was damaged.
//
// invariants.go asserts 1 to 4 as far as memory shows them. The crash tests check the disk.
//
// # Locks
//
// writeMu serializes writers and guards the active segment's write state; it is held across I/O.
// Only Sync lets go of it during a sync, and holds syncMu instead, which it takes under writeMu.
// dirMu guards spares and the names of segments. mu guards the state visible to readers (index,
// cache, hard state) and is never held across I/O. The lock order is writeMu, dirMu, mu. A reader
// uses a segment or pack without a lock. If the file is released in the meantime, the read may
// fail, and the reader then finds that the log no longer has the file.
type Log struct {
	fs   vfs.FS
	dir  string
	opts Options

	// writeMu is held while a frame is written.
	writeMu            sync.Mutex
	active             *segment    // the last of segs; frames go here
	direct             *vfs.Direct // direct writer for active; nil after any other kind of write
	end                int64       // end of the frames in active
	syncedEnd          int64       // active is durable up to this offset
	prevEnd            int64       // end of the frames in the segment before active
	needsNewSegment    bool        // the next frame goes to a new segment
	partialFrame       bool        // a write failed for lack of space and may have left a partial frame at offset end
	endsWithCloseFrame bool        // the last frame on disk has flagClosed
	batchWantsCache    bool        // Batch.Cached of the last append
	buffering          bool        // the append in progress is left for Sync
	backlog            backlog
	header             []byte   // scratch: frame header and descriptors
	gather             [][]byte // scratch: the buffers of a write
	locs               []loc    // scratch: the entries of a frame
	nextRequested      bool     // the next segment has been requested
	packer             *packer  // the active pack, or nil

	flushMu sync.Mutex // serializes Sync, so that a second caller does not hold up appends
	syncMu  sync.Mutex // held while the active segment and pack are synced

	randMu sync.Mutex // serializes Options.Rand; dirMu may be held for too long

	// dirMu guards the names in the directory, and spares.
	dirMu          sync.Mutex
	spares         []spare
	nextSpare      uint64 // number for the next spare's name; never in use
	reservedSpares int    // number of spares reserved for the append in progress

	limit             atomic.Int64 // see LimitBytes; 0: none
	grownSegmentBytes atomic.Int64 // see newSegmentBytes; changed with writeMu and dirMu held

	spareCount atomic.Int32 // len(spares), for Stats, which must not wait for a disk

	// pageCacheBytesLeft is the number of bytes that must still be written through the page cache
	// rather than directly. Complete raises it whenever it has to read from disk.
	pageCacheBytesLeft atomic.Int64

	appendWaiting atomic.Bool // an append is waiting for the segment that is being prepared

	requests chan uint64        // sequence numbers of segments to prepare; nil with NoGoroutines
	prepared chan prepareResult // results of the requests
	done     chan struct{}      // closed when the preparing goroutine has exited

	accounted cacheUsage // as accounted in Options.Memory; guarded by Memory.mu

	// mu guards the following fields; it is never held across I/O.
	mu        sync.RWMutex
	err       error // the Log is unusable
	segs      []*segment
	trunc     point // the log starts after this point
	lastIndex uint64
	terms     termRuns
	bulks     bulks
	packs     map[uint64]*pack // the packs that the log holds, by ID
	hard      raftpb.HardState
	cache     cache
	stats     Stats
}

// Stats holds statistics for status and metrics.
type Stats struct {
	FirstIndex, LastIndex uint64
	Segments              int   // in use, the active one included
	SegmentBytes          int64 // disk space of the segments in use
	Packs                 int   // held by the log
	PackBytes             int64 // disk space of the packs, which other links to them may share
	Spares                int   // former segments kept for reuse
	SpareBytes            int64 // size of each spare, and of new segments
	NextBytes             int64 // disk space of the segment prepared in advance
	FirstBytes            int64 // size of the smallest segments
	CacheBytes            int64 // data of entries held in memory
	Appends               uint64
	AppendedBytes         uint64 // written, frame headers included
	Syncs                 uint64
	LastSync              time.Duration // duration of the last sync, including the write if they were one call
}

// DiskBytes returns the disk space used by the log, excluding NextBytes, which is never released.
func (s *Stats) DiskBytes() int64 {
	return s.SegmentBytes + s.PackBytes + int64(s.Spares)*s.SpareBytes
}

// Open opens the log in dir, creating it if necessary, and recovers from any crash. It returns a
// CorruptError if durable data has been lost, and a VersionError if the log has another format.
// Only one Log may have a directory open.
func Open(fsys vfs.FS, dir string, opts Options) (*Log, error) {
	if err := opts.setDefaults(); err != nil {
		return nil, err
	}
	if err := vfs.MkdirDurable(fsys, dir); err != nil {
		return nil, fmt.Errorf("wal: create %s: %w", dir, err)
	}

	log, err := recoverLog(fsys, dir, opts)
	if err != nil {
		return nil, err
	}

	if !opts.NoGoroutines {
		log.requests = make(chan uint64, 1)
		log.prepared = make(chan prepareResult, 1)
		log.done = make(chan struct{})
		go log.prepareLoop()
		log.requestNext()
	}
	return log, nil
}

// Close makes everything durable, marks the log as closed and releases the files. The Log is
// unusable afterwards.
func (l *Log) Close() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if errors.Is(l.Err(), ErrClosed) {
		return nil
	}

	var err error
	if l.Err() == nil {
		err = l.writeClosed()
	}
	l.closeDirect()
	l.sealPack()

	if unused := l.stopPreparing(); unused != nil {
		err = errors.Join(err, unused.file.Close())
	}

	l.mu.Lock()
	if l.err == nil {
		l.err = ErrClosed
	}
	l.mu.Unlock()

	if memory := l.opts.Memory; memory != nil {
		memory.remove(l)
	}
	closeErr := l.closeFiles()
	return errors.Join(err, closeErr)
}

// stopPreparing ends prepareLoop, and returns the segment that it has prepared in advance, or nil.
// The caller must close that segment's file. writeMu must be held.
func (l *Log) stopPreparing() *segment {
	if l.requests == nil {
		return nil
	}
	close(l.requests)
	<-l.done

	if !l.nextRequested {
		return nil
	}
	result := <-l.prepared
	return result.seg
}

// writeClosed appends a frame with flagClosed, which proves to the next Open that no earlier frame
// is torn.
func (l *Log) writeClosed() error {
	// The sync comes first, so that the final frame can state that all others are durable.
	if err := l.sync(); err != nil {
		return err
	}
	if l.endsWithCloseFrame {
		return nil // Nothing was written since the log was last closed.
	}

	l.mu.RLock()
	final := frame{hard: l.hard, trunc: l.trunc, flags: flagClosed}
	l.mu.RUnlock()
	if _, err := l.write(final, true /* durable */); err != nil {
		return err
	}
	l.endsWithCloseFrame = true
	return nil
}

func (l *Log) closeFiles() error {
	l.dirMu.Lock()
	defer l.dirMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()

	var errs []error
	for _, s := range l.segs {
		errs = append(errs, s.file.Close())
	}
	for _, s := range l.spares {
		errs = append(errs, s.file.Close())
	}

	l.segs = nil
	l.spares = nil
	return errors.Join(errs...)
}

// Err returns why the Log is unusable, or nil.
func (l *Log) Err() error {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.err
}

// fail makes the Log unusable. After a failed write or sync, the page cache may differ from the
// disk in unknown ways, and a retry may falsely succeed. Only a new Open, which rewrites the data,
// can continue safely.
func (l *Log) fail(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.err = &failure{cause: err}
	}
	return l.err
}

// Stats returns the current statistics.
func (l *Log) Stats() Stats {
	l.mu.RLock()
	defer l.mu.RUnlock()

	stats := l.stats
	stats.FirstIndex = l.trunc.index + 1
	stats.LastIndex = l.lastIndex
	stats.Segments = len(l.segs)
	for _, seg := range l.segs {
		stats.SegmentBytes += seg.size
	}

	stats.Packs = len(l.packs)
	stats.PackBytes = l.packBytesLocked()
	stats.Spares = int(l.spareCount.Load())
	stats.SpareBytes = l.newSegmentBytes()
	if !l.opts.NoGoroutines {
		stats.NextBytes = stats.SpareBytes
	}
	stats.FirstBytes = l.opts.FirstBytes
	stats.CacheBytes = l.cache.bytes
	return stats
}
