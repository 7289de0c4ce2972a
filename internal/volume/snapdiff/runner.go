package snapdiff

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Runner starts, continues and ends transfers within one transaction.
type Runner struct {
	tx       *txn.Tx
	files    *filedata.Files
	tree     *namespace.Tree
	datasets *dataset.Manager
}

// NewRunner returns the Runner of a transaction.
func NewRunner(tx *txn.Tx, files *filedata.Files, tree *namespace.Tree, datasets *dataset.Manager) Runner {
	return Runner{tx, files, tree, datasets}
}

// Rollback starts a rollback.
func (tr *Runner) Rollback(c *dataset.Rollback) *cause.Error {
	ds, s, r := tr.datasets.SnapshotAt(c.Path, c.Name)
	r = cmp.Or(r, schema.CheckID(c.Undo.ID))
	if r == nil && c.Undo.Name != "" {
		r = c.Undo.Check()
	}
	switch {
	case r != nil || ds.Repeats(c.Undo.ID):
		return r
	case !ds.Receiving():
		r = ds.Idle()
	case c.Undo.Name != "":
		c.Undo = schema.SnapshotSpec{ID: c.Undo.ID} // half a transfer is not a state to return to
	}
	r = cmp.Or(r, ds.HasRoom(&c.Undo), tr.admitRollback(ds, s), tr.datasets.Settled(ds, tr.datasets.Counting()))
	if r != nil {
		return r
	}
	if ds.MergedFrom <= s.Index && s.Index < ds.Merged && !ds.Mirror { // a mirror keeps what it had in Undo
		return schema.Refuse(cause.Conflict, "snapshot %s lacks the files of an export that was nested in %s at the time, and a rollback would remove them: copy the files that you need from %s instead", s.Name, ds.Path, schema.SnapshotDir)
	}
	for _, inner := range tr.tx.Datasets.All() {
		if exportfs.IsBelow(inner.Path, ds.Path) && inner.Created > s.Index && !tr.sameParents(inner, ds, s) {
			return schema.Refuse(cause.Conflict, "the directories that lead to the export %s are newer than snapshot %s, and cannot be removed: copy the files that you need from %s instead", inner.Path, s.Name, schema.SnapshotDir)
		}
	}
	tr.startRollback(ds, s, c.Undo)
	return nil
}

// sameParents reports whether the directories of ds above a nested dataset were in the same places
// in a snapshot, and the name of the nested dataset was free.
func (tr *Runner) sameParents(inner, ds *schema.Dataset, s *schema.Snapshot) bool {
	dir := tr.tx.VersionOf(ds.Root, ds.Root, &schema.Snapshot{Index: s.Index})
	now, errno := tr.tx.Newest(ds.Root)
	for name := range strings.SplitSeq(strings.TrimPrefix(inner.Path[len(ds.Path):], "/"), "/") {
		if errno != nfsstatus.OK || dir == nil {
			return false
		}
		if now, errno = tr.tree.Lookup(nil, now, name); errno != nfsstatus.OK {
			return false
		}
		first := tr.tx.Base.FirstCookie(name)
		entries, _ := tr.tx.EntryPage(dir, first, first+schema.MaxOrdinal+1, schema.MaxOrdinal+2)
		i := slices.IndexFunc(entries, func(e schema.DirEntry) bool { return e.Name == name })
		if now.Dataset != ds.Root || i < 0 || entries[i].Ino != now.Ino {
			return now.Dataset != ds.Root && i < 0
		}
		dir = tr.tx.VersionOf(ds.Root, now.Ino, dir.View.Snapshot)
	}
	return true
}

// startRollback starts a rollback to s.
func (tr *Runner) startRollback(ds *schema.Dataset, s *schema.Snapshot, undo schema.SnapshotSpec) {
	// The clients of a mirror have not seen the half of a transfer that is being undone.
	unseen := ds.Receiving() && ds.Matches == s.Index
	base := tr.datasets.AddSnapshot(ds, undo)
	tr.tx.Datasets.Edit(ds).Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferRollback, ID: undo.ID}, Source: ds.Root, Base: base.Index, Target: s.Index}
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTransfer, Dataset: ds.Root})
	if unseen {
		return
	}
	table := slices.Clone(tr.tx.Exports())
	for i, x := range table {
		if x.Path != ds.Path && !exportfs.IsBelow(x.Path, ds.Path) {
			continue
		}
		if root, errno := tr.tx.Newest(x.Root); errno == nfsstatus.OK && root.Dataset == ds.Root {
			table[i].Since = tr.tx.Index
		}
	}
	tr.tx.PutExports(table)
}

// abandon rolls a mirror back to its last complete state.
func (tr *Runner) abandon(ds *schema.Dataset) {
	tr.startRollback(ds, ds.WithIndex(ds.Matches), schema.SnapshotSpec{ID: fmt.Sprint("abandon-", tr.tx.Index)})
}

// emptyDataset returns the dataset at a path, which it creates if necessary. It must have no files
// and no snapshots, and may contain other datasets only if nesting is set.
func (tr *Runner) emptyDataset(path string, nesting bool) (*schema.Dataset, *cause.Error) {
	if err := schema.CheckPath(path); err != nil {
		return nil, schema.Refuse(cause.Invalid, "%v", err)
	}
	for dir := range schema.Ancestors(path) {
		if outer := tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[dir]); outer != nil && outer.Transfer != nil {
			return nil, outer.Idle()
		}
	}
	occupied := schema.Refuse(cause.Conflict, "%s exists and is not empty: choose another path", path)
	root, errno := tr.datasets.ExportDir(&schema.ExportSpec{Path: path})
	switch {
	case errno != nfsstatus.OK:
		return nil, schema.Refuse(cause.Conflict, "%s cannot be created: %v", path, errno)
	case root.Entries > 0 && !(nesting && tr.onlyDatasets(root)):
		return nil, occupied
	}
	ds := tr.datasets.Split(root.Ino, path)
	if ds == nil || ds.Root != root.Ino || ds.Find(func(s *schema.Snapshot) bool { return !s.Hidden() }) != nil {
		return nil, schema.Refuse(cause.Conflict, "%s has snapshots or is part of one: choose another path", path)
	}
	if r := cmp.Or(ds.Idle(), tr.datasets.Settled(ds, tr.datasets.Counting())); r != nil {
		return nil, r
	}
	ds = tr.tx.Datasets.Edit(ds)
	ds.Detached = !tr.tx.Datasets.Exported(path)
	return ds, nil
}

// onlyDatasets reports whether all entries of a directory are nested datasets.
func (tr *Runner) onlyDatasets(dir *schema.Inode) bool {
	eof, _ := tr.tree.ReadDir(dir, 0, func(e schema.DirEntry) bool { return tr.tx.Datasets.Get(e.Ino) != nil })
	return eof
}

// Clone starts a clone.
func (tr *Runner) Clone(c *dataset.Clone) *cause.Error {
	from, s, r := tr.datasets.SnapshotAt(c.Path, c.Name)
	r = cmp.Or(r, schema.CheckID(c.ID))
	if r != nil || tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[c.To]).Repeats(c.ID) {
		return r
	}
	if r := tr.tx.Space.CheckRoom(s.Usage.Files * (schema.InodeCost + schema.NameCost)); r != nil {
		return r
	}
	ds, r := tr.emptyDataset(c.To, false)
	if r != nil {
		return r
	}
	if ds.Mirror {
		return schema.Refuse(cause.Conflict, "%s is a mirror: choose another path", c.To)
	}
	tr.tx.Datasets.Edit(ds).Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferClone, ID: c.ID}, Source: from.Root, Target: s.Index}
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTransfer, Dataset: ds.Root})
	return nil
}

// SetMirror applies a SetMirror command.
func (tr *Runner) SetMirror(c *dataset.SetMirror) *cause.Error {
	ds, r := tr.tx.Datasets.At(c.Path)
	switch {
	case r != nil || ds.Mirror == c.Mirror:
		return r
	case c.Mirror && ds.Transfer != nil, !c.Mirror && ds.Transfer != nil && !ds.Receiving():
		return ds.Idle()
	case !c.Mirror && ds.Matches != 0 && ds.WithIndex(ds.Matches).Hidden():
		return schema.Refuse(cause.Conflict, "the mirror %s has not received a complete copy yet", ds.Path)
	case ds.Receiving():
		tr.abandon(ds)
	}
	ds = tr.tx.Datasets.Edit(ds)
	ds.Mirror = c.Mirror
	ds.Matches = 0
	return nil
}

// Begin prepares a dataset for batches of changes.
func (tr *Runner) Begin(c *dataset.BeginTransfer) *cause.Error {
	ds := tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[c.Path])
	if r := schema.CheckID(c.ID); r != nil || (ds != nil && ds.Transfer != nil && ds.Transfer.ID == c.ID) {
		return r
	}
	var r *cause.Error
	switch {
	case c.Copy && (!tr.copying() || (ds != nil && ds.Mirror)):
		r = schema.Refuse(cause.Conflict, "%s is not being copied from another server", c.Path)
	case ds != nil && ds.Mirror && ds.Receiving():
		tr.abandon(ds)
		return tr.tx.Datasets.Get(ds.Root).Idle()
	case ds != nil && ds.Transfer != nil:
		r = ds.Idle()
	case c.Base == "" && !c.Copy:
		ds, r = tr.emptyDataset(c.Path, true)
	case ds == nil:
		_, r = tr.tx.Datasets.At(c.Path)
	case c.Copy:
		r = tr.datasets.Settled(ds, tr.datasets.Counting())
	case !ds.Mirror:
		r = schema.Refuse(cause.Conflict, "%s is not a mirror", c.Path)
	case ds.Matches == 0 || ds.WithIndex(ds.Matches).ID != c.Base:
		r = schema.Refuse(cause.Conflict, "the mirror %s is not at the snapshot that the changes start from", c.Path)
	default:
		r = tr.datasets.Settled(ds, tr.datasets.Counting())
	}
	if r != nil {
		return r
	}
	ds = tr.tx.Datasets.Edit(ds)
	ds.Mirror = ds.Mirror || c.Mirror
	if ds.Mirror && ds.Matches == 0 {
		// Clients see this empty state meanwhile, and an abandoned transfer returns to it.
		ds.Matches = tr.datasets.AddSnapshot(ds, schema.SnapshotSpec{ID: fmt.Sprint("empty-", tr.tx.Index)}).Index
	}
	ds.Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferReceive, ID: c.ID}}
	return nil
}

func (tr *Runner) copying() bool { return tr.tx.Switch.Predecessor.In(predecessor.Copying) }

// receivingAt returns the dataset that is receiving the transfer id, if that is at the given
// cursor.
func (tr *Runner) receivingAt(path, id string, cursor []byte) (*schema.Dataset, *cause.Error) {
	switch ds, r := tr.tx.Datasets.At(path); {
	case r != nil:
		return nil, r
	case !ds.Receiving() || ds.Transfer.ID != id:
		return nil, schema.Refuse(cause.Conflict, "%s is not receiving this transfer", path)
	case !bytes.Equal(ds.Transfer.Cursor, cursor):
		return nil, schema.Refuse(cause.Conflict, "the transfer to %s is at another position", path)
	default:
		return ds, nil
	}
}

// ApplyBatch applies an EntryReceive.
func (tr *Runner) ApplyBatch(payload []byte) *cause.Error {
	b, err := DecodeBatch(payload)
	if err != nil {
		return schema.Refuse(cause.Invalid, "%v", err)
	}
	ds, r := tr.receivingAt(b.Path, b.Transfer, b.After)
	if r != nil {
		return r
	}
	in := receiver{tr.tx, tr.files, tr.tree, ds, *ds.Transfer}

	// Each repetition of the batch drops and sets its own attributes again. They do not count, so
	// that it gets further every time.
	for i := range b.Changes {
		tr.tx.XattrWork -= 2 * b.Changes[i].Attr.Bytes()
	}
	for i := range b.Changes {
		if tr.tx.Overloaded() {
			return schema.Refuse(cause.Busy, "the extended attributes in %s need another step", ds.Path)
		}
		if r := in.apply(&b.Changes[i]); r != nil {
			return r
		}
	}
	in.t.Cursor = bytes.Clone(b.Cursor)
	tr.tx.Datasets.Edit(ds).Transfer = &in.t
	return nil
}

// Finish accepts the end of the batches, and leaves the rest to a job.
func (tr *Runner) Finish(c *dataset.FinishTransfer) *cause.Error {
	if ds := tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[c.Path]); c.ID != "" && ds.Repeats(c.ID) && !ds.Receiving() {
		return nil
	}
	ds, r := tr.receivingAt(c.Path, c.ID, c.Cursor)
	switch {
	case r != nil:
	case c.Snapshot != nil:
		r = cmp.Or(c.Snapshot.Check(), ds.HasRoom(c.Snapshot))
	case ds.Mirror:
		r = schema.Refuse(cause.Invalid, "a transfer to a mirror must end with a snapshot")
	}
	if r == nil && !ds.Mirror && !tr.copying() { // only its end frees what a pass has removed
		r = tr.tx.Space.CheckTotal(ds, exportfs.Usage{}, tr.tx.Space.Counter(schema.CounterKey{Dataset: ds.Root}))
	}
	if r != nil {
		return r
	}
	t := *ds.Transfer
	t.Finishing = true
	t.Snapshot = c.Snapshot
	tr.tx.Datasets.Edit(ds).Transfer = &t
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: ds.Root})
	return nil
}

// Continue applies the next changes of a rollback or a clone.
func (tr *Runner) Continue(w *dataset.Worker, root schema.Ino) (done bool, r *cause.Error) {
	ds := tr.tx.Datasets.Get(root)
	if ds == nil {
		return true, nil
	}
	in := receiver{tr.tx, tr.files, tr.tree, ds, *ds.Transfer}
	from := tr.tx.Datasets.Get(in.t.Source)
	d := differ{tx: tr.tx, files: tr.files, ds: from, base: from.WithIndex(in.t.Base), target: from.WithIndex(in.t.Target), budget: max(w.Budget, 1)}
	if d.target == nil || !d.at.decode(in.t.Cursor) {
		tr.tx.Corrupt("a transfer", schema.NumberKey(schema.PrefixDataset, uint64(root)))
		return true, nil
	}
	d.emit = func(c *Change) bool {
		before := tr.files.Effort()
		r = in.apply(c)
		d.budget -= (tr.files.Effort() - before) / 4 // the differ has counted a change of few extents
		if tr.tx.Overloaded() {
			d.budget = 0
		}
		return r == nil
	}
	done = d.run()
	w.Budget, r = d.budget, cmp.Or(r, d.refused)
	in.t.Cursor = d.at.encode()
	in.t.Finishing = done
	in.t.Stalled = ""
	if r != nil && r.Code != cause.Busy {
		in.t.Stalled = schema.StalledRefused
		if r.Code == cause.NoSpace {
			in.t.Stalled = schema.StalledFull
		}
	}
	tr.tx.Datasets.Edit(ds).Transfer = &in.t
	if done {
		tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: root})
	}
	return done, r
}

// End makes the result of a transfer visible, once its loose inodes are gone.
func (tr *Runner) End(w *dataset.Worker, root schema.Ino) {
	ds := tr.tx.Datasets.Get(root)
	if ds == nil || ds.Transfer == nil || !ds.Transfer.Finishing {
		return
	}
	ds = tr.tx.Datasets.Edit(ds)
	t := ds.Transfer
	if ds.Mirror && t.Kind == schema.TransferReceive && tr.tx.Space.CheckTotal(ds, ds.BaseUsage(), tr.tx.Space.Counter(schema.CounterKey{Dataset: root})) != nil {
		ds.Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferReceive, ID: t.ID}}
		tr.abandon(ds)
		w.Budget = 0 // see AddSnapshot
		return
	}
	result := t.Target
	if t.Snapshot != nil {
		result = tr.datasets.AddSnapshot(ds, *t.Snapshot).Index
		w.Budget = 0 // see AddSnapshot
	}
	ds.Transfer = nil
	ds.LastTransfer = t.ID
	if ds.Mirror {
		ds.Matches = result
	}
	for _, s := range ds.Snapshots {
		if s.Hidden() && s.Index != ds.Matches {
			tr.datasets.DropSnapshot(ds, s)
		}
	}
	if ds.Problem.Exists() { // an export may have been added within it meanwhile
		tr.datasets.Reshape()
	}
}

// admitRollback checks that the records which a rollback to s brings back will fit. File data is
// shared. Clients wait for a rollback, so once it has begun it is not held up.
func (tr *Runner) admitRollback(ds *schema.Dataset, s *schema.Snapshot) *cause.Error {
	var bytes uint64
	tr.tx.Space.ScanCounters(schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index, Oldest: 0}, schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld + 1}, func(key schema.CounterKey, u exportfs.Usage) bool {
		if key.Oldest != 0 && key.Oldest <= s.Index {
			bytes += u.Files
		}
		return true
	})
	if tr.tx.Space.Room.Exhausted || !txn.Within(tr.tx.Space.Room.Brim, tr.tx.State.Used, bytes) {
		return schema.Refuse(cause.NoSpace, "a disk of volume %s is too full for the %d MiB of metadata that the rollback restores: free space first", tr.tx.Base.Name, bytes>>20+1).
			With(cause.Fields{Volume: tr.tx.Base.Name, Limit: cause.LimitDisk})
	}
	return nil
}
