package dataset

import (
	"cmp"
	"fmt"
	"path"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// AssignEntries moves the next entries of a directory into its dataset.
func (w *Worker) AssignEntries(k schema.JobKey, cookie *uint64) (done bool) {
	dir, errno := w.tx.Newest(k.ID)
	if errno != nfsstatus.OK || dir.Dataset != k.Dataset {
		return true
	}
	page, done := w.entries(dir.Ino, cookie)
	for _, e := range page {
		if n, errno := w.tx.Newest(e.Ino); errno == nfsstatus.OK {
			n = new(*n)
			if w.tx.Datasets.Join(n, dir) {
				w.tx.Supersede(n)
			}
		}
	}
	return done
}

// splittable reports whether the directory n can become the root of a dataset.
func (dm *Manager) splittable(n *schema.Inode) bool {
	ds := dm.tx.Datasets.Get(n.Dataset)
	return n.Ino == schema.RootIno || dm.tx.Datasets.MayLeave(n.Dataset) || (n.Entries == 0 && n.Born > ds.Latest() && !dm.tx.HasVersions(n) && ds != nil && ds.Transfer == nil)
}

// Split makes a directory the root of a dataset, if it can. It returns the dataset that the
// directory belongs to afterwards, which is nil only after an error of the disk or during a
// deletion.
func (dm *Manager) Split(root schema.Ino, path string) *schema.Dataset {
	if ds := dm.tx.Datasets.Get(root); ds != nil {
		return ds
	}
	n, errno := dm.tx.Newest(root)
	switch {
	case errno != nfsstatus.OK:
		return nil
	case !dm.splittable(n):
		return dm.tx.Datasets.Get(n.Dataset)
	}
	// The salt keeps FileIDs above RootID, and leaves room for all inode numbers.
	salt := uint64(schema.RandomGeneration(dm.tx.Random, root))<<31 ^ uint64(schema.RandomGeneration(^dm.tx.Random, root))
	ds := &schema.Dataset{Root: root, Path: path, Salt: salt | 1<<schema.RealBits, Created: dm.tx.Index}
	dm.tx.Datasets.Changed[root] = ds
	if root != schema.RootIno {
		n = new(*n)
		dm.tx.Datasets.Assign(n, root)
		dm.tx.Supersede(n)
	} else if dm.tx.Space.Counter(schema.CounterKey{Dataset: root}).Files != dm.tx.State.Inodes {
		ds.Links = schema.LinksSuspect
	}
	return ds
}

// dissolve hands the files of a dataset to the one that contains it.
func (dm *Manager) dissolve(ds *schema.Dataset) {
	n, errno := dm.tx.Newest(ds.Root)
	if errno != nfsstatus.OK {
		return
	}
	dir, errno := dm.tx.Newest(n.Parent)
	if errno != nfsstatus.OK {
		return
	}
	dm.tx.Datasets.Changed[ds.Root], n, dir = nil, new(*n), new(*dir)
	dm.tx.Datasets.Assign(n, dir.Dataset)
	dm.tx.Supersede(n)
	if outer := dm.tx.Datasets.Get(dir.Dataset); outer.Latest() >= ds.Created && n.Entries > 0 {
		outer = dm.tx.Datasets.Edit(outer)
		outer.MergedFrom = min(cmp.Or(outer.MergedFrom, ds.Created), ds.Created)
		outer.Merged = dm.tx.Index
	}
	dir.QuietIndex = dm.tx.Index
	dm.tx.Supersede(dir) // its snapshots have one more entry from now on
}

// problemText describes the Problem of the dataset at path.
func problemText(path string, p schema.Problem) string {
	switch {
	case p.Contains != "":
		return splitProblem(path, p.Contains)
	case p.Within != "":
		return mergeProblem(path, p.Within)
	}
	return ""
}

func splitProblem(outer, inner string) string {
	return fmt.Sprintf("the snapshots of %s contain %s, which therefore cannot have its own quota and snapshots: delete them, or export a new directory and move the files there", outer, inner)
}

func mergeProblem(inner, outer string) string {
	return fmt.Sprintf("%s has snapshots, so its files cannot become part of the quota and snapshots of %s: delete its snapshots, or export it", inner, outer)
}

// Reshape makes the datasets match the exports, as far as their snapshots allow.
func (dm *Manager) Reshape() {
	problems := map[schema.Ino]schema.Problem{}
	for _, x := range dm.tx.Exports() {
		if ds := dm.Split(x.Root, x.Path); ds != nil && ds.Root != x.Root {
			problems[ds.Root] = cmp.Or(problems[ds.Root], schema.Problem{Contains: x.Path})
		}
	}
	for _, ds := range dm.tx.Datasets.Where(func(ds *schema.Dataset) bool {
		return ds.Problem != problems[ds.Root] || !dm.tx.Datasets.Exported(ds.Path)
	}) {
		if ds.Transfer == nil && !ds.Detached && !dm.tx.Datasets.Exported(ds.Path) {
			switch outer := schema.Enclosing(ds.Path, dm.tx.Datasets.Exported); {
			case outer == "":
			case dm.tx.Datasets.MayLeave(ds.Root):
				dm.dissolve(ds)
				continue
			default:
				problems[ds.Root] = schema.Problem{Within: outer}
			}
		}
		if ds.Problem != problems[ds.Root] {
			dm.tx.Datasets.Edit(ds).Problem = problems[ds.Root]
		}
	}
}

// Counting returns the paths of the datasets that are gaining or losing files.
func (dm *Manager) Counting() map[string]bool {
	paths := map[string]bool{}
	dm.tx.Jobs.Scan(schema.JobKey{Kind: schema.JobAssign}, schema.JobKey{Kind: schema.JobAssign + 1}, func(k schema.JobKey, _ []byte) bool {
		if ds := dm.tx.Datasets.Get(k.Dataset); ds != nil {
			paths[ds.Path] = true
			for dir := range schema.Ancestors(ds.Path) {
				paths[dir] = true
			}
		}
		return true
	})
	return paths
}

// Settled checks that a snapshot of ds would have all its files and no others. It starts the check
// for foreign links if that is due.
func (dm *Manager) Settled(ds *schema.Dataset, counting map[string]bool) *cause.Error {
	switch {
	case counting[ds.Path]:
		return schema.Refuse(cause.Busy, "the files of %s are still being counted", ds.Path)
	case dm.tx.Records.Get(schema.JobKey{Kind: schema.JobSweep, Dataset: ds.Root}.Encode()) != nil:
		return schema.Refuse(cause.Busy, "a directory in %s is still being deleted", ds.Path)
	case ds.Problem.Exists() && len(ds.Snapshots) == 0 && dm.tx.Jobs.Has(schema.JobReclaim, ds.Root):
		return schema.Refuse(cause.Busy, "the exports in %s are waiting for its deleted snapshots to be freed", ds.Path)
	case ds.Links == schema.LinksOwn:
		return nil
	}
	if l := ds.Foreign; l != nil {
		_, d, found, _ := dm.tx.Dirents.Find(l.Dir, string(l.Name))
		if n, errno := dm.tx.Newest(d.Ino); found && errno == nfsstatus.OK && n.Dataset != ds.Root {
			return schema.Refuse(cause.Conflict, "%q in %s (inode %d) is a hard link to a file of another export, and snapshots would lack it: replace it by a copy, for example with `cp -p --reflink`", l.Name, ds.Path, d.Ino)
		}
	}
	if ds.Links == schema.LinksSuspect {
		ds = dm.tx.Datasets.Edit(ds)
		ds.Links = schema.LinksChecking
		ds.Foreign = nil
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobLinks, Dataset: ds.Root})
	}
	return schema.Refuse(cause.Busy, "%s is being checked for hard links to other exports", ds.Path)
}

// CheckLinks reads the directories in order of number, which renames cannot disturb.
func (w *Worker) CheckLinks(root schema.Ino, at *txn.JobPosition) (done bool) {
	ds := w.tx.Datasets.Get(root)
	for ds != nil && ds.Links == schema.LinksChecking {
		next := schema.Ino(0)
		w.tx.Records.Scan(schema.DirentKey(at.Ino, at.N), []byte{schema.PrefixDirent + 1}, func(key, _ []byte) bool {
			next = schema.InoOfKey(key)
			return false
		})
		if next == 0 {
			w.tx.Datasets.Edit(ds).Links = schema.LinksOwn
			break
		}
		if next != at.Ino {
			*at = txn.JobPosition{Ino: next}
		}
		var page []schema.DirEntry
		last := true
		if dir, errno := w.tx.Newest(next); errno == nfsstatus.OK && dir.Dataset == root {
			page, last = w.entries(next, &at.N)
		}
		for _, e := range page {
			if n, errno := w.tx.Newest(e.Ino); errno == nfsstatus.OK && n.Type != schema.TypeDir && n.Dataset != root {
				ds = w.tx.Datasets.Edit(ds)
				ds.Links = schema.LinksSuspect
				ds.Foreign = &schema.ForeignLink{Dir: next, Name: []byte(e.Name)}
				return true
			}
		}
		if last {
			*at = txn.JobPosition{Ino: next + 1}
		}
		if !w.spend(1) {
			return false
		}
	}
	return true
}

// Graft applies a Graft command.
func (dm *Manager) Graft(c *Graft) *cause.Error {
	from, r := dm.resolvePath(c.Path)
	if r != nil {
		return r
	}
	if err := schema.CheckPath(c.To); err != nil {
		return schema.Refuse(cause.Invalid, "%v", err)
	}
	to, r := dm.resolvePath(path.Dir(c.To))
	if r != nil {
		return r
	}
	if dm.tx.Datasets.Exported(c.Path) {
		return schema.Refuse(cause.Conflict, "%s is exported", c.Path)
	}
	if r := cmp.Or(dm.changeable(from), dm.changeable(to)); r != nil {
		return r
	}
	if _, errno := dm.tree.Lookup(nil, from, c.Name); errno != nfsstatus.OK {
		return schema.Refuse(cause.NotFound, "%s has no entry %q", c.Path, c.Name)
	}
	if _, errno := dm.tree.Lookup(nil, to, path.Base(c.To)); errno == nfsstatus.OK {
		return schema.Refuse(cause.Conflict, "%s exists: choose another path, or move that away", c.To)
	}
	if used := dm.tx.Space.Counter(schema.CounterKey{Dataset: to.Dataset}); from.Dataset == from.Ino && from.Entries == 1 && from.Dataset != to.Dataset {
		moved := dm.tx.Space.Counter(schema.CounterKey{Dataset: from.Dataset}).Minus(exportfs.Usage{Bytes: schema.InodeCost, Files: 1})
		if r := dm.tx.Space.CheckTotal(dm.tx.Datasets.Get(to.Dataset), used, used.Plus(moved)); r != nil {
			return r
		}
	}
	if errno := dm.tree.Rename(nil, from, c.Name, to, path.Base(c.To)); errno != nfsstatus.OK {
		return schema.Refuse(cause.Conflict, "%s cannot be created: %v", c.To, errno)
	}
	return nil
}
