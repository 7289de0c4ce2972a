package txn

import (
	"cmp"
	"fmt"
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/invariants"
	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Tx reads the records of a volume, and collects the changes of one log entry. It is not safe
// for concurrent use.
type Tx struct {
	Dirents  Dirents
	Datasets Datasets
	Space    Space
	Jobs     Jobs
	Switch   Switch

	Base         *Base
	Store        store.Store
	Writable     bool
	Now          int64
	Index        uint64
	UpdatesAtime bool // the Tx serves a client's read, which updates access times
	// Internal is set for the volume's own work, to which quotas and mirrors do not apply.
	Internal   bool
	yielder    yielder    // the store of a Tx that serves a client's read
	applyStore cacheFirst // the store of a Tx that applies an entry
	// Records holds those under PrefixVersion, PrefixChanged, PrefixJob, PrefixOrigin,
	// PrefixFormer, KeyWork and ReclaimKey.
	Records store.Overlay
	Blocks  content.Txn
	Arena   store.Arena // for keys and values
	Err     error       // see Fail
	// Audit holds the records for the audit log. Commit stores them.
	Audit []schema.AuditRecord
	// parentSteps counts the work of subtree checks.
	parentSteps int

	// The following fields are used only for a log entry. They hold its inputs, and the changes so
	// far, which shadow the published state. Of these, a read-only Tx has only State.Losses and
	// State.Version.
	Clients Clients
	Entry   []byte
	Random  uint64 // the entry's random number
	State   schema.State
	Inodes  map[schema.Ino]*schema.Inode // nil: gone
	Inline  map[schema.Ino][]byte        // nil: gone
	Orphans map[schema.Ino]bool          // false: no longer an orphan
	Xattrs  map[XattrID][]byte           // nil: gone
	exports []schema.Export
	handles *schema.Handles
	Batch   store.Batch // everything else

	// XattrWork is the size of the extended attributes that the entry has copied or dropped; see
	// Overloaded.
	XattrWork int
}

// connect points the parts of the Tx back at it.
func (tx *Tx) connect(base *Base) {
	tx.Dirents.tx = tx
	tx.Datasets.tx = tx
	tx.Space.tx = tx
	tx.Jobs.tx = tx
	tx.Switch = Switch{tx: tx, Predecessor: base.Predecessor.Load()}
}

// Clients is the protocol state that a change to a file must respect.
type Clients interface {
	// BreakDelegations is called before inode, which may be nil, changes. Any result other than OK
	// means that the request must change nothing, and be retried.
	BreakDelegations(inode *schema.Inode) nfsstatus.Status
	// InUse reports whether a client has the file open.
	InUse(ino schema.Ino) bool
	// Retains reports whether a file that has lost its last name must stay although it is not
	// known to be in use.
	Retains(ino schema.Ino) bool
}

// noStore is the empty store that is read while a volume has no valid state.
var noStore store.Store = store.NewMem()

// PutExports replaces the export table.
func (tx *Tx) PutExports(table []schema.Export) {
	next := tx.handles.With(table)
	tx.markChangedSubtrees(next, table)
	tx.exports = table
	tx.handles = next
	tx.Batch.Set(schema.KeyExports, schema.EncodeExportTable(table))
	tx.Base.Datasets.pinned = nil // This cache depends on the exports.
	tx.Switch.noteExports()
}

// SetSecret makes value the volume's secret. All earlier file handles become stale.
func (tx *Tx) SetSecret(value []byte) error {
	if len(value) != len(schema.Secret{}) {
		return fmt.Errorf("%w: a secret of %d bytes", schema.ErrBadEntry, len(value))
	}

	secret := schema.Secret(value)
	tx.Batch.Set(schema.KeySecret, secret[:])
	tx.handles = schema.NewHandles(&secret, tx.exports)
	return nil
}

// BeginRead makes a zero Tx a read-only one. If now is 0, its time is that of the last entry.
func (tx *Tx) BeginRead(base *Base, now int64) {
	tx.connect(base)
	tx.Base = base
	tx.Index = base.State.Applied
	tx.Now = cmp.Or(now, base.State.LastTime)
	tx.State.Losses = base.State.Losses
	tx.State.Version = base.State.Version

	if base.Valid {
		tx.readFrom(base.Store)
	} else {
		// The records may be partly installed, so the Tx must find nothing.
		tx.readFrom(noStore)
	}
}

// Scratch is the memory of a read-only Tx that is worth keeping for its next use.
type Scratch struct {
	arena store.Arena
	visit func(key, value []byte) bool
}

// Scratch returns the argument for Reuse.
func (tx *Tx) Scratch() Scratch { return Scratch{arena: tx.Arena, visit: tx.yielder.visit} }

// Reuse gives a Tx that has been zeroed its own memory back.
func (tx *Tx) Reuse(scratch Scratch) {
	tx.Arena = scratch.arena
	tx.yielder.visit = scratch.visit
}

// readFrom directs all reads of a read-only Tx to source.
func (tx *Tx) readFrom(source store.Store) {
	tx.Store = source
	tx.Records.Reset(source)
	tx.Blocks.Begin(source, tx.Base.Packs, tx.Index, tx.Base.Missing.Load())
}

// BeginApply drops all changes, and prepares for an encoded entry with the leader's timestamp.
func (tx *Tx) BeginApply(base *Base, index uint64, stamp int64, entry []byte) {
	tx.connect(base)
	tx.dropChanges()
	base.changesBeforeEntry = base.changes
	tx.applyStore = cacheFirst{Store: base.Store}
	tx.Store = &tx.applyStore
	tx.Records.Reset(tx.Store)
	tx.Blocks.Begin(tx.Store, base.Packs, index, base.Missing.Load())
	tx.Blocks.Bundles = base.State.Version >= clusterversion.Bundles

	tx.Base = base
	tx.Writable = true
	tx.Index = index
	tx.Entry = entry
	tx.exports = base.Exports
	tx.handles = base.Handles
	tx.Err = nil

	tx.State = base.State
	tx.State.Logged += uint64(len(entry))
	tx.State.Applied = index
	tx.State.LastTime = tx.State.TimeOf(stamp)
	tx.Now = tx.State.LastTime
}

// cacheFirst is a store whose scans open an iterator only for what is not cached. The two parts of
// such a scan agree only under the volume's lock.
type cacheFirst struct{ store.Store }

// Scan implements store.Store.
func (s *cacheFirst) Scan(lo, hi []byte, fn func(key, value []byte) bool) error {
	if rest := s.ScanCached(lo, hi, fn); rest != nil {
		return s.Store.Scan(rest, hi, fn)
	}
	return nil
}

// dropChanges forgets the changes of the previous entry, and keeps their memory for the next.
func (tx *Tx) dropChanges() {
	if tx.Inodes == nil {
		tx.Inodes = map[schema.Ino]*schema.Inode{}
		tx.Dirents.changed = map[schema.DirentID]direntChange{}
		tx.Inline = map[schema.Ino][]byte{}
		tx.Orphans = map[schema.Ino]bool{}
		tx.Dirents.cache = map[schema.DirentID]direntChange{}
		tx.Xattrs = map[XattrID][]byte{}
		tx.Datasets.Changed = map[schema.Ino]*schema.Dataset{}
		tx.Space.Counters = map[schema.CounterKey]exportfs.Usage{}
	}

	clear(tx.Inodes)
	clear(tx.Dirents.changed)
	clear(tx.Dirents.cache)
	clear(tx.Inline)
	clear(tx.Orphans)
	clear(tx.Xattrs)
	clear(tx.Datasets.Changed)
	clear(tx.Space.Counters)
	if invariants.Enabled {
		tx.Space.ledger = ledger{}
	}

	tx.Batch.Reset()
	tx.XattrWork = 0
	tx.parentSteps = 0
	tx.Jobs.Working = nil
	tx.Audit = tx.Audit[:0]
}

// Fail records a disk error. In Apply it stops the replica; a reader gets ErrIO. Only the first
// error is kept, in tx.Err, with doing as its prefix.
func (tx *Tx) Fail(doing string, err error) nfsstatus.Status {
	if tx.Err == nil {
		tx.Err = fmt.Errorf("%s: %w", doing, err)
	}
	return nfsstatus.ErrIO
}

// Status returns ErrIO if any read of the Tx has failed. It first records in tx.Err any error that
// tx.Blocks or tx.Records has kept.
func (tx *Tx) Status() nfsstatus.Status {
	if tx.Err != nil {
		return nfsstatus.ErrIO
	}
	if err := tx.Blocks.Err(); err != nil {
		return tx.Fail("map file data", err)
	}
	if err := tx.Records.Err(); err != nil {
		return tx.Fail("map file data", err)
	}
	return nfsstatus.OK
}

// Corrupt records that a record cannot be decoded, or contradicts another.
func (tx *Tx) Corrupt(what string, key []byte) nfsstatus.Status {
	// A failed read makes records look absent, and is then the cause to report. Status records it.
	_ = tx.Status()
	return tx.Fail("read "+what, fmt.Errorf("%w: key %x", content.ErrCorrupt, key))
}

// Unlocked calls wait with the volume's lock released; it is used for blocking I/O on file data. It
// reacquires the lock even after a panic, because the caller's deferred unlock would otherwise
// crash the process.
func (tx *Tx) Unlocked(wait func()) {
	mu := &tx.Base.mu
	if tx.Writable {
		mu.Unlock()
		defer mu.Lock()
	} else {
		mu.RUnlock()
		defer mu.RLock()
	}
	wait()
}

// Exports returns the replicated export table, sorted by path. It must not be changed.
func (tx *Tx) Exports() []schema.Export {
	if tx.Writable {
		return tx.exports
	}
	return tx.Base.Exports
}

// Handles returns the codec for the volume's file handles.
func (tx *Tx) Handles() *schema.Handles {
	if tx.Writable {
		return tx.handles
	}
	return tx.Base.Handles
}

// CheckWritable returns ErrROFS in a read-only Tx, or if one of the inodes is immutable. A request
// runs in a read-only Tx if Program.Mutates reported that it changes nothing.
func (tx *Tx) CheckWritable(inodes ...*schema.Inode) nfsstatus.Status {
	if !tx.Writable || slices.ContainsFunc(inodes, tx.Immutable) {
		return nfsstatus.ErrROFS
	}
	return nfsstatus.OK
}
