package snapdiff

import (
	"path"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// Restore applies changes to a dataset of a volume that is not served yet, and gives the files
// their former numbers. The first change of a dataset, which is its top directory, creates it.
func (tr *Runner) Restore(export string, changes []Change) error {
	if _, err := DecodeBatch((&Batch{Changes: changes}).Encode()); err != nil || len(changes) == 0 {
		return err
	}
	in := receiver{tr.tx, tr.files, tr.tree, tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[export]), schema.TransferRecord{}}
	var r *cause.Error
	in.t.Kind = schema.TransferReceive
	if in.ds == nil {
		in.ds, r = tr.restoreDataset(export, changes[0].Attr.Ino)
	}
	for i := 0; i < len(changes) && r == nil; i++ {
		c := &changes[i]
		tr.numbered(c.Attr.Ino, func() { r = in.apply(c) })
		if c.Kind != ChangeInode || r != nil {
			continue
		}
		if n := in.resolve(c.ID); n != nil && n.Ino == c.Attr.Ino && c.Attr.Gen != 0 {
			n = new(*n)
			n.Gen = c.Attr.Gen
			if tr.tx.Switch.Predecessor != nil && c.Attr.Former.Valid() {
				n.Former = c.Attr.Former
			}
			tr.tx.Supersede(n)
		}
	}
	if r != nil {
		return r
	}
	return nil
}

// restoreDataset creates an empty dataset.
func (tr *Runner) restoreDataset(export string, root schema.Ino) (ds *schema.Dataset, r *cause.Error) {
	tr.datasets.ExportDir(&schema.ExportSpec{Path: path.Dir(export)}) // emptyDataset meets the same error
	tr.numbered(root, func() { ds, r = tr.emptyDataset(export, false) })
	if r == nil {
		// Handles into the lost snapshots must not open new ones.
		ds.Number = uint32(tr.tx.Random % schema.MaxSnapshotNumber)
		ds.Detached = false
	}
	return ds, r
}

// numbered calls create, which creates at most one inode. That gets the number ino, unless it is
// taken, as by a file that had names in two exports.
func (tr *Runner) numbered(ino schema.Ino, create func()) {
	if next := tr.tx.State.NextIno; ino != 0 && ino < next {
		if _, errno := tr.tx.Record(ino); errno == nfsstatus.ErrStale {
			tr.tx.State.NextIno = ino
			defer func() { tr.tx.State.NextIno = next }()
		}
	}
	create()
}
