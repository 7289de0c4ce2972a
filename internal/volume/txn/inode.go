package txn

import (
	"cmp"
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
	n, errno := tx.Record(ino)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	if s := tx.shown(n); s != nil {
		n = tx.VersionIn(n, s)
		if n == nil {
			return nil, cmp.Or(tx.Status(), nfsstatus.ErrStale)
		}
	}
	if n.Remnant || (gen != 0 && gen != tx.Generation(n)) {
		return nil, nfsstatus.ErrStale
	}
	return n, nfsstatus.OK
}

// Newest returns the newest version of an inode, or ErrStale.
func (tx *Tx) Newest(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	n, errno := tx.Record(ino)
	if errno == nfsstatus.OK && n.Remnant {
		return nil, nfsstatus.ErrStale
	}
	return n, errno
}

// Record is like Newest, but also returns a remnant.
func (tx *Tx) Record(ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	if tx.Writable {
		if n, ok := tx.Inodes[ino]; ok {
			if n == nil {
				return nil, nfsstatus.ErrStale
			}
			return n, nfsstatus.OK
		}
		if ino >= tx.Base.State.NextIno {
			return nil, nfsstatus.ErrStale
		}
	}
	cached := tx.Store != noStore
	if cached {
		if n := tx.Base.Cache.get(ino); n != nil {
			return n, nfsstatus.OK
		}
	}
	b, err := tx.Store.Get(schema.InodeKey(ino))
	if errors.Is(err, store.ErrNotFound) {
		return nil, nfsstatus.ErrStale
	}
	if err != nil {
		return nil, tx.Fail("read inode", err)
	}
	n, err := schema.DecodeInode(ino, b)
	if err != nil {
		return nil, tx.Fail("read inode", err)
	}
	if cached {
		tx.Base.Cache.put(n)
	}
	return n, nfsstatus.OK
}

// Current returns the latest version of n, including any changes made in this Tx. It returns
// ErrDelay while a transfer has the dataset in an intermediate state.
func (tx *Tx) Current(n *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	if n.View != nil {
		return n, nfsstatus.OK
	}
	switch ds := tx.Datasets.Get(n.Dataset); {
	case tx.Internal:
	case tx.Switch.Predecessor.In(predecessor.Withdrawn):
		return nil, nfsstatus.ErrDelay
	case ds == nil:
	case ds.Transfer != nil:
		return nil, nfsstatus.ErrDelay
	case ds.Detached && !tx.Datasets.Exported(ds.Path) && schema.Enclosing(ds.Path, tx.Datasets.Exported) != "":
		return nil, nfsstatus.ErrAccess
	}
	if !tx.Writable {
		return n, nfsstatus.OK
	}
	return tx.Newest(n.Ino)
}

// Touch updates the ctime and change attribute of n and records it in the Tx as the current
// version. n must be an unshared copy, and must not be changed afterwards.
func (tx *Tx) Touch(n *schema.Inode) {
	n.Ctime = tx.Now
	tx.Revise(n)
}

// Revise is like Touch, but leaves the ctime alone.
func (tx *Tx) Revise(n *schema.Inode) {
	n.Change = max(tx.Index, n.Change+1)
	tx.Supersede(n)
}

// put records n as the current version of its inode, and accounts for the difference.
func (tx *Tx) put(n *schema.Inode) {
	old, _ := tx.Record(n.Ino) // disk errors are in tx.Err
	tx.Space.account(old, n)
	tx.Inodes[n.Ino] = n
}

// ChangeQuietly records a copy of n whose records have changed in a way that neither clients nor
// snapshots can see. A remnant goes with its last record.
func (tx *Tx) ChangeQuietly(n *schema.Inode) {
	// If only the last step of a job looked for versions, it would pass over all that it deleted.
	if n.Remnant && !tx.HasVersions(n) && !n.Trimming && n.Storage.Refs == 0 {
		tx.Erase(n.Ino)
		return
	}
	m := *n
	m.QuietIndex = tx.Index
	tx.put(&m)
}

// Erase deletes the record of an inode that has no other records.
func (tx *Tx) Erase(ino schema.Ino) {
	old, errno := tx.Record(ino)
	if errno != nfsstatus.OK {
		return
	}
	tx.Space.account(old, nil)
	tx.Inodes[ino] = nil
	tx.forgetOrigin(old)
	if old.Mapped { // a replica that got the empty storage from an Image still has an object for it
		tx.Blocks.Remove(&content.File{ID: uint64(ino)})
	}
	if s := tx.Datasets.Get(old.Dataset).Latest(); s != 0 {
		tx.Records.Delete(schema.ChangedKey(old.Dataset, s, ino))
	}
}

// NewInode returns an inode for the directory dir. The caller must raise NextIno if it keeps it.
func (tx *Tx) NewInode(dir *schema.Inode, typ schema.FileType) *schema.Inode {
	return &schema.Inode{
		Ino: tx.State.NextIno, Gen: schema.RandomGeneration(tx.Random, tx.State.NextIno), Type: typ, Nlink: 1,
		Atime: tx.Now, Mtime: tx.Now, Btime: tx.Now,
		Inline: typ == schema.TypeFile, Parent: dir.Ino, Dataset: dir.Dataset,
	}
}

// InlineContent returns the content of an inline file, which is always Size bytes long.
func (tx *Tx) InlineContent(n *schema.Inode) ([]byte, nfsstatus.Status) {
	if n.Size == 0 {
		return nil, nfsstatus.OK
	}
	if n.Preserved() {
		return n.View.Inline, nfsstatus.OK
	}
	if tx.Writable {
		if b, ok := tx.Inline[n.Ino.Real()]; ok {
			return b, nfsstatus.OK
		}
	}
	b, err := tx.Store.Get(schema.InlineKey(n.Ino.Real()))
	if err != nil {
		return nil, tx.Fail("read inline content", err)
	}
	return b, nfsstatus.OK
}

// Generation returns the generation for the handles of n, which Tx.Inode expects. That of a regular
// file changes with each EntryLoss.
func (tx *Tx) Generation(n *schema.Inode) uint32 {
	if tx.State.Losses == 0 || n.Type != schema.TypeFile || n.Ino.IsVirtual() {
		return n.Gen
	}
	return uint32((uint64(n.Gen)-1+uint64(tx.State.Losses))%math.MaxUint32) + 1 // never 0
}

func (tx *Tx) forgetOrigin(n *schema.Inode) {
	if n.Origin != 0 {
		tx.Records.Delete(schema.OriginKey(n.Dataset, n.Origin))
	}
}
