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
	// Decoding validates the changes, as it does for those of a transfer.
	batch := Batch{Changes: changes}
	if _, err := DecodeBatch(batch.Encode()); err != nil {
		return err
	}
	if len(changes) == 0 {
		return nil
	}

	dest := tr.datasetAt(export)
	if dest == nil {
		var refusal *cause.Error
		dest, refusal = tr.restoreDataset(export, changes[0].Attr.Ino)
		if refusal != nil {
			return refusal
		}
	}

	receiver := tr.newReceiver(dest, schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferReceive}})
	for i := range changes {
		change := &changes[i]
		var refusal *cause.Error
		tr.createWithNumber(change.Attr.Ino, func() { refusal = receiver.apply(change) })
		if refusal != nil {
			return refusal
		}
		if change.Kind == ChangeInode {
			receiver.restoreIdentity(change)
		}
	}
	return nil
}

// FinishRestore starts jobs that free the restored files that have got no name, as when their
// directory was lost to damage.
func (tr *Runner) FinishRestore() {
	for _, dest := range tr.tx.Datasets.All() {
		if _, _, found := tr.tx.Jobs.First(schema.LooseKey(dest.Root, 0), schema.LooseKey(dest.Root+1, 0)); found {
			tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: dest.Root})
		}
	}
}

// restoreIdentity gives a file that has regained its number its former generation too, and its
// identity on the volume's predecessor.
func (in *receiver) restoreIdentity(change *Change) {
	inode := in.resolve(change.ID)
	if inode == nil || inode.Ino != change.Attr.Ino || change.Attr.Gen == 0 {
		return
	}

	inode = new(*inode)
	inode.Gen = change.Attr.Gen
	if in.tx.Switch.Predecessor != nil && change.Attr.Former.Valid() {
		inode.Former = change.Attr.Former
	}
	in.tx.Supersede(inode)
}

// restoreDataset creates an empty dataset, whose top directory gets the number root if that is
// free.
func (tr *Runner) restoreDataset(export string, root schema.Ino) (dest *schema.Dataset, refusal *cause.Error) {
	// The parents are created first, so that none of them takes the number. If that fails,
	// ensureEmptyDataset meets the same error.
	_, _ = tr.datasets.EnsureExportDir(&schema.ExportSpec{Path: path.Dir(export)})
	tr.createWithNumber(root, func() { dest, refusal = tr.ensureEmptyDataset(export, false /* nesting */) })
	if refusal != nil {
		return nil, refusal
	}

	// Clients may still have handles into the snapshots of the lost volume, which contain a
	// snapshot's number. The numbers start at a random value, so that those handles are unlikely to
	// open new snapshots.
	dest.Number = uint32(tr.tx.Random % schema.MaxSnapshotNumber)
	dest.Detached = false
	return dest, nil
}

// createWithNumber calls create, which creates at most one inode. The new inode gets the number
// ino, unless ino is 0, is not below State.NextIno, or is taken, as by a file that had names in two
// exports.
func (tr *Runner) createWithNumber(ino schema.Ino, create func()) {
	next := tr.tx.State.NextIno
	if ino != 0 && ino < next {
		if _, status := tr.tx.Record(ino); status == nfsstatus.ErrStale {
			// The number is free. A new inode takes NextIno, which is therefore set back meanwhile.
			tr.tx.State.NextIno = ino
			defer func() { tr.tx.State.NextIno = next }()
		}
	}
	create()
}
