package volume

import (
	"sync"

	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/snapdiff"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Tx is one request's access to the volume: read-only in Read and View, read-write in Apply. It is
// not safe for concurrent use.
//
// Methods of Tree that take a *Cred check permissions as POSIX requires (uid 0 passes; nil passes
// everything). Those of Files leave that to the caller. Returned inodes are immutable; a method
// that changes an inode creates a new one. Methods that take an *Inode use its current state, so an
// older pointer is fine. The volume's lock is held while a Tx runs, so the caller must not call
// Volume methods that take the lock (Exports, View, ...).
type Tx struct {
	// Tree has the operations on names and attributes, and Files those on file data.
	Tree  namespace.Tree
	Files filedata.Files
	Grace Grace

	v         *Volume
	meta      txn.Tx
	datasets  dataset.Manager
	transfers snapdiff.Runner

	clientID uint64    // see SetClient
	notes    []byte    // Entry.Notes
	space    *FSStat   // that of an EntrySpace
	settings *Settings // those of an EntrySettings
	costs    Costs     // see Volume.AppliedCosts

	replacesFewFiles bool // the entry is a graft or a merge, which names the files that it moves
}

// connect sets up the parts of the Tx, each on top of those that it uses.
func (tx *Tx) connect(v *Volume) {
	tx.v = v
	tx.Grace = Grace{tx: &tx.meta}
	tx.Files = filedata.NewFiles(&tx.meta)
	tx.Tree = namespace.NewTree(&tx.meta, &tx.Files)
	tx.datasets = dataset.NewManager(&tx.meta, &tx.Files, &tx.Tree)
	tx.transfers = snapdiff.NewRunner(&tx.meta, &tx.Files, &tx.Tree, &tx.datasets)
}

var txPool = sync.Pool{New: func() any { return new(Tx) }}

// readTx returns a read-only Tx. The caller must stay in its view or update until endRead.
func (v *Volume) readTx(now int64) *Tx {
	tx := txPool.Get().(*Tx)
	tx.connect(v)
	tx.meta.BeginRead(&v.base, now)
	return tx
}

func (v *Volume) endRead(tx *Tx) {
	scratch := tx.meta.Scratch()
	*tx = Tx{}
	tx.meta.Reuse(scratch)
	txPool.Put(tx)
}

// begin prepares the apply Tx for an entry. It runs within base.Update.
func (tx *Tx) begin(v *Volume, index uint64, entry *Entry, encoded []byte) {
	tx.connect(v)
	tx.meta.BeginApply(&v.base, index, entry.Time, encoded)

	// Programs execute calls and commands on behalf of clients. All else is the volume's own work.
	tx.meta.Internal = entry.Kind != EntryCall && entry.Kind != EntryCommand
	tx.replacesFewFiles = false
	tx.meta.Blocks.Sums = v.sums
	tx.meta.Random = entry.Random
	tx.meta.Space.Room = entry.Room
	tx.meta.Clients = programClients{tx: tx}

	tx.Files.Bulk = entry.Call.Args[entry.Bulk.Off:][:entry.Bulk.Len]
	tx.Files.Omitted = entry.Omitted.Len > 0

	tx.notes = entry.Notes
	tx.space = nil
	tx.settings = nil
	tx.clientID = 0
}

// Volume returns the volume that the Tx works on.
func (tx *Tx) Volume() *Volume { return tx.v }

// SetClient sets the ID of the NFSv4 client that sent the request.
func (tx *Tx) SetClient(id uint64) { tx.clientID = id }

// Client returns the ID set by SetClient, or 0 for clients of other protocols.
func (tx *Tx) Client() uint64 { return tx.clientID }

// ReadOnly reports whether the Tx may not change anything.
func (tx *Tx) ReadOnly() bool { return !tx.meta.Writable }

// Now returns the time of the request in Unix nanoseconds. In Apply, later requests have later
// times, unless a leader's clock was stepped back in between (see schema.State.TimeOf).
func (tx *Tx) Now() int64 { return tx.meta.Now }

// Index returns the log index of the entry being applied. In a read-only Tx, it returns the applied
// index.
func (tx *Tx) Index() uint64 { return tx.meta.Index }

// Version returns the cluster version, which gates changes in the behavior of commands.
func (tx *Tx) Version() uint32 { return tx.meta.State.Version }

// Overloaded reports whether the entry must change no further files; see txn.Tx.Overloaded.
func (tx *Tx) Overloaded() bool { return tx.meta.Overloaded() }

// Tick gives the following changes of an entry a later time than those so far.
func (tx *Tx) Tick() {
	// Inodes holds those that the entry has changed. Without any, no file has the current time yet.
	if len(tx.meta.Inodes) > 0 {
		tx.meta.State.LastTime++
		tx.meta.Now = tx.meta.State.LastTime
	}
}

// Resolve returns the inode of a client's handle, or ErrStale. rule is the client's rule for the
// handle's export. If the rule hides .snapshot, all handles in there are stale.
func (tx *Tx) Resolve(h schema.Handle, rule exportfs.Rule) (*schema.Inode, nfsstatus.Status) {
	if rule.NoSnapshotDir && h.Ino.IsVirtual() {
		return nil, nfsstatus.ErrStale
	}

	inode, status := tx.Inode(h.Ino, h.Gen)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := tx.meta.CheckSubtree(h, inode); status != nfsstatus.OK {
		return nil, status
	}
	return inode, nfsstatus.OK
}

// MarksSubtree reports whether Resolve may still accept handles of the export that it will refuse
// once a job has found the files with hard links in a nested export.
func (tx *Tx) MarksSubtree(export uint32) bool {
	return tx.Handles().ChecksSubtree(export) && tx.meta.Jobs.Has(schema.JobMark, 0 /* dataset */)
}

// Inode returns an inode as clients see it, or ErrStale if there is none. gen is the result of
// Generation, or 0 to match any.
func (tx *Tx) Inode(ino schema.Ino, gen uint32) (*schema.Inode, nfsstatus.Status) {
	return tx.meta.Inode(ino, gen)
}

// Generation returns the generation for the handles of inode.
func (tx *Tx) Generation(inode *schema.Inode) uint32 { return tx.meta.Generation(inode) }

// Immutable reports whether clients cannot change inode, because it is in a snapshot or a mirror.
func (tx *Tx) Immutable(inode *schema.Inode) bool { return tx.meta.Immutable(inode) }

// ChangesManyFiles reports whether tx is a step of the volume's own work that may go on to change
// all files of an export.
func (tx *Tx) ChangesManyFiles() bool { return tx.meta.Internal && !tx.replacesFewFiles }

// Exports returns the replicated export table, sorted by path. It must not be changed.
func (tx *Tx) Exports() []schema.Export { return tx.meta.Exports() }

// Handles returns the codec for the volume's file handles.
func (tx *Tx) Handles() *schema.Handles { return tx.meta.Handles() }

// Hold must precede any effect of a read-only request other than its reply; see txn.Tx.Hold.
func (tx *Tx) Hold() bool { return tx.meta.Hold() }
