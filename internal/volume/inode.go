package volume

import (
	"errors"
	"slices"

	"holdfast/internal/storage/store"
)

// Inode returns an inode, or ErrStale if there is none (gen 0 matches any generation).
func (tx *Tx) Inode(ino Ino, gen uint32) (*Inode, Errno) {
	n, errno := tx.inode(ino)
	if errno == OK && gen != 0 && gen != n.Gen {
		return nil, ErrStale
	}
	return n, errno
}

func (tx *Tx) inode(ino Ino) (*Inode, Errno) {
	if tx.writable {
		if n, ok := tx.inodes[ino]; ok {
			if n == nil {
				return nil, ErrStale
			}
			return n, OK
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

// current returns the latest version of n, including any changes made in this Tx.
func (tx *Tx) current(n *Inode) (*Inode, Errno) {
	if !tx.writable {
		return n, OK
	}
	return tx.inode(n.Ino)
}

// touch updates the ctime and change attribute of n and records it in the Tx as the current
// version. n must be an unshared copy.
func (tx *Tx) touch(n *Inode) {
	n.Ctime = tx.now
	if n.Change < tx.index {
		n.Change = tx.index
	} else {
		n.Change++
	}
	tx.updateUsage(n)
	tx.inodes[n.Ino] = n
}

// newInode creates an inode without a name.
func (tx *Tx) newInode(typ FileType) *Inode {
	n := &Inode{
		Ino: tx.state.nextIno, Gen: randomGeneration(tx.random, tx.state.nextIno), Type: typ, Nlink: 1,
		Atime: tx.now, Mtime: tx.now, Btime: tx.now,
		Inline: typ == TypeFile,
	}
	tx.state.nextIno++
	tx.state.inodes++
	return n
}

// dropLink drops one link from n, and frees n if that was the last link and n is not open.
func (tx *Tx) dropLink(n *Inode) {
	m := *n
	m.Nlink--
	if m.Type == TypeDir {
		m.Nlink = 0
	}
	tx.touch(&m)
	if m.Nlink > 0 {
		return
	}
	if m.Type != TypeDir && tx.v.inUse(m.Ino) {
		tx.orphans[m.Ino] = true
		return
	}
	tx.free(&m)
}

func (v *Volume) inUse(ino Ino) bool {
	for _, p := range v.programs {
		if p.InUse(ino) {
			return true
		}
	}
	return false
}

// free drops an inode that has no name.
func (tx *Tx) free(n *Inode) {
	tx.inodes[n.Ino] = nil
	tx.state.inodes--
	tx.state.used -= n.accountedBytes
	tx.dropXattrs(n)
	if n.Type != TypeFile {
		return
	}
	if n.Inline {
		if n.Size > 0 {
			tx.inline[n.Ino] = nil
		}
		return
	}
	f := n.file()
	tx.blocks.Remove(&f)
}

// ReleaseOrphan frees an unlinked inode unless a program still holds it open. A program calls it
// after closing the file.
func (tx *Tx) ReleaseOrphan(ino Ino) {
	if tx.checkWritable() != OK {
		return
	}
	n, errno := tx.inode(ino)
	if errno != OK || n.Nlink > 0 || tx.v.inUse(ino) {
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
