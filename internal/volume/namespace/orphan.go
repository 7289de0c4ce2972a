package namespace

import (
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// dropLink drops one link from n, and frees n if that was the last link and n is not open.
func (t *Tree) dropLink(n *schema.Inode) {
	m := *n
	m.Nlink--
	if m.Type == schema.TypeDir {
		m.Nlink = 0
	}
	t.tx.Touch(&m)
	if m.Nlink == 0 {
		t.Dispose(&m)
	}
}

// Dispose frees an inode that has no name, or makes it an orphan if it is open.
func (t *Tree) Dispose(n *schema.Inode) {
	if n.Type != schema.TypeDir && t.inUse(n) {
		t.tx.Orphans[n.Ino] = true
	} else {
		t.free(n)
	}
}

// inUse reports whether a client has, or may have, a file open.
func (t *Tree) inUse(n *schema.Inode) bool {
	if t.tx.Clients.InUse(n.Ino) || t.tx.Switch.Predecessor.MayBeOpen(n) {
		return true
	}
	if t.tx.Internal && t.tx.Datasets.Get(n.Dataset) == nil {
		return false // the files of a destroyed dataset would all become orphans, for no client's sake
	}
	return n.Type == schema.TypeFile && t.tx.Clients.Retains(n.Ino)
}

// free drops an inode that has no name. It leaves a remnant if snapshots or other files need it.
func (t *Tree) free(n *schema.Inode) {
	m := *n
	t.tx.DropXattrs(&m)
	if m.Type == schema.TypeFile {
		t.files.Resize(&m, 0)
	}
	if !m.Versioned() && t.tx.Datasets.Get(m.Dataset).Latest() == 0 {
		t.tx.Erase(m.Ino)
		return
	}
	m.Remnant = true
	m.Nlink = 0
	m.Size = 0
	m.Target = ""
	m.ACL = ""
	m.DefaultACL = ""
	if !m.Mapped {
		m.Used = 0
	}
	t.tx.Revise(&m)
	t.tx.ChangeQuietly(&m)
}

// ReleaseOrphan frees an unlinked inode unless a program still holds it open. A program calls it
// after closing the file.
func (t *Tree) ReleaseOrphan(ino schema.Ino) {
	if t.tx.CheckWritable() != nfsstatus.OK {
		return
	}
	n, errno := t.tx.Newest(ino)
	if errno != nfsstatus.OK || n.Nlink > 0 || t.isLoose(n) || t.inUse(n) {
		return
	}
	if t.tx.Overloaded() { // one entry can close all the files of a client
		t.tx.Jobs.Add(schema.JobKey{Kind: schema.JobOrphans})
		return
	}
	t.tx.Orphans[ino] = false
	t.free(n)
}

// ReleaseOrphans does a step of JobOrphans, and reports whether it was the last.
func (t *Tree) ReleaseOrphans(at *txn.JobPosition, budget int) (done bool) {
	inos := t.tx.Jobs.Page(schema.PrefixOrphan, at, budget)
	for _, ino := range inos {
		if t.tx.Overloaded() {
			at.Ino = ino
			return false
		}
		t.ReleaseOrphan(ino)
	}
	return len(inos) < budget
}

// Orphans returns the inodes that have no name left but are held open, in order.
func (t *Tree) Orphans() []schema.Ino {
	var inos []schema.Ino
	err := t.tx.Store.Scan([]byte{schema.PrefixOrphan}, []byte{schema.PrefixOrphan + 1}, func(key, _ []byte) bool {
		if _, changed := t.tx.Orphans[schema.InoOfKey(key)]; !changed {
			inos = append(inos, schema.InoOfKey(key))
		}
		return true
	})
	if err != nil {
		t.tx.Fail("list orphans", err)
	}
	for ino, orphan := range t.tx.Orphans {
		if orphan {
			inos = append(inos, ino)
		}
	}
	slices.Sort(inos)
	return inos
}

// isLoose reports whether a transfer has yet to name or free n.
func (t *Tree) isLoose(n *schema.Inode) bool {
	return t.tx.Records.Get(schema.LooseKey(n.Dataset, n.Ino).Encode()) != nil
}

// Detach removes an entry without changing the times of the directory, and returns the inode that
// it named. The caller must free that inode, or list it as loose, if it has no other name.
func (t *Tree) Detach(dir schema.Ino, cookie uint64, ino schema.Ino) (*schema.Inode, nfsstatus.Status) {
	d, errno := t.tx.Newest(dir)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	n, errno := t.tx.Newest(ino)
	if errno == nfsstatus.OK {
		errno = t.tx.Dirents.Remove(dir, cookie)
	}
	if errno != nfsstatus.OK {
		return nil, errno
	}
	d, n = new(*d), new(*n)
	d.Entries--
	if n.Type == schema.TypeDir {
		d.Nlink = d.Nlink - 1
		n.Parent = 0
	} else {
		n.Nlink--
	}
	t.tx.Revise(d)
	t.tx.Revise(n)
	return n, nfsstatus.OK
}
