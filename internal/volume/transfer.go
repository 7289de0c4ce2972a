package volume

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// TransferKind says where the changes of a Transfer come from.
type TransferKind string

// The values of TransferKind.
const (
	TransferRollback TransferKind = "rollback"
	TransferClone    TransferKind = "clone"
	TransferReceive  TransferKind = "receive"
)

// Transfer is a rollback, a clone or a stream of changes that is being applied to a dataset.
type Transfer struct {
	Kind   TransferKind `json:"kind"`
	ID     string       `json:"id"`
	Cursor []byte       `json:"cursor,omitempty"` // of the last Batch
	// Files and Bytes count what has been applied so far.
	Files uint64 `json:"files,omitempty"`
	Bytes uint64 `json:"bytes,omitempty"`
	// Finishing means that all changes have been applied.
	Finishing bool `json:"finishing,omitempty"`
	// Stalled says why a rollback or a clone cannot continue for now, such as a lack of space.
	Stalled string `json:"stalled,omitempty"`
}

// transfer is the record of a Transfer.
type transfer struct {
	Transfer
	// A rollback or a clone applies the changes between the snapshots with the indexes Base and
	// Target of the dataset Source.
	Source Ino    `json:"source,omitempty"`
	Base   uint64 `json:"base,omitempty"`
	Target uint64 `json:"target,omitempty"`
	// Snapshot is taken at the end.
	Snapshot *SnapshotSpec `json:"snapshot,omitempty"`
}

// idle checks that no transfer is changing the dataset.
func (ds *dataset) idle() *refusal {
	if t := ds.Transfer; t != nil {
		what := map[TransferKind]string{TransferRollback: "being rolled back", TransferClone: "being cloned", TransferReceive: "receiving data"}
		return refuse(ErrBusy, "%s is %s", ds.Path, what[t.Kind])
	}
	return nil
}

// repeats reports whether the transfer with the given ID is running or was the last to end. ds may
// be nil.
func (ds *dataset) repeats(id string) bool {
	return ds != nil && (ds.LastTransfer == id || ds.Transfer != nil && ds.Transfer.ID == id)
}

// receiving reports whether the dataset is in the middle of a stream of changes.
func (ds *dataset) receiving() bool {
	return ds.Transfer != nil && ds.Transfer.Kind == TransferReceive && !ds.Transfer.Finishing
}

func (tx *Tx) rollback(c *Rollback) *refusal {
	ds, s, r := tx.snapshotAt(c.Path, c.Name)
	if r = cmp.Or(r, checkID(c.Undo.ID)); r == nil && c.Undo.Name != "" {
		r = c.Undo.check()
	}
	switch {
	case r != nil || ds.repeats(c.Undo.ID):
		return r
	case !ds.receiving():
		r = ds.idle()
	case c.Undo.Name != "":
		c.Undo = SnapshotSpec{ID: c.Undo.ID} // half a transfer is not a state to return to
	}
	if r = cmp.Or(r, ds.hasRoom(&c.Undo), tx.admitRollback(ds, s), tx.settled(ds, tx.counting())); r != nil {
		return r
	}
	if ds.MergedFrom <= s.index && s.index < ds.Merged && !ds.Mirror { // a mirror keeps what it had in Undo
		return refuse(ErrConflict, "snapshot %s lacks the files of an export that was nested in %s at the time, and a rollback would remove them: copy the files that you need from %s instead", s.Name, ds.Path, SnapshotDir)
	}
	for _, inner := range tx.allDatasets() {
		if exportfs.IsBelow(inner.Path, ds.Path) && inner.Created > s.index && !tx.sameParents(inner, ds, s) {
			return refuse(ErrConflict, "the directories that lead to the export %s are newer than snapshot %s, and cannot be removed: copy the files that you need from %s instead", inner.Path, s.Name, SnapshotDir)
		}
	}
	tx.startRollback(ds, s, c.Undo)
	return nil
}

// sameParents reports whether the directories of ds above a nested dataset were in the same places
// in a snapshot, and the name of the nested dataset was free.
func (tx *Tx) sameParents(inner, ds *dataset, s *snapshot) bool {
	dir := tx.versionOf(ds.Root, ds.Root, &snapshot{index: s.index})
	now, errno := tx.inode(ds.Root)
	for name := range strings.SplitSeq(strings.TrimPrefix(inner.Path[len(ds.Path):], "/"), "/") {
		if errno != OK || dir == nil {
			return false
		}
		if now, errno = tx.Lookup(nil, now, name); errno != OK {
			return false
		}
		first := tx.v.firstCookie(name)
		entries, _ := tx.entryPage(dir, first, first+maxOrdinal+1, maxOrdinal+2)
		i := slices.IndexFunc(entries, func(e DirEntry) bool { return e.Name == name })
		if now.dataset != ds.Root || i < 0 || entries[i].Ino != now.Ino {
			return now.dataset != ds.Root && i < 0
		}
		dir = tx.versionOf(ds.Root, now.Ino, dir.view.snapshot)
	}
	return true
}

// startRollback starts a rollback to s.
func (tx *Tx) startRollback(ds *dataset, s *snapshot, undo SnapshotSpec) {
	// The clients of a mirror have not seen the half of a transfer that is being undone.
	unseen := ds.receiving() && ds.Matches == s.index
	base := tx.addSnapshot(ds, undo)
	tx.edit(ds).Transfer = &transfer{Transfer: Transfer{Kind: TransferRollback, ID: undo.ID}, Source: ds.Root, Base: base.index, Target: s.index}
	tx.addJob(jobKey{kind: jobTransfer, dataset: ds.Root})
	if unseen {
		return
	}
	table := slices.Clone(tx.exports)
	for i, x := range table {
		if x.Path != ds.Path && !exportfs.IsBelow(x.Path, ds.Path) {
			continue
		}
		if root, errno := tx.inode(x.Root); errno == OK && root.dataset == ds.Root {
			table[i].Since = tx.index
		}
	}
	tx.putExports(table)
}

// abandon rolls a mirror back to its last complete state.
func (tx *Tx) abandon(ds *dataset) {
	tx.startRollback(ds, ds.withIndex(ds.Matches), SnapshotSpec{ID: fmt.Sprint("abandon-", tx.index)})
}

// emptyDataset returns the dataset at a path, which it creates if necessary. It must have no files
// and no snapshots, and may contain other datasets only if nesting is set.
func (tx *Tx) emptyDataset(path string, nesting bool) (*dataset, *refusal) {
	if err := checkPath(path); err != nil {
		return nil, refuse(ErrBadCommand, "%v", err)
	}
	for dir := range ancestors(path) {
		if outer := tx.dataset(tx.v.datasets.byPath[dir]); outer != nil && outer.Transfer != nil {
			return nil, outer.idle()
		}
	}
	occupied := refuse(ErrConflict, "%s exists and is not empty: choose another path", path)
	root, errno := tx.exportDir(&ExportSpec{Path: path})
	switch {
	case errno != OK:
		return nil, refuse(ErrConflict, "%s cannot be created: %v", path, errno)
	case root.Entries > 0 && !(nesting && tx.onlyDatasets(root)):
		return nil, occupied
	}
	ds := tx.split(root.Ino, path)
	if ds == nil || ds.Root != root.Ino || ds.find(func(s *snapshot) bool { return !s.hidden() }) != nil {
		return nil, refuse(ErrConflict, "%s has snapshots or is part of one: choose another path", path)
	}
	if r := cmp.Or(ds.idle(), tx.settled(ds, tx.counting())); r != nil {
		return nil, r
	}
	ds = tx.edit(ds)
	ds.Detached = !tx.exported(path)
	return ds, nil
}

// onlyDatasets reports whether all entries of a directory are nested datasets.
func (tx *Tx) onlyDatasets(dir *Inode) bool {
	eof, _ := tx.ReadDir(dir, 0, func(e DirEntry) bool { return tx.dataset(e.Ino) != nil })
	return eof
}

func (tx *Tx) clone(c *Clone) *refusal {
	from, s, r := tx.snapshotAt(c.Path, c.Name)
	if r = cmp.Or(r, checkID(c.ID)); r != nil || tx.dataset(tx.v.datasets.byPath[c.To]).repeats(c.ID) {
		return r
	}
	if r := tx.checkRoom(s.usage.Files * (inodeCost + nameCost)); r != nil {
		return r
	}
	ds, r := tx.emptyDataset(c.To, false)
	if r != nil {
		return r
	}
	if ds.Mirror {
		return refuse(ErrConflict, "%s is a mirror: choose another path", c.To)
	}
	tx.edit(ds).Transfer = &transfer{Transfer: Transfer{Kind: TransferClone, ID: c.ID}, Source: from.Root, Target: s.index}
	tx.addJob(jobKey{kind: jobTransfer, dataset: ds.Root})
	return nil
}

func (tx *Tx) setMirror(c *SetMirror) *refusal {
	ds, r := tx.datasetAt(c.Path)
	switch {
	case r != nil || ds.Mirror == c.Mirror:
		return r
	case c.Mirror && ds.Transfer != nil, !c.Mirror && ds.Transfer != nil && !ds.receiving():
		return ds.idle()
	case !c.Mirror && ds.Matches != 0 && ds.withIndex(ds.Matches).hidden():
		return refuse(ErrConflict, "the mirror %s has not received a complete copy yet", ds.Path)
	case ds.receiving():
		tx.abandon(ds)
	}
	ds = tx.edit(ds)
	ds.Mirror, ds.Matches = c.Mirror, 0
	return nil
}

func (tx *Tx) beginTransfer(c *BeginTransfer) *refusal {
	ds := tx.dataset(tx.v.datasets.byPath[c.Path])
	if r := checkID(c.ID); r != nil || ds != nil && ds.Transfer != nil && ds.Transfer.ID == c.ID {
		return r
	}
	var r *refusal
	switch {
	case ds != nil && ds.Mirror && ds.receiving():
		tx.abandon(ds)
		return tx.dataset(ds.Root).idle()
	case ds != nil && ds.Transfer != nil:
		r = ds.idle()
	case c.Base == "":
		ds, r = tx.emptyDataset(c.Path, true)
	case ds == nil:
		_, r = tx.datasetAt(c.Path)
	case !ds.Mirror:
		r = refuse(ErrConflict, "%s is not a mirror", c.Path)
	case ds.Matches == 0 || ds.withIndex(ds.Matches).ID != c.Base:
		r = refuse(ErrConflict, "the mirror %s is not at the snapshot that the changes start from", c.Path)
	default:
		r = tx.settled(ds, tx.counting())
	}
	if r != nil {
		return r
	}
	ds = tx.edit(ds)
	if ds.Mirror = ds.Mirror || c.Mirror; ds.Mirror && ds.Matches == 0 {
		// Clients see this empty state meanwhile, and an abandoned transfer returns to it.
		ds.Matches = tx.addSnapshot(ds, SnapshotSpec{ID: fmt.Sprint("empty-", tx.index)}).index
	}
	ds.Transfer = &transfer{Transfer: Transfer{Kind: TransferReceive, ID: c.ID}}
	return nil
}

// receivingAt returns the dataset that is receiving the transfer id, if that is at the given
// cursor.
func (tx *Tx) receivingAt(path, id string, cursor []byte) (*dataset, *refusal) {
	switch ds, r := tx.datasetAt(path); {
	case r != nil:
		return nil, r
	case !ds.receiving() || ds.Transfer.ID != id:
		return nil, refuse(ErrConflict, "%s is not receiving this transfer", path)
	case !bytes.Equal(ds.Transfer.Cursor, cursor):
		return nil, refuse(ErrConflict, "the transfer to %s is at another position", path)
	default:
		return ds, nil
	}
}

// applyBatch applies an EntryReceive.
func (tx *Tx) applyBatch(payload []byte) *refusal {
	b, err := DecodeBatch(payload)
	if err != nil {
		return refuse(ErrBadCommand, "%v", err)
	}
	ds, r := tx.receivingAt(b.Path, b.Transfer, b.After)
	if r != nil {
		return r
	}
	in := receiver{tx, ds, *ds.Transfer}
	for i := range b.Changes {
		if r := in.apply(&b.Changes[i]); r != nil {
			return r
		}
	}
	in.t.Cursor = bytes.Clone(b.Cursor)
	tx.edit(ds).Transfer = &in.t
	return nil
}

func (tx *Tx) finishTransfer(c *FinishTransfer) *refusal {
	if ds := tx.dataset(tx.v.datasets.byPath[c.Path]); c.ID != "" && ds.repeats(c.ID) && !ds.receiving() {
		return nil
	}
	ds, r := tx.receivingAt(c.Path, c.ID, c.Cursor)
	switch {
	case r != nil:
	case c.Snapshot != nil:
		r = cmp.Or(c.Snapshot.check(), ds.hasRoom(c.Snapshot))
	case ds.Mirror:
		r = refuse(ErrBadCommand, "a transfer to a mirror must end with a snapshot")
	}
	if r == nil && !ds.Mirror {
		r = tx.checkTotal(ds, Usage{}, tx.counter(counterKey{dataset: ds.Root}))
	}
	if r != nil {
		return r
	}
	t := *ds.Transfer
	t.Finishing, t.Snapshot = true, c.Snapshot
	tx.edit(ds).Transfer = &t
	tx.addJob(jobKey{kind: jobSweep, dataset: ds.Root})
	return nil
}

// continueTransfer applies the next changes of a rollback or a clone.
func (w *worker) continueTransfer(root Ino) (done bool, r *refusal) {
	ds := w.dataset(root)
	if ds == nil {
		return true, nil
	}
	in := receiver{w.Tx, ds, *ds.Transfer}
	from := w.dataset(in.t.Source)
	d := differ{tx: w.Tx, ds: from, base: from.withIndex(in.t.Base), target: from.withIndex(in.t.Target), budget: max(w.budget, 1)}
	if d.target == nil || !d.at.decode(in.t.Cursor) {
		w.corrupt("a transfer", key9(prefixDataset, uint64(root)))
		return true, nil
	}
	d.emit = func(c *Change) bool {
		r = in.apply(c)
		return r == nil
	}
	done = d.run()
	w.budget, r = d.budget, cmp.Or(r, d.refused)
	if in.t.Cursor, in.t.Finishing, in.t.Stalled = d.at.encode(), done, ""; r != nil && r.kind != ErrBusy {
		in.t.Stalled = r.text
	}
	if w.edit(ds).Transfer = &in.t; done {
		w.addJob(jobKey{kind: jobSweep, dataset: root})
	}
	return done, r
}

// endTransfer makes the result of a transfer visible, once its loose inodes are gone.
func (w *worker) endTransfer(root Ino) {
	ds := w.dataset(root)
	if ds == nil || ds.Transfer == nil || !ds.Transfer.Finishing {
		return
	}
	ds = w.edit(ds)
	t := ds.Transfer
	if ds.Mirror && t.Kind == TransferReceive && w.checkTotal(ds, ds.baseUsage(), w.counter(counterKey{dataset: root})) != nil {
		ds.Transfer = &transfer{Transfer: Transfer{Kind: TransferReceive, ID: t.ID}}
		w.abandon(ds)
		w.budget = 0 // see addSnapshot
		return
	}
	result := t.Target
	if t.Snapshot != nil {
		result = w.addSnapshot(ds, *t.Snapshot).index
		w.budget = 0 // see addSnapshot
	}
	if ds.Transfer, ds.LastTransfer = nil, t.ID; ds.Mirror {
		ds.Matches = result
	}
	for _, s := range ds.snapshots {
		if s.hidden() && s.index != ds.Matches {
			w.dropSnapshot(ds, s)
		}
	}
}
