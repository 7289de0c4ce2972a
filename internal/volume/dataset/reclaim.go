package dataset

import (
	"bytes"
	"path"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// Reclaim continues the deletion of the snapshot epoch. The previous snapshot takes over the
// versions that it sees too, and the others are freed.
func (w *Worker) Reclaim(root schema.Ino, epoch uint64, at *txn.JobPosition) (done bool) {
	previous := w.tx.Datasets.Get(root).Before(epoch)
	for {
		next := w.tx.ChangedPage(root, epoch, at.Ino, max(w.Budget/2, 1))
		if len(next) == 0 {
			break
		}
		for _, ino := range next {
			if ino != at.Ino {
				*at = txn.JobPosition{Ino: ino}
			}
			if !w.reclaimInode(root, epoch, previous, at) {
				return false
			}
			*at = (txn.JobPosition{Ino: ino + 1})
			if !w.spend(1) {
				return false
			}
		}
	}
	left := schema.CounterKey{Dataset: root, Kind: schema.CountHeld, ID: epoch, Oldest: 0}
	all := schema.CounterKey{Dataset: root, Kind: schema.CountAllHeld}
	w.tx.Space.Counters[all], w.tx.Space.Counters[left] = w.tx.Space.Counter(all).Minus(w.tx.Space.Counter(left)), exportfs.Usage{}
	w.tx.Records.Delete(schema.JobKey{Kind: schema.JobReclaim, Dataset: root, N: epoch}.Encode())
	if ds := w.tx.Datasets.Get(root); ds != nil && ds.Problem.Exists() {
		w.datasets.Reshape()
	}
	return true
}

// reclaimInode deals with the versions of the inode at.ino, and reports whether it has finished.
func (w *Worker) reclaimInode(root schema.Ino, epoch, previous uint64, at *txn.JobPosition) (done bool) {
	done = true
	if n, errno := w.tx.Record(at.Ino); errno == nfsstatus.OK && n.Dataset == root && n.Versioned() {
		m := w.files.Mapper(new(*n))
		m.Budget = max(w.Budget, 1)
		done = w.reclaimVersions(&m, epoch, previous, at)
		w.Budget = m.Budget
		m.End()
		w.tx.ChangeQuietly(m.N)
	}
	if _, errno := w.tx.Record(at.Ino); previous != 0 && errno == nfsstatus.OK {
		w.tx.Records.Set(schema.ChangedKey(root, previous, at.Ino), schema.Present)
	} else if previous != 0 {
		w.tx.Records.Delete(schema.ChangedKey(root, previous, at.Ino))
	}
	if done {
		w.tx.Records.Delete(schema.ChangedKey(root, epoch, at.Ino))
	}
	return done
}

func (w *Worker) reclaimVersions(m *filedata.Mapper, epoch, previous uint64, at *txn.JobPosition) (done bool) {
	type version struct {
		schema.VersionKey
		born uint64
		body []byte
	}
	var page []version
	done = true
	w.tx.ScanVersions(schema.VersionKey{Ino: at.Ino, Epoch: epoch, Kind: schema.VersionKind(at.Kind), N: at.N}, schema.VersionKey{Ino: at.Ino, Epoch: epoch + 1}, func(k schema.VersionKey, born uint64, body []byte) bool {
		if done = len(page) < m.Budget; done {
			page = append(page, version{k, born, bytes.Clone(body)})
		}
		return done
	})
	for _, v := range page {
		at.Kind = uint64(v.Kind)
		at.N = v.N
		if m.Budget <= 0 {
			return false
		}
		w.tx.Records.Delete(v.Encode())
		switch {
		case previous != 0 && v.born <= previous:
			v.Epoch = previous
			w.tx.Records.Set(v.Encode(), append(schema.AppendUvarints(nil, v.born), v.body...))
			m.Budget -= 1 + len(v.body)/(2*content.BlockBytes) // it takes its space twice until a compaction
		case v.Kind != schema.VersionExtent:
			w.tx.State.Used -= schema.VersionCost(v.body)
			m.Budget--
		default:
			e, ok := w.files.DecodeExtent(v.VersionKey, v.born, v.body)
			if !ok {
				return false
			}
			part := m.Afford(e, filedata.Free)
			m.Release(part)
			if part.End < e.End {
				w.tx.Records.Set(v.Encode(), e.Clip(part.End, e.End).AppendBody(schema.AppendUvarints(nil, v.born)))
				return false
			}
			w.tx.State.Used -= e.Cost()
		}
	}
	return done
}

// Sweep frees a loose inode, after emptying it if it is a directory.
func (w *Worker) Sweep(k schema.JobKey, cookie *uint64) (done bool) {
	n, errno := w.tx.Newest(k.ID)
	if errno != nfsstatus.OK || !n.Nameless() {
		return true
	}
	if n.Type == schema.TypeDir {
		page, done := w.entries(n.Ino, cookie)
		for _, e := range page {
			if w.tx.Overloaded() {
				*cookie = e.Cookie
				return false
			}
			switch child, errno := w.tree.Detach(n.Ino, e.Cookie, e.Ino); {
			case errno != nfsstatus.OK || !child.Nameless():
			case child.Type == schema.TypeDir:
				w.tx.Jobs.Put(schema.LooseKey(k.Dataset, child.Ino), txn.JobPosition{})
			default:
				w.tree.Dispose(child)
			}
		}
		if n, errno = w.tx.Newest(k.ID); errno != nfsstatus.OK || !done {
			return false
		}
		if n.Entries > 0 { // a client that had its handle has added some
			*cookie = 0
			return false
		}
	}
	w.tree.Dispose(n)
	return true
}

// Destroy applies a Destroy command.
func (dm *Manager) Destroy(c *Destroy) *cause.Error {
	p := c.Path
	if c.Prepare {
		ds, r := dm.tx.Datasets.At(p)
		if r == nil {
			dm.tx.Datasets.Edit(ds).Detached = true
		}
		return r
	}
	n, r := dm.resolvePath(p)
	switch {
	case r != nil:
		return r
	case n.Type != schema.TypeDir || n.Ino == schema.RootIno:
		return schema.Refuse(cause.Invalid, "only a directory below / can be deleted, and %s is none", p)
	}
	inside := func(other string) bool { return other == p || exportfs.IsBelow(other, p) }
	if i := slices.IndexFunc(dm.tx.Exports(), func(x schema.Export) bool { return inside(x.Path) }); i >= 0 {
		return schema.Refuse(cause.Conflict, "%s is exported: remove that export first", dm.tx.Exports()[i].Path)
	}
	dir, errno := dm.tx.Newest(n.Parent)
	if errno != nfsstatus.OK {
		return schema.Refuse(cause.NotFound, "%s has no parent", p)
	}
	if r := dm.changeable(dir); r != nil {
		return r
	}
	doomed := dm.tx.Datasets.Where(func(ds *schema.Dataset) bool { return inside(ds.Path) })
	for _, ds := range doomed {
		for _, s := range ds.Snapshots {
			if r := dm.mayDelete(ds, s); r != nil {
				return r
			}
		}
	}
	for _, ds := range doomed {
		for _, s := range ds.Snapshots {
			dm.retire(ds, s, 0)
		}
		dm.tx.Datasets.Changed[ds.Root] = nil
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: ds.Root}) // for what a transfer has left
	}
	cookie, _, _, _ := dm.tx.Dirents.Find(dir.Ino, path.Base(p))
	if _, errno := dm.tree.Detach(dir.Ino, cookie, n.Ino); errno == nfsstatus.OK {
		dir, _ = dm.tx.Newest(dir.Ino)
		dm.tree.TouchDir(new(*dir))
		dm.tx.Jobs.Put(schema.LooseKey(dir.Dataset, n.Ino), txn.JobPosition{})
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: dir.Dataset})
	}
	return nil
}
