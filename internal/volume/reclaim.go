package volume

import (
	"bytes"
	"path"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// reclaim continues the deletion of the snapshot epoch. The previous snapshot takes over the
// versions that it sees too, and the others are freed.
func (w *worker) reclaim(root Ino, epoch uint64, at *position) (done bool) {
	previous := w.dataset(root).before(epoch)
	for {
		next := w.changedPage(root, epoch, at.ino, max(w.budget/2, 1))
		if len(next) == 0 {
			break
		}
		for _, ino := range next {
			if ino != at.ino {
				*at = position{ino: ino}
			}
			if !w.reclaimInode(root, epoch, previous, at) {
				return false
			}
			if *at = (position{ino: ino + 1}); !w.spend(1) {
				return false
			}
		}
	}
	left, all := counterKey{root, countHeld, epoch, 0}, counterKey{dataset: root, kind: countAllHeld}
	w.counters[all], w.counters[left] = w.counter(all).Minus(w.counter(left)), Usage{}
	w.records.Delete(jobKey{kind: jobReclaim, dataset: root, n: epoch}.encode())
	if ds := w.dataset(root); ds != nil && ds.Problem != "" {
		w.reshape()
	}
	return true
}

// changedPage returns up to limit inodes from first on that have changed after the snapshot epoch
// and before the next.
func (tx *Tx) changedPage(root Ino, epoch uint64, first Ino, limit int) (inos []Ino) {
	tx.records.Scan(changedKey(root, epoch, first), changedKey(root, epoch+1, 0), func(key, _ []byte) bool {
		var ino Ino
		if len(key) != 25 || !readNumbers(key[17:], (*uint64)(&ino)) {
			return tx.corrupt("a changed inode", key) == OK
		}
		inos = append(inos, ino)
		return len(inos) < limit
	})
	return inos
}

// reclaimInode deals with the versions of the inode at.ino, and reports whether it has finished.
func (w *worker) reclaimInode(root Ino, epoch, previous uint64, at *position) (done bool) {
	done = true
	if n, errno := w.record(at.ino); errno == OK && n.dataset == root && n.versioned() {
		m := w.mapper(new(*n))
		m.budget, m.paced = max(w.budget, 1), true
		done = w.reclaimVersions(&m, epoch, previous, at)
		w.budget = m.budget
		m.end()
		w.changeQuietly(m.n)
	}
	if _, errno := w.record(at.ino); previous != 0 && errno == OK {
		w.records.Set(changedKey(root, previous, at.ino), present)
	} else if previous != 0 {
		w.records.Delete(changedKey(root, previous, at.ino))
	}
	if done {
		w.records.Delete(changedKey(root, epoch, at.ino))
	}
	return done
}

func (w *worker) reclaimVersions(m *mapper, epoch, previous uint64, at *position) (done bool) {
	type version struct {
		versionKey
		born uint64
		body []byte
	}
	var page []version
	done = true
	w.scanVersions(versionKey{at.ino, epoch, versionKind(at.kind), at.n}, versionKey{ino: at.ino, epoch: epoch + 1}, func(k versionKey, born uint64, body []byte) bool {
		if done = len(page) < m.budget; done {
			page = append(page, version{k, born, bytes.Clone(body)})
		}
		return done
	})
	for _, v := range page {
		if at.kind, at.n = uint64(v.kind), v.n; m.budget <= 0 {
			return false
		}
		w.records.Delete(v.encode())
		switch {
		case previous != 0 && v.born <= previous:
			v.epoch = previous
			w.records.Set(v.encode(), append(appendUvarints(nil, v.born), v.body...))
			m.budget -= 1 + len(v.body)/(2*blockBytes) // it takes its space twice until a compaction
		case v.kind != versionExtent:
			w.state.used -= versionCost(v.body)
			m.budget--
		default:
			e, ok := w.decodeExtent(v.versionKey, v.born, v.body)
			if !ok {
				return false
			}
			part := m.afford(e)
			if m.release(part); part.end < e.end {
				w.records.Set(v.encode(), e.clip(part.end, e.end).appendBody(appendUvarints(nil, v.born)))
				return false
			}
			w.state.used -= e.cost()
		}
	}
	return done
}

// A loose inode has no name, and is not an orphan. A loose directory has the parent 0.

func looseKey(dataset, ino Ino) jobKey { return jobKey{kind: queueLoose, dataset: dataset, id: ino} }

// isLoose reports whether a transfer has yet to name or free n.
func (tx *Tx) isLoose(n *Inode) bool {
	return tx.records.Get(looseKey(n.dataset, n.Ino).encode()) != nil
}

func (n *Inode) nameless() bool { return n.Nlink == 0 || n.Type == TypeDir && n.Parent == 0 }

// detach removes an entry without changing the times of the directory, and returns the inode that
// it named. The caller must free that inode, or list it as loose, if it has no other name.
func (tx *Tx) detach(dir Ino, cookie uint64, ino Ino) (*Inode, Errno) {
	d, errno := tx.inode(dir)
	if errno != OK {
		return nil, errno
	}
	n, errno := tx.inode(ino)
	if errno == OK {
		errno = tx.removeEntry(dir, cookie)
	}
	if errno != OK {
		return nil, errno
	}
	d, n = new(*d), new(*n)
	if d.Entries--; n.Type == TypeDir {
		d.Nlink, n.Parent = d.Nlink-1, 0
	} else {
		n.Nlink--
	}
	tx.revise(d)
	tx.revise(n)
	return n, OK
}

// sweep frees a loose inode, after emptying it if it is a directory.
func (w *worker) sweep(k jobKey, cookie *uint64) (done bool) {
	n, errno := w.inode(k.id)
	if errno != OK || !n.nameless() {
		return true
	}
	if n.Type == TypeDir {
		page, done := w.entries(n.Ino, cookie)
		for _, e := range page {
			switch child, errno := w.detach(n.Ino, e.Cookie, e.Ino); {
			case errno != OK || !child.nameless():
			case child.Type == TypeDir:
				w.putJob(looseKey(k.dataset, child.Ino), position{})
			default:
				w.dispose(child)
			}
		}
		if n, errno = w.inode(k.id); errno != OK || !done {
			return false
		}
		if n.Entries > 0 { // a client that had its handle has added some
			*cookie = 0
			return false
		}
	}
	w.dispose(n)
	return true
}

// resolvePath returns the inode at a path of the volume.
func (tx *Tx) resolvePath(p string) (*Inode, *refusal) {
	if err := checkPath(p); err != nil {
		return nil, refuse(ErrBadCommand, "%v", err)
	}
	n, errno := tx.inode(RootIno)
	for name := range strings.SplitSeq(p[1:], "/") {
		if errno == OK && name != "" {
			n, errno = tx.Lookup(nil, n, name)
		}
	}
	if errno != OK {
		return nil, refuse(ErrNotFound, "volume %s has no %s", tx.v.name, p)
	}
	return n, nil
}

// changeable checks that an administrator's command may add or remove an entry of dir.
func (tx *Tx) changeable(dir *Inode) *refusal {
	switch ds := tx.dataset(dir.dataset); {
	case ds == nil:
		return nil
	case ds.Mirror:
		return refuse(ErrConflict, "%s is a mirror, and cannot be changed", ds.Path)
	default:
		return ds.idle()
	}
}

func (tx *Tx) destroy(c *Destroy) *refusal {
	p := c.Path
	if c.Prepare {
		ds, r := tx.datasetAt(p)
		if r == nil {
			tx.edit(ds).Detached = true
		}
		return r
	}
	n, r := tx.resolvePath(p)
	switch {
	case r != nil:
		return r
	case n.Type != TypeDir || n.Ino == RootIno:
		return refuse(ErrBadCommand, "only a directory below / can be deleted, and %s is none", p)
	}
	inside := func(other string) bool { return other == p || exportfs.IsBelow(other, p) }
	if i := slices.IndexFunc(tx.exports, func(x Export) bool { return inside(x.Path) }); i >= 0 {
		return refuse(ErrConflict, "%s is exported: remove that export first", tx.exports[i].Path)
	}
	dir, errno := tx.inode(n.Parent)
	if errno != OK {
		return refuse(ErrNotFound, "%s has no parent", p)
	}
	if r := tx.changeable(dir); r != nil {
		return r
	}
	doomed := tx.datasetsWhere(func(ds *dataset) bool { return inside(ds.Path) })
	for _, ds := range doomed {
		for _, s := range ds.snapshots {
			if r := tx.mayDelete(ds, s); r != nil {
				return r
			}
		}
	}
	for _, ds := range doomed {
		for _, s := range ds.snapshots {
			tx.retire(ds, s, 0)
		}
		tx.datasets[ds.Root] = nil
		tx.addJob(jobKey{kind: jobSweep, dataset: ds.Root}) // for what a transfer has left
	}
	cookie, _, _, _ := tx.find(dir.Ino, path.Base(p))
	if _, errno := tx.detach(dir.Ino, cookie, n.Ino); errno == OK {
		dir, _ = tx.inode(dir.Ino)
		tx.touchDir(new(*dir))
		tx.putJob(looseKey(dir.dataset, n.Ino), position{})
		tx.addJob(jobKey{kind: jobSweep, dataset: dir.dataset})
	}
	return nil
}
