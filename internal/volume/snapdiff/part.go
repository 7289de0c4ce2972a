package snapdiff

import (
	"context"

	"holdfast/internal/base/pace"
	"holdfast/internal/volume/dataset"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// PrivateTop returns the change that closes the top directory of a dataset to all users but root.
func PrivateTop() Change {
	return Change{Kind: ChangeInode, ID: schema.RootID, Attr: FileAttr{Type: schema.TypeDir, Mode: 0o700}}
}

// beginPart is the first pass of a walk of d.part. It emits that file as the only entry of the top
// directory, and reports whether the differ can continue.
func (d *differ) beginPart() bool {
	file := d.version(d.part, d.target)
	if file == nil {
		// The transaction keeps the error.
		_ = d.tx.Corrupt("a file of a snapshot", schema.InodeKey(d.part))
		return false
	}

	if d.cursor.part == partInode {
		if !d.emit(new(PrivateTop())) {
			return false
		}
	}
	if !d.emitFile(nil /* before */, file) {
		return false
	}
	if !d.emit(&Change{Kind: ChangeLink, ID: schema.RootID, Name: dataset.PartName, Child: d.fileID(file)}) {
		return false
	}

	d.cursor = cursor{pass: passAdd}
	if file.Type == schema.TypeDir {
		d.cursor.stack = []schema.DirentID{{Dir: d.part}}
	}
	return true
}

// MeasurePart returns the amount in a file of a snapshot, with all that is below it. That can take
// long, so tx must belong to a txn.Frozen. It keeps the errors of the disk.
func MeasurePart(
	ctx context.Context, tx *txn.Tx, files *filedata.Files, source *schema.Dataset, in *schema.Snapshot,
	part schema.Ino,
) (total Amount, _ error) {
	walk := differ{tx: tx, files: files, dataset: source, target: in, part: part, sentFiles: sentFiles{}}
	walk.emit = func(change *Change) bool {
		if change.ID != schema.RootID {
			total.Add(change)
		}
		return true
	}

	for done := false; !done && tx.Status() == nfsstatus.OK; {
		pace.TurnstileFrom(ctx).Yield(ctx)
		walk.budget = tx.Base.StepRecords
		done = walk.run()
		if err := walk.failure(ctx); err != nil {
			return total, err
		}
	}
	return total, nil
}
