package dataset

import (
	"fmt"
	"path"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// AssignEntries moves the next page of files of the directory key.ID into the dataset key.Dataset,
// starting at cookie, which it advances. It reports whether the directory is finished.
func (w *Worker) AssignEntries(key schema.JobKey, cookie *uint64) (done bool) {
	dir, status := w.tx.Newest(key.ID)
	if status != nfsstatus.OK || dir.Dataset != key.Dataset {
		// The directory has been removed, or has moved to another dataset, since it was queued.
		return true
	}

	page, done := w.nextEntries(dir.Ino, cookie)
	for _, entry := range page {
		inode, status := w.tx.Newest(entry.Ino)
		if status != nfsstatus.OK {
			continue
		}

		inode = new(*inode)
		moved := w.tx.Datasets.Join(inode, dir)
		if moved {
			w.tx.Supersede(inode)
		}
	}
	return done
}

// MarkEntries prepares the next page of files of the directory key.ID for the subtree check,
// starting at cookie, which it advances. It reports whether the directory is finished.
func (w *Worker) MarkEntries(key schema.JobKey, cookie *uint64) (done bool) {
	dir, status := w.tx.Newest(key.ID)
	if status != nfsstatus.OK {
		return true // The directory has been removed since it was queued.
	}

	page, done := w.nextEntries(dir.Ino, cookie)
	w.tx.MarkEntries(dir, page)
	return done
}

// splittable reports whether the directory inode can become the root of a dataset.
func (dm *Manager) splittable(inode *schema.Inode) bool {
	dataset := dm.tx.Datasets.Get(inode.Dataset)
	if inode.Ino == schema.RootIno || dm.tx.Datasets.MayLeave(inode.Dataset) {
		return true
	}

	// An empty directory can still leave its dataset if no snapshot has seen it.
	emptyAndUnseen := inode.Entries == 0 && inode.Born > dataset.LatestSnapshotIndex() && !dm.tx.HasVersions(inode)
	return emptyAndUnseen && dataset != nil && dataset.Transfer == nil
}

// Split gives the directory dir, which is at path, a dataset of its own, unless it is tied to its
// present dataset by snapshots or by an unfinished transfer of one (see package snapdiff). It
// returns the dataset that the directory belongs to afterwards, which is nil only after an error of
// the disk or during a deletion.
func (dm *Manager) Split(dir schema.Ino, path string) *schema.Dataset {
	// A dataset is identified by the inode number of its top directory.
	if dataset := dm.tx.Datasets.Get(dir); dataset != nil {
		return dataset
	}

	inode, status := dm.tx.Newest(dir)
	switch {
	case status != nfsstatus.OK:
		return nil
	case !dm.splittable(inode):
		return dm.tx.Datasets.Get(inode.Dataset)
	}

	dataset := &schema.Dataset{Root: dir, Path: path, Salt: dm.newSalt(dir), Created: dm.tx.Index}
	dm.tx.Datasets.Changed[dir] = dataset

	if dir == schema.RootIno {
		// Files belong to the volume's root by default, so none need be assigned. But those in
		// other datasets may have hard links in this one.
		ownFiles := dm.tx.Space.Counter(schema.CounterKey{Dataset: dir}).Files
		othersHaveFiles := ownFiles != dm.tx.State.Inodes
		if othersHaveFiles {
			dataset.Links = schema.LinksSuspect
		}
		return dataset
	}

	nextVersion := *inode
	dm.tx.Datasets.Assign(&nextVersion, dir)
	dm.tx.Supersede(&nextVersion)
	return dataset
}

// newSalt returns a random Salt for a new dataset. It has only 63 bits, which leaves room to add
// any inode number, and one of them is always set, which keeps FileIDs above RootID.
func (dm *Manager) newSalt(root schema.Ino) uint64 {
	high := uint64(schema.RandomGeneration(dm.tx.Random, root))
	low := uint64(schema.RandomGeneration(^dm.tx.Random, root))
	random := (high << 31) ^ low
	return random | (1 << schema.RealBits)
}

// dissolve deletes a dataset, and hands its files to the dataset of its parent directory.
func (dm *Manager) dissolve(dataset *schema.Dataset) {
	root, status := dm.tx.Newest(dataset.Root)
	if status != nfsstatus.OK {
		return
	}
	parent, status := dm.tx.Newest(root.Parent)
	if status != nfsstatus.OK {
		return
	}
	root = new(*root)
	parent = new(*parent)

	dm.tx.Datasets.Changed[dataset.Root] = nil // nil stands for a deletion
	dm.tx.Datasets.Assign(root, parent.Dataset)
	dm.tx.Supersede(root)

	// The outer snapshots that were taken while the dataset existed lack its files. The range of
	// log indexes [MergedFrom, Merged) is widened to cover those snapshots.
	outer := dm.tx.Datasets.Get(parent.Dataset)
	snapshotsLackFiles := outer.LatestSnapshotIndex() >= dataset.Created && root.Entries > 0
	if snapshotsLackFiles {
		outer = dm.tx.Datasets.Edit(outer)
		if outer.MergedFrom == 0 || dataset.Created < outer.MergedFrom {
			outer.MergedFrom = dataset.Created
		}
		outer.Merged = dm.tx.Index
	}

	// The parent needs a new version, because later snapshots see one more entry in it.
	parent.QuietIndex = dm.tx.Index
	dm.tx.Supersede(parent)
}

// problemText describes the Problem of the dataset at path.
func problemText(path string, problem schema.Problem) string {
	switch {
	case problem.Contains != "":
		return splitProblem(path, problem.Contains)
	case problem.Within != "":
		return mergeProblem(path, problem.Within)
	}
	return ""
}

// splitProblem explains why the export inner cannot be split from the dataset outer.
func splitProblem(outer, inner string) string {
	return fmt.Sprintf("the snapshots of %s contain %s, which therefore cannot have its own quota and snapshots: "+
		"let it share those of %[1]s, or export a new directory and move the files there", outer, inner)
}

// mergeProblem explains why the dataset inner cannot be merged into the export outer.
func mergeProblem(inner, outer string) string {
	return fmt.Sprintf("%s has snapshots, so its files cannot become part of the quota and snapshots of %s: "+
		"delete its snapshots, or export it", inner, outer)
}

// Reshape makes the datasets match the exports, as far as their snapshots allow.
func (dm *Manager) Reshape() {
	// Each export that needs one gets a dataset of its own. If an export cannot be split off, the
	// dataset that contains it gets a Problem, which names the first such export.
	problems := map[schema.Ino]schema.Problem{}
	for _, export := range dm.tx.Exports() {
		if dm.mayShare(export.MayShare) {
			continue
		}
		dataset := dm.Split(export.Root, export.Path)
		insideOther := dataset != nil && dataset.Root != export.Root
		if insideOther && problems[dataset.Root] == (schema.Problem{}) {
			problems[dataset.Root] = schema.Problem{Contains: export.Path}
		}
	}

	// Datasets without an export are merged into the enclosing export, and problems are updated.
	outdated := dm.tx.Datasets.Where(func(dataset *schema.Dataset) bool {
		return dataset.Problem != problems[dataset.Root] || !dm.tx.Datasets.Exported(dataset.Path)
	})
	for _, dataset := range outdated {
		if outer := dm.mergeTarget(dataset); outer != "" {
			if dm.tx.Datasets.MayLeave(dataset.Root) {
				dm.dissolve(dataset)
				continue
			}
			problems[dataset.Root] = schema.Problem{Within: outer}
		}

		if dataset.Problem != problems[dataset.Root] {
			dm.tx.Datasets.Edit(dataset).Problem = problems[dataset.Root]
		}
	}
}

// mergeTarget returns the path of the export that should take over the files of a dataset, or "" if
// the dataset should stay apart.
func (dm *Manager) mergeTarget(dataset *schema.Dataset) string {
	if dataset.Transfer != nil || dataset.Detached || dm.tx.Datasets.Exported(dataset.Path) {
		return ""
	}
	return schema.Enclosing(dataset.Path, dm.tx.Datasets.Exported)
}

// PathsBeingCounted returns the paths of the datasets that are gaining or losing files. The set
// also has all directories above them.
func (dm *Manager) PathsBeingCounted() map[string]bool {
	paths := map[string]bool{}
	first := schema.JobKey{Kind: schema.JobAssign}
	end := schema.JobKey{Kind: schema.JobAssign + 1}
	dm.tx.Jobs.Scan(first, end, func(key schema.JobKey, _ []byte) bool {
		if dataset := dm.tx.Datasets.Get(key.Dataset); dataset != nil {
			paths[dataset.Path] = true
			// The files come from the enclosing datasets, whose usage thus changes too.
			for dir := range schema.Ancestors(dataset.Path) {
				paths[dir] = true
			}
		}
		return true
	})
	return paths
}

// CheckSettled checks that a snapshot of dataset would have all its files and no others. It starts
// the check for hard links to other datasets if that is due. counting comes from
// Manager.PathsBeingCounted. The refusal is cause.Busy while background work is unfinished, and
// cause.Conflict for a hard link that the user must remove.
func (dm *Manager) CheckSettled(dataset *schema.Dataset, counting map[string]bool) *cause.Error {
	sweep := schema.JobKey{Kind: schema.JobSweep, Dataset: dataset.Root}
	awaitsReshape := dataset.Problem.Exists() && len(dataset.Snapshots) == 0
	switch {
	case counting[dataset.Path]:
		return schema.Refuse(cause.Busy, "the files of %s are still being counted", dataset.Path)
	case dm.tx.Records.Get(sweep.Encode()) != nil:
		return schema.Refuse(cause.Busy, "a directory in %s is still being deleted", dataset.Path)
	case awaitsReshape && dm.tx.Jobs.Has(schema.JobReclaim, dataset.Root):
		return schema.Refuse(cause.Busy, "the exports in %s are waiting for its deleted snapshots to be freed",
			dataset.Path)
	case dataset.Links == schema.LinksOwn:
		return nil
	}

	// Another check is useless while the link that the last one found is still there.
	if link := dataset.Foreign; link != nil {
		_, entry, found, _ := dm.tx.Dirents.Find(link.Dir, string(link.Name))
		inode, status := dm.tx.Newest(entry.Ino)
		stillForeign := found && status == nfsstatus.OK && inode.Dataset != dataset.Root
		if stillForeign {
			return schema.Refuse(cause.Conflict,
				"%q in %s (inode %d) is a hard link to a file of another export, and snapshots would lack it: "+
					"replace it by a copy, for example with `cp -p --reflink`", link.Name, dataset.Path, entry.Ino)
		}
	}

	if dataset.Links == schema.LinksSuspect {
		dataset = dm.tx.Datasets.Edit(dataset)
		dataset.Links = schema.LinksChecking
		dataset.Foreign = nil
		dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobLinks, Dataset: dataset.Root})
	}
	return schema.Refuse(cause.Busy, "%s is being checked for hard links to other exports", dataset.Path)
}

// CheckLinks continues, from position, to search the dataset root for hard links to the files of
// other datasets. The search ends at the first such link, and its result is stored in Dataset.Links
// and Dataset.Foreign. It reads the directories in order of number, which renames cannot disturb.
func (w *Worker) CheckLinks(root schema.Ino, position *txn.JobPosition) (done bool) {
	dataset := w.tx.Datasets.Get(root)
	if dataset == nil || dataset.Links != schema.LinksChecking {
		return true
	}

	for {
		next := w.nextDirectory(position)
		if next == 0 {
			// All directories have been read without finding such a link.
			w.tx.Datasets.Edit(dataset).Links = schema.LinksOwn
			return true
		}

		// The cookie in position.N is valid only for the directory that it came from.
		if next != position.Ino {
			*position = txn.JobPosition{Ino: next}
		}

		link, dirDone := w.findForeignLink(root, next, &position.N)
		if link != nil {
			dataset = w.tx.Datasets.Edit(dataset)
			dataset.Links = schema.LinksSuspect
			dataset.Foreign = link
			return true
		}

		if dirDone {
			*position = txn.JobPosition{Ino: next + 1}
		}
		if !w.spend(1) {
			return false
		}
	}
}

// findForeignLink reads the next page of the directory ino from cookie on, and advances cookie. A
// directory outside the dataset root counts as done. It returns the first entry that names a file
// of another dataset, or nil.
func (w *Worker) findForeignLink(root, ino schema.Ino, cookie *uint64) (link *schema.ForeignLink, dirDone bool) {
	dir, status := w.tx.Newest(ino)
	if status != nfsstatus.OK || dir.Dataset != root {
		return nil, true
	}

	page, dirDone := w.nextEntries(ino, cookie)
	for _, entry := range page {
		inode, status := w.tx.Newest(entry.Ino)
		foreign := status == nfsstatus.OK && inode.Type != schema.TypeDir && inode.Dataset != root
		if foreign {
			return &schema.ForeignLink{Dir: ino, Name: []byte(entry.Name)}, dirDone
		}
	}
	return nil, dirDone
}

// nextDirectory returns the first directory that has an entry at or after position, or 0.
func (w *Worker) nextDirectory(position *txn.JobPosition) schema.Ino {
	var dir schema.Ino
	first := schema.DirentKey(position.Ino, position.N)
	w.tx.Records.Scan(first, []byte{schema.PrefixDirent + 1}, func(key, _ []byte) bool {
		dir = schema.InoOfKey(key)
		return false
	})
	return dir
}

// Graft moves the entry cmd.Name of the directory cmd.Path to its destination.
func (dm *Manager) Graft(cmd *Graft) *cause.Error {
	to := cmd.Destination()
	sourceDir, refusal := dm.resolvePath(cmd.Path)
	if refusal != nil {
		return refusal
	}
	if err := schema.CheckPath(to); err != nil {
		return schema.Refuse(cause.Invalid, "%v", err)
	}
	targetDir, refusal := dm.resolvePath(path.Dir(to))
	if refusal != nil {
		return refusal
	}

	if cmd.Place != nil && cmd.Place.Dir != targetDir.Ino {
		return schema.Refuse(cause.Conflict, "%q has just been replaced: look at it, and try again", path.Dir(to))
	}
	if dm.tx.Datasets.Exported(cmd.Path) {
		return schema.Refuse(cause.Conflict, "%s is exported", cmd.Path)
	}
	if refusal := dm.checkChangeable(sourceDir); refusal != nil {
		return refusal
	}
	if refusal := dm.checkChangeable(targetDir); refusal != nil {
		return refusal
	}
	if _, status := dm.tree.Lookup(nil /* cred */, sourceDir, cmd.Name); status != nfsstatus.OK {
		return schema.Refuse(cause.NotFound, "%s has no entry %q", cmd.Path, cmd.Name)
	}

	newName := path.Base(to)
	if cmd.Replaces() {
		newName = string(cmd.Place.Aside)
	}
	if _, status := dm.tree.Lookup(nil /* cred */, targetDir, newName); status == nfsstatus.OK {
		return schema.Refuse(cause.Conflict, "%s exists: choose another path, or move that away",
			path.Join(path.Dir(to), newName))
	}
	if refusal := dm.checkGraftQuota(sourceDir, targetDir); refusal != nil {
		return refusal
	}

	status := dm.moveIntoPlace(cmd, sourceDir, targetDir)
	switch {
	case status == nfsstatus.OK:
		return nil
	case cmd.Place != nil && status == nfsstatus.ErrDelay:
		return schema.Refuse(cause.Busy, "%q is delegated to a client, or space is still being freed", to)
	case cmd.Place != nil && status == nfsstatus.ErrNoSpace:
		return schema.Refuse(cause.NoSpace, "volume %s has no space for %q", dm.tx.Base.Name, to)
	}
	return schema.Refuse(cause.Conflict, "%s cannot be created: %v", to, status)
}

// moveIntoPlace makes the renames of a Graft. Like those of a client, they recall delegations.
func (dm *Manager) moveIntoPlace(cmd *Graft, from, to *schema.Inode) nfsstatus.Status {
	name := path.Base(cmd.Destination())
	if !cmd.Replaces() {
		return dm.tree.Rename(nil /* cred */, from, cmd.Name, to, name)
	}

	aside := string(cmd.Place.Aside)
	if status := dm.tree.Rename(nil /* cred */, to, name, to, aside); status != nfsstatus.OK {
		return status
	}

	status := dm.tree.Rename(nil /* cred */, from, cmd.Name, to, name)
	if status != nfsstatus.OK {
		// The way back needs nothing that the first rename has not already obtained.
		_ = dm.tree.Rename(nil /* cred */, to, aside, to, name)
	}
	return status
}

// checkGraftQuota checks that the dataset of the directory to has space for the entry that a Graft
// takes from the directory from. Usage is counted only for whole datasets, so the check is skipped
// unless the entry is the only one at the top of its dataset.
func (dm *Manager) checkGraftQuota(from, to *schema.Inode) *cause.Error {
	used := dm.tx.Space.Counter(schema.CounterKey{Dataset: to.Dataset})
	movesWholeDataset := from.Dataset == from.Ino && from.Entries == 1
	if !movesWholeDataset || from.Dataset == to.Dataset {
		return nil
	}

	// The directory from counts in its dataset's usage, but stays behind.
	topDirectory := exportfs.Usage{Bytes: schema.InodeCost, Files: 1}
	moved := dm.tx.Space.Counter(schema.CounterKey{Dataset: from.Dataset}).Minus(topDirectory)
	return dm.tx.Space.CheckTotal(dm.tx.Datasets.Get(to.Dataset), used, used.Plus(moved))
}
