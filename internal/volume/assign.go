package volume

import (
	"cmp"
	"fmt"
	"path"
)

// Every inode names its dataset. When an export is added to existing files or removed from them, a
// job walks the tree and reassigns them. No file leaves a dataset that has snapshots, so all
// versions of an inode belong to one dataset.

// mayLeave reports whether files can be taken from a dataset.
func (tx *Tx) mayLeave(root Ino) bool {
	ds := tx.dataset(root)
	return (ds == nil || len(ds.snapshots) == 0 && ds.Transfer == nil && !ds.Mirror) && !tx.hasJob(jobReclaim, root)
}

// mayJoin reports whether n can get a name in dir.
func (tx *Tx) mayJoin(n, dir *Inode) bool { return n.dataset == dir.dataset || tx.mayLeave(n.dataset) }

// join notes that n, an unpublished copy, has a name in dir. It reports whether that has moved n to
// another dataset.
func (tx *Tx) join(n, dir *Inode) bool {
	switch n.Parent = dir.Ino; {
	case n.dataset == dir.dataset || tx.dataset(n.Ino) != nil:
		return false
	case !tx.mayLeave(n.dataset):
		tx.suspectLinks(dir.dataset)
		return false
	case n.Type != TypeDir && n.Nlink > 1:
		tx.suspectLinks(n.dataset)
	}
	tx.assign(n, dir.dataset)
	return true
}

// assign moves n, an unpublished copy, to a dataset, and has a job move what it contains.
func (tx *Tx) assign(n *Inode, root Ino) {
	tx.forgetOrigin(n)
	if n.dataset, n.origin, n.quietIndex = root, 0, tx.index; n.Entries > 0 {
		tx.putJob(jobKey{kind: queueAssign, dataset: root, id: n.Ino}, position{})
		tx.addJob(jobKey{kind: jobAssign, dataset: root})
	}
}

func (w *worker) assignEntries(k jobKey, cookie *uint64) (done bool) {
	dir, errno := w.inode(k.id)
	if errno != OK || dir.dataset != k.dataset {
		return true
	}
	page, done := w.entries(dir.Ino, cookie)
	for _, e := range page {
		if n, errno := w.inode(e.Ino); errno == OK {
			if n = new(*n); w.join(n, dir) {
				w.supersede(n)
			}
		}
	}
	return done
}

// splittable reports whether the directory n can become the root of a dataset.
func (tx *Tx) splittable(n *Inode) bool {
	ds := tx.dataset(n.dataset)
	return n.Ino == RootIno || tx.mayLeave(n.dataset) || n.Entries == 0 && n.born > ds.latest() && !tx.hasVersions(n) && ds != nil && ds.Transfer == nil
}

// split makes a directory the root of a dataset, if it can. It returns the dataset that the
// directory belongs to afterwards, which is nil only after an error of the disk or during a
// deletion.
func (tx *Tx) split(root Ino, path string) *dataset {
	if ds := tx.dataset(root); ds != nil {
		return ds
	}
	n, errno := tx.inode(root)
	switch {
	case errno != OK:
		return nil
	case !tx.splittable(n):
		return tx.dataset(n.dataset)
	}
	// The salt keeps FileIDs above RootID, and leaves room for all inode numbers.
	salt := uint64(randomGeneration(tx.random, root))<<31 ^ uint64(randomGeneration(^tx.random, root))
	ds := &dataset{Root: root, Path: path, Salt: salt | 1<<realBits, Created: tx.index}
	if tx.datasets[root] = ds; root != RootIno {
		n = new(*n)
		tx.assign(n, root)
		tx.supersede(n)
	} else if tx.counter(counterKey{dataset: root}).Files != tx.state.inodes {
		ds.Links = linksSuspect
	}
	return ds
}

// dissolve hands the files of a dataset to the one that contains it.
func (tx *Tx) dissolve(ds *dataset) {
	n, errno := tx.inode(ds.Root)
	if errno != OK {
		return
	}
	dir, errno := tx.inode(n.Parent)
	if errno != OK {
		return
	}
	tx.datasets[ds.Root], n, dir = nil, new(*n), new(*dir)
	tx.assign(n, dir.dataset)
	tx.supersede(n)
	if outer := tx.dataset(dir.dataset); outer.latest() >= ds.Created && n.Entries > 0 {
		outer = tx.edit(outer)
		outer.MergedFrom, outer.Merged = min(cmp.Or(outer.MergedFrom, ds.Created), ds.Created), tx.index
	}
	dir.quietIndex = tx.index
	tx.supersede(dir) // its snapshots have one more entry from now on
}

func splitProblem(outer, inner string) string {
	return fmt.Sprintf("the snapshots of %s contain %s, which therefore cannot have its own quota and snapshots: delete them, or export a new directory and move the files there", outer, inner)
}

func mergeProblem(inner, outer string) string {
	return fmt.Sprintf("%s has snapshots, so its files cannot become part of the quota and snapshots of %s: delete its snapshots, or export it", inner, outer)
}

// enclosing returns the nearest export above a path, or "".
func enclosing(p string, exported func(string) bool) string {
	for dir := range ancestors(p) {
		if exported(dir) {
			return dir
		}
	}
	return ""
}

// reshape makes the datasets match the exports, as far as their snapshots allow.
func (tx *Tx) reshape() {
	problems := map[Ino]string{}
	for _, x := range tx.exports {
		if ds := tx.split(x.Root, x.Path); ds != nil && ds.Root != x.Root {
			problems[ds.Root] = cmp.Or(problems[ds.Root], splitProblem(ds.Path, x.Path))
		}
	}
	for _, ds := range tx.datasetsWhere(func(ds *dataset) bool { return ds.Problem != problems[ds.Root] || !tx.exported(ds.Path) }) {
		if ds.Transfer == nil && !ds.Detached && !tx.exported(ds.Path) {
			switch outer := enclosing(ds.Path, tx.exported); {
			case outer == "":
			case tx.mayLeave(ds.Root):
				tx.dissolve(ds)
				continue
			default:
				problems[ds.Root] = mergeProblem(ds.Path, outer)
			}
		}
		if ds.Problem != problems[ds.Root] {
			tx.edit(ds).Problem = problems[ds.Root]
		}
	}
}

// CheckDatasets returns an error that wraps ErrConflict if an export table with these paths would
// give a dataset a Problem that it does not have now.
func (v *Volume) CheckDatasets(exports []string) error {
	wanted := make(map[string]bool, len(exports))
	for _, p := range exports {
		wanted[p] = true
	}
	return v.inspect(func(tx *Tx) error {
		for _, p := range exports {
			if _, known := v.datasets.byPath[p]; known || tx.exported(p) {
				continue
			}
			if n, r := tx.resolvePath(p); r == nil && n.Type == TypeDir && !tx.splittable(n) && tx.dataset(n.dataset).latest() != 0 {
				return refuse(ErrConflict, "%s", splitProblem(tx.dataset(n.dataset).Path, p))
			}
		}
		for _, ds := range v.datasets.byRoot {
			if wanted[ds.Path] || len(ds.snapshots) == 0 || ds.Detached || ds.Problem != "" {
				continue
			}
			if outer := enclosing(ds.Path, func(p string) bool { return wanted[p] }); outer != "" {
				return refuse(ErrConflict, "%s", mergeProblem(ds.Path, outer))
			}
		}
		return nil
	})
}

// counting returns the paths of the datasets that are gaining or losing files.
func (tx *Tx) counting() map[string]bool {
	paths := map[string]bool{}
	tx.scanJobs(jobKey{kind: jobAssign}, jobKey{kind: jobAssign + 1}, func(k jobKey, _ []byte) bool {
		if ds := tx.dataset(k.dataset); ds != nil {
			paths[ds.Path] = true
			for dir := range ancestors(ds.Path) {
				paths[dir] = true
			}
		}
		return true
	})
	return paths
}

// Files that existed before their exports may have hard links in several of them. Such a file
// belongs to one dataset, and the snapshots of the others would lack it.
type linkState uint8

const (
	linksOwn      linkState = 0 // all entries name inodes of the dataset, or nested datasets
	linksSuspect  linkState = 1
	linksChecking linkState = 2
)

// foreignLink is an entry that names a file of another dataset.
type foreignLink struct {
	Dir  Ino    `json:"dir"`
	Name []byte `json:"name"`
}

func (tx *Tx) suspectLinks(root Ino) {
	if ds := tx.dataset(root); ds != nil && ds.Links != linksSuspect {
		tx.edit(ds).Links = linksSuspect
	}
}

// settled checks that a snapshot of ds would have all its files and no others. It starts the check
// for foreign links if that is due.
func (tx *Tx) settled(ds *dataset, counting map[string]bool) *refusal {
	switch {
	case counting[ds.Path]:
		return refuse(ErrBusy, "the files of %s are still being counted", ds.Path)
	case tx.records.Get(jobKey{kind: jobSweep, dataset: ds.Root}.encode()) != nil:
		return refuse(ErrBusy, "a directory in %s is still being deleted", ds.Path)
	case ds.Problem != "" && len(ds.snapshots) == 0 && tx.hasJob(jobReclaim, ds.Root):
		return refuse(ErrBusy, "the exports in %s are waiting for its deleted snapshots to be freed", ds.Path)
	case ds.Links == linksOwn:
		return nil
	}
	if l := ds.Foreign; l != nil {
		_, d, found, _ := tx.find(l.Dir, string(l.Name))
		if n, errno := tx.inode(d.ino); found && errno == OK && n.dataset != ds.Root {
			return refuse(ErrConflict, "%q in %s (inode %d) is a hard link to a file of another export, and snapshots would lack it: replace it by a copy, for example with `cp -p --reflink`", l.Name, ds.Path, d.ino)
		}
	}
	if ds.Links == linksSuspect {
		ds = tx.edit(ds)
		ds.Links, ds.Foreign = linksChecking, nil
		tx.addJob(jobKey{kind: jobLinks, dataset: ds.Root})
	}
	return refuse(ErrBusy, "%s is being checked for hard links to other exports", ds.Path)
}

// checkLinks reads the directories in order of number, which renames cannot disturb.
func (w *worker) checkLinks(root Ino, at *position) (done bool) {
	ds := w.dataset(root)
	for ds != nil && ds.Links == linksChecking {
		next := Ino(0)
		w.records.Scan(direntKey(at.ino, at.n), []byte{prefixDirent + 1}, func(key, _ []byte) bool {
			next = inoOfKey(key)
			return false
		})
		if next == 0 {
			w.edit(ds).Links = linksOwn
			break
		}
		if next != at.ino {
			*at = position{ino: next}
		}
		var page []DirEntry
		last := true
		if dir, errno := w.inode(next); errno == OK && dir.dataset == root {
			page, last = w.entries(next, &at.n)
		}
		for _, e := range page {
			if n, errno := w.inode(e.Ino); errno == OK && n.Type != TypeDir && n.dataset != root {
				ds = w.edit(ds)
				ds.Links, ds.Foreign = linksSuspect, &foreignLink{next, []byte(e.Name)}
				return true
			}
		}
		if last {
			*at = position{ino: next + 1}
		}
		if !w.spend(1) {
			return false
		}
	}
	return true
}

func (tx *Tx) graft(c *Graft) *refusal {
	from, r := tx.resolvePath(c.Path)
	if r != nil {
		return r
	}
	if err := checkPath(c.To); err != nil {
		return refuse(ErrBadCommand, "%v", err)
	}
	to, r := tx.resolvePath(path.Dir(c.To))
	if r != nil {
		return r
	}
	if tx.exported(c.Path) {
		return refuse(ErrConflict, "%s is exported", c.Path)
	}
	if r := cmp.Or(tx.changeable(from), tx.changeable(to)); r != nil {
		return r
	}
	if _, errno := tx.Lookup(nil, from, c.Name); errno != OK {
		return refuse(ErrNotFound, "%s has no entry %q", c.Path, c.Name)
	}
	if _, errno := tx.Lookup(nil, to, path.Base(c.To)); errno == OK {
		return refuse(ErrConflict, "%s exists: choose another path, or move that away", c.To)
	}
	if used := tx.counter(counterKey{dataset: to.dataset}); from.dataset == from.Ino && from.Entries == 1 && from.dataset != to.dataset {
		moved := tx.counter(counterKey{dataset: from.dataset}).Minus(Usage{Bytes: inodeCost, Files: 1})
		if r := tx.checkTotal(tx.dataset(to.dataset), used, used.Plus(moved)); r != nil {
			return r
		}
	}
	if errno := tx.Rename(nil, from, c.Name, to, path.Base(c.To)); errno != OK {
		return refuse(ErrConflict, "%s cannot be created: %v", c.To, errno)
	}
	return nil
}
