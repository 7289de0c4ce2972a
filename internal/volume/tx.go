package volume

import (
	"cmp"
	"fmt"
	"slices"
	"sync"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// Tx is one request's access to the volume: read-only in Read and View, read-write in Apply. It is
// not safe for concurrent use.
//
// Methods that take a *Cred check permissions as POSIX requires (uid 0 passes; nil passes
// everything). Returned inodes are immutable; a method that changes an inode creates a new one.
// Methods that take an *Inode use its current state, so an older pointer is fine. The volume's lock
// is held while a Tx runs, so the caller must not call Volume methods that take the lock (Exports,
// View, ...).
type Tx struct {
	v            *Volume
	store        store.Store
	writable     bool
	now          int64
	index        uint64
	updatesAtime bool   // the Tx serves a client's read, which updates access times
	clientID     uint64 // see SetClient
	bytesRead    uint32 // see Request.BytesRead
	// internal is set for the volume's own work, to which quotas and mirrors do not apply.
	internal bool
	yielder  yielder                         // the store of a Tx that serves a client's read
	onWrite  func(n *Inode, off, end uint64) // see WriteGrows
	// records holds those under prefixVersion, prefixChanged, prefixJob and prefixOrigin.
	records store.Overlay

	// The following fields are used only in Apply. They hold the changes so far, which shadow the
	// published state.
	room        Room
	omitted     bool // the entry lacks the data of its WRITE
	entry       []byte
	state       state
	inodes      map[Ino]*Inode // nil: gone
	dirents     map[direntID]direntChange
	direntCache map[direntID]direntChange // cache of records read from the store, because a name is looked up before it is changed
	inline      map[Ino][]byte            // nil: gone
	orphans     map[Ino]bool              // false: no longer an orphan
	xattrs      map[xattrID][]byte        // nil: gone
	datasets    map[Ino]*dataset          // nil: gone
	counters    map[counterKey]Usage
	effort      int         // the records that mappers have changed or looked at
	working     *bool       // the new value of Volume.HasWork, if it is known
	batch       store.Batch // everything else
	exports     []Export
	handles     *Handles
	random      uint64 // the entry's random number
	notes       []byte // Entry.Notes
	space       *FSStat
	bulk        []byte      // Entry.Bulk
	blocks      content.Txn // also used by readers
	opsDone     int         // blocks.Ops[:opsDone] have run
	// damage is the first read that met damaged or missing blocks.
	damage *BlockError
	err    error
}

type direntID struct {
	dir    Ino
	cookie uint64
}

type direntChange struct {
	dirent
	gone bool
}

// noStore is the empty store that is read while a volume has no valid state.
var noStore store.Store = store.NewMem()

var txPool = sync.Pool{New: func() any { return new(Tx) }}

// readTx returns a read-only Tx. mu must be held until endRead.
func (v *Volume) readTx(now int64) *Tx {
	tx := txPool.Get().(*Tx)
	tx.v, tx.index, tx.now = v, v.state.applied, cmp.Or(now, v.state.lastTime)
	tx.state.losses = v.state.losses
	if v.valid {
		tx.readFrom(v.store)
	} else {
		tx.readFrom(noStore)
	}
	return tx
}

func (tx *Tx) readFrom(s store.Store) {
	tx.store = s
	tx.records.Reset(s)
	tx.blocks.Begin(s, tx.v.packs, tx.index, tx.v.missing.Load())
}

func (v *Volume) endRead(tx *Tx) {
	*tx = Tx{}
	txPool.Put(tx)
}

// begin prepares the apply Tx for an entry. mu must be held.
func (tx *Tx) begin(v *Volume, index uint64, e *Entry, entry []byte) {
	if tx.inodes == nil {
		tx.inodes, tx.dirents = map[Ino]*Inode{}, map[direntID]direntChange{}
		tx.inline, tx.orphans = map[Ino][]byte{}, map[Ino]bool{}
		tx.direntCache, tx.xattrs = map[direntID]direntChange{}, map[xattrID][]byte{}
		tx.datasets, tx.counters = map[Ino]*dataset{}, map[counterKey]Usage{}
	}
	clear(tx.inodes)
	clear(tx.dirents)
	clear(tx.direntCache)
	clear(tx.inline)
	clear(tx.orphans)
	clear(tx.xattrs)
	clear(tx.datasets)
	clear(tx.counters)
	tx.records.Reset(v.store)
	tx.internal, tx.working = e.Kind != EntryCall && e.Kind != EntryCommand, nil
	tx.effort, tx.notes = 0, e.Notes
	tx.blocks.Begin(v.store, v.packs, index, v.missing.Load())
	tx.blocks.OnWrite = v.onWrite
	tx.batch.Reset()
	tx.v, tx.store, tx.writable, tx.index = v, v.store, true, index
	tx.state, tx.room, tx.omitted, tx.entry = v.state, e.Room, e.Omitted.Len > 0, entry
	tx.state.logged += uint64(len(entry))
	tx.state.applied = index
	tx.state.lastTime = tx.state.timeOf(e)
	tx.now = tx.state.lastTime
	tx.exports, tx.handles, tx.random, tx.space = v.exports, v.handles, e.Random, nil
	tx.bulk = e.Call.Args[e.Bulk.Off:][:e.Bulk.Len]
	tx.opsDone, tx.damage, tx.err, tx.clientID = 0, nil, nil, 0
}

// fail records a disk error. In Apply it stops the replica; a reader gets ErrIO.
func (tx *Tx) fail(doing string, err error) Errno {
	if tx.err == nil {
		tx.err = fmt.Errorf("%s: %w", doing, err)
	}
	return ErrIO
}

// recordsErrno returns the outcome of the preceding calls to package content and to tx.records.
func (tx *Tx) recordsErrno() Errno {
	if err := cmp.Or(tx.err, tx.blocks.Err(), tx.records.Err()); err != nil {
		return tx.fail("map file data", err)
	}
	return OK
}

// corrupt records that a record cannot be decoded, or contradicts another.
func (tx *Tx) corrupt(what string, key []byte) Errno {
	return tx.fail("read "+what, fmt.Errorf("%w: key %x", errCorrupt, key))
}

// unlocked calls wait with the volume's lock released; it is used for blocking I/O on file data. It
// reacquires the lock even after a panic, because the caller's deferred unlock would otherwise
// crash the process.
func (tx *Tx) unlocked(wait func()) {
	if mu := &tx.v.mu; tx.writable {
		mu.Unlock()
		defer mu.Lock()
	} else {
		mu.RUnlock()
		defer mu.RLock()
	}
	wait()
}

// Volume returns the volume that the Tx works on.
func (tx *Tx) Volume() *Volume { return tx.v }

// SetClient sets the ID of the NFSv4 client that sent the request.
func (tx *Tx) SetClient(id uint64) { tx.clientID = id }

// Client returns the ID set by SetClient, or 0 for clients of other protocols.
func (tx *Tx) Client() uint64 { return tx.clientID }

// ReadOnly reports whether the Tx may not change anything.
func (tx *Tx) ReadOnly() bool { return !tx.writable }

// Now returns the time of the request in Unix nanoseconds. In Apply, later requests have later
// times, unless a leader's clock was stepped back by more than clockSkew in between.
func (tx *Tx) Now() int64 { return tx.now }

// Index returns the log index of the entry being applied. In a read-only Tx, it returns the applied
// index.
func (tx *Tx) Index() uint64 { return tx.index }

// Version returns the cluster version, which gates changes in the behavior of commands.
func (tx *Tx) Version() uint32 {
	if tx.writable {
		return tx.state.version
	}
	return tx.v.state.version
}

// Exports returns the replicated export table, sorted by path. It must not be changed.
func (tx *Tx) Exports() []Export {
	if tx.writable {
		return tx.exports
	}
	return tx.v.exports
}

// Handles returns the codec for the volume's file handles.
func (tx *Tx) Handles() *Handles {
	if tx.writable {
		return tx.handles
	}
	return tx.v.handles
}

// FSStat holds the values reported by FSSTAT, FSINFO and the file-system-wide attributes.
type FSStat struct {
	TotalBytes, FreeBytes, AvailBytes uint64
	TotalFiles, FreeFiles             uint64
}

// maxFiles is the nominal number of inodes; the real limit is space. 32-bit programs cannot read a
// larger number.
const maxFiles = 1<<32 - 1

// files returns the nominal number of inodes, and how many of them are free.
func (s *state) files() (total, free uint64) {
	return maxFiles, maxFiles - min(s.inodes, maxFiles)
}

// ReplicatedSpace returns the bytes of the last EntrySpace.
func (tx *Tx) ReplicatedSpace() FSStat { return tx.v.space }

// FSStat returns space statistics. They are based on the volume's limit if it has one, and
// otherwise on the host. Host statistics are live in a read Tx, and come from the last EntrySpace
// in Apply.
func (tx *Tx) FSStat() FSStat {
	if tx.writable {
		return tx.state.applyLimit(tx.hostSpace())
	}
	return tx.v.state.applyLimit(tx.hostSpace())
}

func (tx *Tx) hostSpace() FSStat {
	if tx.writable {
		s := tx.v.space
		s.TotalFiles, s.FreeFiles = tx.state.files()
		return s
	}
	var s FSStat
	s.TotalFiles, s.FreeFiles = tx.v.state.files()
	free, total, err := tx.store.Space()
	if err != nil {
		free, total = tx.v.space.FreeBytes, tx.v.space.TotalBytes
	}
	if room := tx.v.capacity.Load(); room != nil {
		free, total = min(free, room.Free), min(total, room.Total)
		s.AvailBytes = min(free, room.Available)
		if room.FewInodes && room.Inodes < s.FreeFiles {
			s.TotalFiles, s.FreeFiles = s.TotalFiles-s.FreeFiles+room.Inodes, room.Inodes
		}
	} else {
		s.AvailBytes = free
	}
	s.TotalBytes, s.FreeBytes = total, free
	return s
}

// Capacity describes the space available on the other replicas. The fullest replica limits growth.
type Capacity struct {
	Free, Total uint64 // bytes on the replica with the least free space
	// Available is the number of bytes by which the volume can grow.
	Available uint64
	// Inodes is the number of additional non-inline files that the hosts can store. It is valid
	// only if FewInodes is set, which means that the hosts have an inode limit.
	Inodes    uint64
	FewInodes bool
}

// SetCapacity sets the limits used to compute the free space reported to clients. By default,
// clients see the free space of this replica's disk. Apply is unaffected, because it uses only the
// replicated statistics.
func (v *Volume) SetCapacity(r Capacity) { v.capacity.Store(&r) }

// checkWritable returns ErrROFS in a read-only Tx, or if one of the inodes is immutable. A request
// runs in a read-only Tx if Program.Mutates reported that it changes nothing.
func (tx *Tx) checkWritable(inodes ...*Inode) Errno {
	if !tx.writable || slices.ContainsFunc(inodes, tx.Immutable) {
		return ErrROFS
	}
	return OK
}
