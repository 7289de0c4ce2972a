package volume

import (
	"cmp"
	"errors"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/volume/content"
)

// Inode returns an inode as clients see it, or ErrStale if there is none. gen is the result of
// Generation, or 0 to match any.
func (tx *Tx) Inode(ino Ino, gen uint32) (*Inode, Errno) {
	if ino.isVirtual() {
		return tx.virtualInode(ino, gen)
	}
	n, errno := tx.record(ino)
	if errno != OK {
		return nil, errno
	}
	if s := tx.shown(n); s != nil {
		if n = tx.version(n, s); n == nil {
			return nil, cmp.Or(tx.recordsErrno(), ErrStale)
		}
	}
	if n.remnant || gen != 0 && gen != tx.Generation(n) {
		return nil, ErrStale
	}
	return n, OK
}

// inode returns the newest version of an inode, or ErrStale.
func (tx *Tx) inode(ino Ino) (*Inode, Errno) {
	n, errno := tx.record(ino)
	if errno == OK && n.remnant {
		return nil, ErrStale
	}
	return n, errno
}

// record is like inode, but also returns a remnant.
func (tx *Tx) record(ino Ino) (*Inode, Errno) {
	if tx.writable {
		if n, ok := tx.inodes[ino]; ok {
			if n == nil {
				return nil, ErrStale
			}
			return n, OK
		}
		if ino >= tx.v.state.nextIno {
			return nil, ErrStale
		}
	}
	cached := tx.store != noStore
	if cached {
		if n := tx.v.cache.get(ino); n != nil {
			return n, OK
		}
	}
	b, err := tx.store.Get(inodeKey(ino))
	if errors.Is(err, store.ErrNotFound) {
		return nil, ErrStale
	}
	if err != nil {
		return nil, tx.fail("read inode", err)
	}
	n, err := decodeInode(ino, b)
	if err != nil {
		return nil, tx.fail("read inode", err)
	}
	if cached {
		tx.v.cache.put(n)
	}
	return n, OK
}

// current returns the latest version of n, including any changes made in this Tx. It returns
// ErrDelay while a transfer has the dataset in an intermediate state.
func (tx *Tx) current(n *Inode) (*Inode, Errno) {
	if n.view != nil {
		return n, OK
	}
	switch ds := tx.dataset(n.dataset); {
	case ds == nil || tx.internal:
	case ds.Transfer != nil:
		return nil, ErrDelay
	case ds.Detached && !tx.exported(ds.Path) && enclosing(ds.Path, tx.exported) != "":
		return nil, ErrAccess
	}
	if !tx.writable {
		return n, OK
	}
	return tx.inode(n.Ino)
}

// touch updates the ctime and change attribute of n and records it in the Tx as the current
// version. n must be an unshared copy, and must not be changed afterwards.
func (tx *Tx) touch(n *Inode) {
	n.Ctime = tx.now
	tx.revise(n)
}

// revise is like touch, but leaves the ctime alone.
func (tx *Tx) revise(n *Inode) {
	n.Change = max(tx.index, n.Change+1)
	tx.supersede(n)
}

// put records n as the current version of its inode, and accounts for the difference.
func (tx *Tx) put(n *Inode) {
	old, _ := tx.record(n.Ino) // disk errors are in tx.err
	tx.account(old, n)
	tx.inodes[n.Ino] = n
}

// changeQuietly records a copy of n whose records have changed in a way that neither clients nor
// snapshots can see. A remnant goes with its last record.
func (tx *Tx) changeQuietly(n *Inode) {
	if n.remnant && !n.trimming && n.storage.refs == 0 && !tx.hasVersions(n) {
		tx.erase(n.Ino)
		return
	}
	m := *n
	m.quietIndex = tx.index
	tx.put(&m)
}

// erase deletes the record of an inode that has no other records.
func (tx *Tx) erase(ino Ino) {
	old, errno := tx.record(ino)
	if errno != OK {
		return
	}
	tx.account(old, nil)
	tx.inodes[ino] = nil
	tx.forgetOrigin(old)
	if old.mapped { // a replica that got the empty storage from an Image still has an object for it
		tx.blocks.Remove(&content.File{ID: uint64(ino)})
	}
	if s := tx.dataset(old.dataset).latest(); s != 0 {
		tx.records.Delete(changedKey(old.dataset, s, ino))
	}
}

// newInode returns an inode for the directory dir. The caller must raise nextIno if it keeps it.
func (tx *Tx) newInode(dir *Inode, typ FileType) *Inode {
	return &Inode{
		Ino: tx.state.nextIno, Gen: randomGeneration(tx.random, tx.state.nextIno), Type: typ, Nlink: 1,
		Atime: tx.now, Mtime: tx.now, Btime: tx.now,
		Inline: typ == TypeFile, Parent: dir.Ino, dataset: dir.dataset,
	}
}

// dropLink drops one link from n, and frees n if that was the last link and n is not open.
func (tx *Tx) dropLink(n *Inode) {
	m := *n
	m.Nlink--
	if m.Type == TypeDir {
		m.Nlink = 0
	}
	if tx.touch(&m); m.Nlink == 0 {
		tx.dispose(&m)
	}
}

// dispose frees an inode that has no name, or makes it an orphan if it is open.
func (tx *Tx) dispose(n *Inode) {
	if n.Type != TypeDir && tx.inUse(n) {
		tx.orphans[n.Ino] = true
	} else {
		tx.free(n)
	}
}

// inUse reports whether a client has, or may have, a file open.
func (tx *Tx) inUse(n *Inode) bool {
	for _, p := range tx.v.programs {
		if p.InUse(n.Ino) {
			return true
		}
	}
	if tx.internal && tx.dataset(n.dataset) == nil {
		return false // the files of a destroyed dataset would all become orphans, for no client's sake
	}
	return n.Type == TypeFile && tx.v.guard != nil && tx.v.guard.Retains(tx, n.Ino)
}

// free drops an inode that has no name. It leaves a remnant if snapshots or other files need it.
func (tx *Tx) free(n *Inode) {
	m := *n
	tx.dropXattrs(&m)
	if m.Type == TypeFile {
		tx.resize(&m, 0)
	}
	if !m.versioned() && tx.dataset(m.dataset).latest() == 0 {
		tx.erase(m.Ino)
		return
	}
	m.remnant, m.Nlink, m.Size, m.Target, m.ACL, m.DefaultACL = true, 0, 0, "", "", ""
	if !m.mapped {
		m.Used = 0
	}
	tx.revise(&m)
	tx.changeQuietly(&m)
}

// ReleaseOrphan frees an unlinked inode unless a program still holds it open. A program calls it
// after closing the file.
func (tx *Tx) ReleaseOrphan(ino Ino) {
	if tx.checkWritable() != OK {
		return
	}
	n, errno := tx.inode(ino)
	if errno != OK || n.Nlink > 0 || tx.isLoose(n) || tx.inUse(n) {
		return
	}
	tx.orphans[ino] = false
	tx.free(n)
}

// Orphans returns the inodes that have no name left but are held open, in order.
func (tx *Tx) Orphans() []Ino {
	var inos []Ino
	err := tx.store.Scan([]byte{prefixOrphan}, []byte{prefixOrphan + 1}, func(key, _ []byte) bool {
		if _, changed := tx.orphans[inoOfKey(key)]; !changed {
			inos = append(inos, inoOfKey(key))
		}
		return true
	})
	if err != nil {
		tx.fail("list orphans", err)
	}
	for ino, orphan := range tx.orphans {
		if orphan {
			inos = append(inos, ino)
		}
	}
	slices.Sort(inos)
	return inos
}
