package txn

import (
	"errors"
	"math"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Inode returns an inode as clients see it, or ErrStale if there is none. gen is the result of
// Generation, or 0 to match any.
func (tx *Tx) Inode(ino schema.Ino, gen uint32) (*schema.Inode, nfsstatus.Status) {
	if ino.IsVirtual() {
		return tx.virtualInode(ino, gen)
	}

	inode, status := tx.Record(ino)
	if status != nfsstatus.OK {
		return nil, status
	}

	// A mirror that is receiving changes shows its last complete state.
	if snapshot := tx.shownSnapshot(inode); snapshot != nil {
		inode = tx.VersionIn(inode, snapshot)
		if inode == nil {
			return nil, tx.staleUnlessFailed()
		}
	}

	otherGeneration := gen != 0 && gen != tx.Generation(inode)
	if inode.Remnant || otherGeneration {
		return nil, nfsstatus.ErrStale
	}
	return inode, nfsstatus.OK
}

// staleUnlessFailed returns the status for an inode that was not found. A failed read makes records
// look absent, so it takes precedence over ErrStale.
func (tx *Tx) staleUnlessFailed() nfsstatus.Status {
	if status := tx.Status(); status != nfsstatus.OK {
		return status
	}
	return nfsstatus.ErrStale
}

// Newest returns the newest version of an inode, or ErrStale if the file is gone. It is not the
// clients' view: it does not resolve numbers in .snapshot, and does not hide a transfer in
// progress.
func (tx *Tx) Newest(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	inode, status := tx.Record(ino)
	if status == nfsstatus.OK && inode.Remnant {
		return nil, nfsstatus.ErrStale
	}
	return inode, status
}

// Record is like Newest, but also returns a remnant: a removed inode whose record stays for its
// versions or its storage.
func (tx *Tx) Record(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	if tx.Writable {
		if inode, ok := tx.Inodes[ino]; ok {
			if inode == nil {
				return nil, nfsstatus.ErrStale
			}
			return inode, nfsstatus.OK
		}
		if ino >= tx.Base.State.NextIno {
			// No earlier entry has given out this number, so the store need not be asked.
			return nil, nfsstatus.ErrStale
		}
	}

	tx.yielder.files.add(uint64(ino))

	// An invalid volume must look empty, whatever is in the cache.
	useCache := tx.Store != noStore
	if useCache {
		if inode := tx.Base.Cache.get(ino); inode != nil {
			return inode, nfsstatus.OK
		}
	}

	value, err := tx.Store.Get(schema.InodeKey(ino))
	if errors.Is(err, store.ErrNotFound) {
		return nil, nfsstatus.ErrStale
	}
	if err != nil {
		return nil, tx.Fail("read inode", err)
	}

	inode, err := schema.DecodeInode(ino, value)
	if err != nil {
		return nil, tx.Fail("read inode", err)
	}
	if useCache {
		tx.Base.Cache.put(inode)
	}
	return inode, nfsstatus.OK
}

// Current returns the latest version of inode, including any changes made in this Tx. It returns
// ErrDelay while a transfer has the dataset in an intermediate state.
func (tx *Tx) Current(inode *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	if !inode.IsCurrent() {
		// A snapshot's version never changes.
		return inode, nfsstatus.OK
	}
	if status := tx.checkAvailable(inode.Dataset); status != nfsstatus.OK {
		return nil, status
	}

	if !tx.Writable {
		return inode, nfsstatus.OK
	}
	return tx.Newest(inode.Ino)
}

// checkAvailable returns an error if clients may not use the current files of a dataset now.
func (tx *Tx) checkAvailable(root schema.Ino) nfsstatus.Status {
	if tx.Internal {
		return nfsstatus.OK
	}
	if tx.Switch.Predecessor.In(predecessor.Withdrawn) {
		// The clients were given back to the predecessor, and must try again there.
		return nfsstatus.ErrDelay
	}

	dataset := tx.Datasets.Get(root)
	if dataset == nil {
		return nfsstatus.OK
	}
	if dataset.Transfer != nil {
		// Clients must not see the intermediate state.
		return nfsstatus.ErrDelay
	}

	// The files of a detached dataset must not be reached through an export that encloses them.
	unexported := dataset.Detached && !tx.Datasets.Exported(dataset.Path)
	if unexported && schema.Enclosing(dataset.Path, tx.Datasets.Exported) != "" {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// Touch updates the ctime and change attribute of inode and records it in the Tx as the current
// version. inode must be an unshared copy, and must not be changed afterwards.
func (tx *Tx) Touch(inode *schema.Inode) {
	inode.Ctime = tx.Now
	tx.Revise(inode)
}

// Revise is like Touch, but leaves the ctime alone.
func (tx *Tx) Revise(inode *schema.Inode) {
	// An entry may change an inode more than once, and the attribute must grow each time.
	inode.Change = max(tx.Index, inode.Change+1)
	tx.Supersede(inode)
}

// put records a new current version of an inode, and accounts for the difference.
func (tx *Tx) put(inode *schema.Inode) {
	old, _ := tx.Record(inode.Ino) // disk errors are in tx.Err
	tx.Space.account(old, inode)
	tx.Inodes[inode.Ino] = inode
}

// ChangeQuietly records a copy of inode whose records have changed in a way that neither clients
// nor snapshots can see. A remnant is erased once its last other record is gone.
func (tx *Tx) ChangeQuietly(inode *schema.Inode) {
	// HasVersions comes before the cheaper tests on purpose. If only the last step of a job looked
	// for versions, it would have to pass over all the records that the job has deleted.
	bareRemnant := inode.Remnant && !tx.HasVersions(inode)
	storageInUse := inode.Trimming || inode.Storage.Refs > 0
	if bareRemnant && !storageInUse {
		tx.Erase(inode.Ino)
		return
	}

	updated := *inode
	updated.QuietIndex = tx.Index // Images must include the change.
	tx.put(&updated)
}

// Erase deletes the record of an inode that has no other records.
func (tx *Tx) Erase(ino schema.Ino) {
	old, status := tx.Record(ino)
	if status != nfsstatus.OK {
		return
	}

	tx.Space.account(old, nil)
	tx.Inodes[ino] = nil
	tx.forgetOrigin(old)

	if old.Mapped {
		// A replica that got the empty storage from an image still has an object for it.
		tx.Blocks.Remove(&content.File{ID: uint64(ino)})
	}
	if era := tx.Datasets.Get(old.Dataset).LatestSnapshotIndex(); era != 0 {
		// No snapshot sees the inode, so it no longer counts as changed since the newest one.
		tx.Records.Delete(schema.ChangedKey(old.Dataset, era, ino))
	}
}

// NewInode returns an inode for the directory dir. The caller must raise NextIno if it keeps it.
func (tx *Tx) NewInode(dir *schema.Inode, typ schema.FileType) *schema.Inode {
	return &schema.Inode{
		Ino:     tx.State.NextIno,
		Gen:     schema.RandomGeneration(tx.Random, tx.State.NextIno),
		Type:    typ,
		Nlink:   1,
		Atime:   tx.Now,
		Mtime:   tx.Now,
		Btime:   tx.Now,
		Inline:  typ == schema.TypeFile,
		Parent:  dir.Ino,
		Dataset: dir.Dataset,
	}
}

// InlineContent returns the content of an inline file, which is always Size bytes long.
func (tx *Tx) InlineContent(inode *schema.Inode) ([]byte, nfsstatus.Status) {
	if inode.Size == 0 {
		return nil, nfsstatus.OK
	}
	if inode.Preserved() {
		return inode.View.Inline, nfsstatus.OK
	}
	if tx.Writable {
		if data, ok := tx.Inline[inode.Ino.Real()]; ok {
			return data, nfsstatus.OK
		}
	}

	data, err := tx.Store.Get(tx.Arena.Copy(schema.InlineKey(inode.Ino.Real())))
	if err != nil {
		return nil, tx.Fail("read inline content", err)
	}
	return data, nfsstatus.OK
}

// Generation returns the generation for the handles of inode, which Tx.Inode expects. That of a
// regular file changes with each EntryLoss.
func (tx *Tx) Generation(inode *schema.Inode) uint32 {
	if tx.State.Losses == 0 || inode.Type != schema.TypeFile || inode.Ino.IsVirtual() {
		return inode.Gen
	}

	// The sum wraps around within [1, MaxUint32], because the generation 0 matches any.
	sum := uint64(inode.Gen) + uint64(tx.State.Losses)
	return uint32((sum-1)%math.MaxUint32) + 1
}

// forgetOrigin deletes the record through which transfers find the inode, if it has one.
func (tx *Tx) forgetOrigin(inode *schema.Inode) {
	if inode.Origin != 0 {
		tx.Records.Delete(schema.OriginKey(inode.Dataset, inode.Origin))
	}
}
