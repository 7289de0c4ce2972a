package snapdiff

import (
	"bytes"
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

// Runner starts, continues and ends transfers within one transaction. In this package, a transfer
// is a rollback, a clone or a stream of changes into a dataset (schema.Transfer), and not a move of
// leadership.
type Runner struct {
	tx       *txn.Tx
	files    *filedata.Files
	tree     *namespace.Tree
	datasets *dataset.Manager
}

// NewRunner returns the Runner of a transaction.
func NewRunner(tx *txn.Tx, files *filedata.Files, tree *namespace.Tree, datasets *dataset.Manager) Runner {
	return Runner{tx: tx, files: files, tree: tree, datasets: datasets}
}

// datasetAt returns the dataset that has a path, or nil.
func (tr *Runner) datasetAt(path string) *schema.Dataset {
	return tr.tx.Datasets.Get(tr.tx.Base.Datasets.ByPath[path])
}

// newReceiver returns a receiver that counts its progress in its own copy of transfer.
func (tr *Runner) newReceiver(dest *schema.Dataset, transfer schema.TransferRecord) receiver {
	return receiver{tx: tr.tx, files: tr.files, tree: tr.tree, datasets: tr.datasets, dataset: dest, transfer: transfer}
}

// Rollback starts a rollback.
func (tr *Runner) Rollback(cmd *dataset.Rollback) *cause.Error {
	dest, snapshot, refusal := tr.datasets.FindSnapshot(cmd.Path, cmd.Name)
	if refusal != nil {
		return refusal
	}
	if refusal := schema.CheckID(cmd.Undo.ID); refusal != nil {
		return refusal
	}
	if cmd.Undo.Name != "" {
		if refusal := cmd.Undo.Check(); refusal != nil {
			return refusal
		}
	}
	if dest.KnowsTransfer(cmd.Undo.ID) {
		return nil // the command is a repetition
	}

	// A partly received stream is not a state to return to, so the undo snapshot gets no name,
	// which makes it hidden and temporary.
	if dest.Receiving() && cmd.Undo.Name != "" {
		cmd.Undo = schema.SnapshotSpec{ID: cmd.Undo.ID}
	}
	if refusal := tr.checkRollbackReady(dest, snapshot, &cmd.Undo); refusal != nil {
		return refusal
	}
	if refusal := tr.checkNestedExports(dest, snapshot); refusal != nil {
		return refusal
	}

	tr.startRollback(dest, snapshot, cmd.Undo)
	return nil
}

// checkRollbackReady checks that a dataset can take the snapshot undo and start a rollback to
// snapshot now. All checks run, and the first refusal in this order is returned: another transfer,
// an obstacle to the undo snapshot, a full disk, and unfinished work on the dataset's files.
func (tr *Runner) checkRollbackReady(
	dest *schema.Dataset, snapshot *schema.Snapshot, undo *schema.SnapshotSpec,
) *cause.Error {
	// A stream of changes is no obstacle, because the rollback abandons it.
	var busy *cause.Error
	if !dest.Receiving() {
		busy = dest.CheckIdle()
	}
	noUndo := dest.CheckNewSnapshot(undo)
	noSpace := tr.admitRollback(dest, snapshot)
	// CheckSettled may start the check for hard links, even if the rollback is refused for another
	// reason.
	unsettled := tr.datasets.CheckSettled(dest, tr.datasets.PathsBeingCounted())

	switch {
	case busy != nil:
		return busy
	case noUndo != nil:
		return noUndo
	case noSpace != nil:
		return noSpace
	default:
		return unsettled
	}
}

// checkNestedExports checks that a rollback would remove neither the files of a former nested
// export nor the way to a current one.
func (tr *Runner) checkNestedExports(dest *schema.Dataset, snapshot *schema.Snapshot) *cause.Error {
	// A mirror is exempt, because it keeps what it had in the snapshot Rollback.Undo.
	lacksMerged := dest.MergedFrom <= snapshot.Index && snapshot.Index < dest.Merged
	if lacksMerged && !dest.Mirror {
		return schema.Refuse(cause.Conflict,
			"snapshot %s lacks the files of an export that was nested in %s at the time, and a rollback would remove "+
				"them: copy the files that you need from %s instead", snapshot.Name, dest.Path, schema.SnapshotDir)
	}

	for _, inner := range tr.tx.Datasets.All() {
		nestedSince := exportfs.IsBelow(inner.Path, dest.Path) && inner.Created > snapshot.Index
		if nestedSince && !tr.sameParents(inner.Path, dest, snapshot) {
			return schema.Refuse(cause.Conflict,
				"the directories that lead to the export %s are newer than snapshot %s, and cannot be removed: "+
					"copy the files that you need from %s instead", inner.Path, snapshot.Name, schema.SnapshotDir)
		}
	}

	// Without its export, the directory would be open to the clients of dest in the snapshot that
	// undoes the rollback.
	for _, export := range tr.tx.Exports() {
		if !exportfs.IsBelow(export.Path, dest.Path) {
			continue
		}
		shared := tr.tx.Datasets.SharedBy(&export)
		if shared != nil && shared.Root == dest.Root && !tr.sameParents(export.Path, dest, snapshot) {
			return schema.Refuse(cause.Conflict,
				"the directory of the export %s is not at that place in snapshot %s: remove that export first, "+
					"or copy the files that you need from %s", export.Path, snapshot.Name, schema.SnapshotDir)
		}
	}
	return nil
}

// sameParents reports whether the directories of dest on the path of a nested export were in the
// same places in a snapshot. If the path leads into another dataset, that one's name must have been
// free.
func (tr *Runner) sameParents(inner string, dest *schema.Dataset, snapshot *schema.Snapshot) bool {
	// The path is followed in the snapshot and in the current files side by side. A snapshot
	// without its Number shows the real inode numbers, which can be compared with the current ones.
	oldDir := tr.tx.VersionOf(dest.Root, dest.Root, &schema.Snapshot{Index: snapshot.Index})
	currentDir, status := tr.tx.Newest(dest.Root)
	if status != nfsstatus.OK {
		return false
	}

	relative := strings.TrimPrefix(inner[len(dest.Path):], "/")
	for name := range strings.SplitSeq(relative, "/") {
		if oldDir == nil {
			return false
		}
		if currentDir, status = tr.tree.Lookup(nil /* cred */, currentDir, name); status != nfsstatus.OK {
			return false
		}

		oldIno, existed := tr.lookupInSnapshot(oldDir, name)
		reachedNested := currentDir.Dataset != dest.Root
		if reachedNested {
			return !existed
		}
		if !existed || oldIno != currentDir.Ino {
			return false
		}
		oldDir = tr.tx.VersionOf(dest.Root, currentDir.Ino, oldDir.View.Snapshot)
	}
	return true
}

// lookupInSnapshot returns the inode that has a name in dir, which is a directory in a snapshot.
func (tr *Runner) lookupInSnapshot(dir *schema.Inode, name string) (ino schema.Ino, found bool) {
	// Names with the same hash have consecutive cookies, so one page with room to spare has them
	// all.
	const cookiesPerHash = schema.MaxOrdinal + 1
	first := tr.tx.Base.FirstCookie(name)
	entries, _ := tr.tx.EntryPage(dir, first, first+cookiesPerHash, cookiesPerHash+1 /* limit */)

	for _, entry := range entries {
		if entry.Name == name {
			return entry.Ino, true
		}
	}
	return 0, false
}

// startRollback takes the snapshot undo of the current state, and starts a job that applies the
// changes from there back to snapshot.
func (tr *Runner) startRollback(dest *schema.Dataset, snapshot *schema.Snapshot, undo schema.SnapshotSpec) {
	// A mirror undoes an unfinished transfer by returning to the snapshot that it matched before.
	// Its clients have seen nothing of that transfer, so their handles can stay valid.
	keepsHandles := dest.Receiving() && dest.Matches == snapshot.Index

	base := tr.datasets.AddSnapshot(dest, undo)
	tr.tx.Datasets.Edit(dest).Transfer = &schema.TransferRecord{
		Transfer: schema.Transfer{Kind: schema.TransferRollback, ID: undo.ID},
		Source:   dest.Root,
		Base:     base.Index,
		Target:   snapshot.Index,
	}
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTransfer, Dataset: dest.Root})
	if keepsHandles {
		return
	}

	// A new Since makes the handles of the dataset's exports stale.
	table := slices.Clone(tr.tx.Exports())
	for i, export := range table {
		inside := export.Path == dest.Path || exportfs.IsBelow(export.Path, dest.Path)
		if !inside {
			continue
		}
		if root, status := tr.tx.Newest(export.Root); status == nfsstatus.OK && root.Dataset == dest.Root {
			table[i].Since = tr.tx.Index
		}
	}
	tr.tx.PutExports(table)
}

// abandon rolls a mirror back to its last complete state. That is the snapshot that its files were
// equal to before the stream which it is receiving.
func (tr *Runner) abandon(dest *schema.Dataset) {
	tr.startRollback(dest, dest.SnapshotByIndex(dest.Matches), schema.SnapshotSpec{
		ID: fmt.Sprint("abandon-", tr.tx.Index),
	})
}

// ensureEmptyDataset returns the dataset at a path, which it creates if necessary. It must have no
// files and no snapshots, and may contain other datasets only if nesting is set. The result is the
// transaction's own copy, which the caller may change.
func (tr *Runner) ensureEmptyDataset(path string, nesting bool) (*schema.Dataset, *cause.Error) {
	if err := schema.CheckPath(path); err != nil {
		return nil, schema.Refuse(cause.Invalid, "%v", err)
	}
	for dir := range schema.Ancestors(path) {
		if outer := tr.datasetAt(dir); outer != nil && outer.Transfer != nil {
			return nil, outer.CheckIdle() // the refusal says what keeps outer busy
		}
	}

	root, status := tr.datasets.EnsureExportDir(&schema.ExportSpec{Path: path})
	if status != nfsstatus.OK {
		return nil, schema.Refuse(cause.Conflict, "%s cannot be created: %v", path, status)
	}
	empty := root.Entries == 0 || (nesting && tr.datasets.Vacant(root))
	if !empty {
		return nil, schema.Refuse(cause.Conflict, "%s exists and is not empty: choose another path", path)
	}

	dest := tr.datasets.Split(root.Ino, path)
	visible := func(snapshot *schema.Snapshot) bool { return !snapshot.Hidden() }
	ownDataset := dest != nil && dest.Root == root.Ino
	if !ownDataset || dest.Find(visible) != nil {
		return nil, schema.Refuse(cause.Conflict, "%s has snapshots or is part of one: choose another path", path)
	}

	// CheckSettled may start the check for hard links, even if the dataset is busy.
	busy := dest.CheckIdle()
	unsettled := tr.datasets.CheckSettled(dest, tr.datasets.PathsBeingCounted())
	if busy != nil {
		return nil, busy
	}
	if unsettled != nil {
		return nil, unsettled
	}

	if root.Entries > 0 {
		tr.datasets.Vacate(root)
	}

	// Unless it is detached, a dataset without an export is merged into the enclosing one.
	dest = tr.tx.Datasets.Edit(dest)
	dest.Detached = !tr.tx.Datasets.Exported(path)
	return dest, nil
}

// Clone starts a clone.
func (tr *Runner) Clone(cmd *dataset.Clone) *cause.Error {
	source, snapshot, refusal := tr.datasets.FindSnapshot(cmd.Path, cmd.Name)
	if refusal != nil {
		return refusal
	}
	if refusal := schema.CheckID(cmd.ID); refusal != nil {
		return refusal
	}
	if tr.datasetAt(cmd.To).KnowsTransfer(cmd.ID) {
		return nil // the command is a repetition
	}

	// The data is shared, so only the inodes and their names take space.
	metadataBytes := snapshot.Usage.Files * (schema.InodeCost + schema.NameCost)
	if cmd.Part != 0 {
		if cmd.Part == source.Root || tr.tx.VersionOf(source.Root, cmd.Part, snapshot) == nil {
			return schema.Refuse(cause.NotFound, "snapshot %s of %s has no such file", cmd.Name, cmd.Path)
		}
		metadataBytes = schema.InodeCost // the size of a part is not recorded
	}
	if refusal := tr.tx.Space.CheckRoom(metadataBytes); refusal != nil {
		return refusal
	}

	dest, refusal := tr.ensureEmptyDataset(cmd.To, false /* nesting */)
	if refusal != nil {
		return refusal
	}
	if dest.Mirror {
		return schema.Refuse(cause.Conflict, "%s is a mirror: choose another path", cmd.To)
	}

	tr.tx.Datasets.Edit(dest).Transfer = &schema.TransferRecord{
		Transfer: schema.Transfer{Kind: schema.TransferClone, ID: cmd.ID},
		Source:   source.Root,
		Part:     cmd.Part,
		Target:   snapshot.Index,
	}
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobTransfer, Dataset: dest.Root})
	return nil
}

// SetMirror makes a dataset a read-only mirror, or promotes a mirror to a writable dataset. A
// promotion rolls back a transfer that is still being received.
func (tr *Runner) SetMirror(cmd *dataset.SetMirror) *cause.Error {
	dest, refusal := tr.tx.Datasets.At(cmd.Path)
	if refusal != nil {
		return refusal
	}
	if dest.Mirror == cmd.Mirror {
		return nil
	}

	promotes := !cmd.Mirror
	abandons := promotes && dest.Receiving()
	if dest.Transfer != nil && !abandons {
		return dest.CheckIdle() // the refusal says what keeps dest busy
	}

	// Until its first transfer ends, a mirror is at the hidden, empty snapshot that Begin has
	// taken.
	if promotes && dest.Matches != 0 && dest.SnapshotByIndex(dest.Matches).Hidden() {
		return schema.Refuse(cause.Conflict, "the mirror %s has not received a complete copy yet", dest.Path)
	}

	if abandons {
		tr.abandon(dest)
	}

	dest = tr.tx.Datasets.Edit(dest)
	dest.Mirror = cmd.Mirror

	// Matches names the snapshot that the files are equal to. None is known now: a new mirror may
	// have been written to, and a promoted one is about to be.
	dest.Matches = 0
	return nil
}

// Begin prepares a dataset for batches of changes.
func (tr *Runner) Begin(cmd *dataset.BeginTransfer) *cause.Error {
	if refusal := schema.CheckID(cmd.ID); refusal != nil {
		return refusal
	}
	dest := tr.datasetAt(cmd.Path)
	busy := dest != nil && dest.Transfer != nil
	if busy && dest.Transfer.ID == cmd.ID {
		return nil // the command is a repetition
	}

	isMirror := dest != nil && dest.Mirror
	mayCopy := tr.copying() && !isMirror
	if cmd.Copy && !mayCopy {
		return schema.Refuse(cause.Conflict, "%s is not being copied from another server", cmd.Path)
	}
	if isMirror && dest.Receiving() {
		// The new transfer replaces the unfinished one, but has to wait for its rollback.
		tr.abandon(dest)
		return tr.tx.Datasets.Get(dest.Root).CheckIdle()
	}
	if busy {
		return dest.CheckIdle() // the refusal says what keeps dest busy
	}

	dest, refusal := tr.startingPoint(cmd)
	if refusal != nil {
		return refusal
	}

	dest = tr.tx.Datasets.Edit(dest)
	dest.Mirror = dest.Mirror || cmd.Mirror
	if dest.Mirror && dest.Matches == 0 {
		// Clients see this empty state meanwhile, and an abandoned transfer returns to it.
		empty := tr.datasets.AddSnapshot(dest, schema.SnapshotSpec{ID: fmt.Sprint("empty-", tr.tx.Index)})
		dest.Matches = empty.Index
	}
	dest.Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferReceive, ID: cmd.ID}}
	return nil
}

// startingPoint returns the dataset for a new transfer, provided that it is in the state which the
// changes start from. If they start from nothing, it may create the dataset.
func (tr *Runner) startingPoint(cmd *dataset.BeginTransfer) (*schema.Dataset, *cause.Error) {
	startsFromNothing := cmd.Base == "" && !cmd.Copy
	if startsFromNothing {
		return tr.ensureEmptyDataset(cmd.Path, true /* nesting */)
	}

	dest, refusal := tr.tx.Datasets.At(cmd.Path)
	if refusal != nil {
		return nil, refusal
	}

	// A pass of a copy from another server starts from whatever files there are.
	if !cmd.Copy {
		if !dest.Mirror {
			return nil, schema.Refuse(cause.Conflict, "%s is not a mirror", cmd.Path)
		}
		atBase := dest.Matches != 0 && dest.SnapshotByIndex(dest.Matches).ID == cmd.Base
		if !atBase {
			return nil, schema.Refuse(cause.Conflict,
				"the mirror %s is not at the snapshot that the changes start from", cmd.Path)
		}
	}

	if refusal := tr.datasets.CheckSettled(dest, tr.datasets.PathsBeingCounted()); refusal != nil {
		return nil, refusal
	}
	return dest, nil
}

// copying reports whether the volume is being copied from its predecessor.
func (tr *Runner) copying() bool { return tr.tx.Switch.Predecessor.In(predecessor.Copying) }

// receivingAt returns the dataset at path. The dataset must be receiving the transfer id, and
// cursor must be that of the last batch that was applied.
func (tr *Runner) receivingAt(path, id string, cursor []byte) (*schema.Dataset, *cause.Error) {
	dest, refusal := tr.tx.Datasets.At(path)
	switch {
	case refusal != nil:
		return nil, refusal
	case !dest.Receiving() || dest.Transfer.ID != id:
		return nil, schema.Refuse(cause.Conflict, "%s is not receiving this transfer", path)
	case !bytes.Equal(dest.Transfer.Cursor, cursor):
		return nil, schema.Refuse(cause.Conflict, "the transfer to %s is at another position", path)
	default:
		return dest, nil
	}
}

// ApplyBatch applies an EntryReceive.
func (tr *Runner) ApplyBatch(payload []byte) *cause.Error {
	batch, err := DecodeBatch(payload)
	if err != nil {
		return schema.Refuse(cause.Invalid, "%v", err)
	}
	dest, refusal := tr.receivingAt(batch.Path, batch.Transfer, batch.After)
	if refusal != nil {
		return refusal
	}
	receiver := tr.newReceiver(dest, *dest.Transfer)

	// XattrWork limits the extended attributes that one log entry handles, and a batch that exceeds
	// the limit is repeated from its start. Each repetition drops and sets the batch's own
	// attributes again. Twice their size is therefore deducted in advance, so that every repetition
	// gets further.
	for i := range batch.Changes {
		tr.tx.XattrWork -= 2 * batch.Changes[i].Attr.Bytes()
	}
	for i := range batch.Changes {
		if tr.tx.Overloaded() {
			return schema.Refuse(cause.Busy, "the extended attributes in %s need another step", dest.Path)
		}
		if refusal := receiver.apply(&batch.Changes[i]); refusal != nil {
			return refusal
		}
	}

	receiver.transfer.Cursor = bytes.Clone(batch.Cursor)
	tr.tx.Datasets.Edit(dest).Transfer = &receiver.transfer
	return nil
}

// Finish records that the last batch has been applied. A job then frees the files that have no
// name, and calls End.
func (tr *Runner) Finish(cmd *dataset.FinishTransfer) *cause.Error {
	dest := tr.datasetAt(cmd.Path)
	alreadyFinished := cmd.ID != "" && dest.KnowsTransfer(cmd.ID) && !dest.Receiving()
	if alreadyFinished {
		return nil
	}
	dest, refusal := tr.receivingAt(cmd.Path, cmd.ID, cmd.Cursor)
	if refusal != nil {
		return refusal
	}

	if cmd.Snapshot != nil {
		if refusal := cmd.Snapshot.Check(); refusal != nil {
			return refusal
		}
		if refusal := dest.CheckNewSnapshot(cmd.Snapshot); refusal != nil {
			return refusal
		}
	} else if dest.Mirror {
		return schema.Refuse(cause.Invalid, "a transfer to a mirror must end with a snapshot")
	}

	// The usage of a mirror or of a copy still includes the files that the transfer has removed,
	// which only its end frees.
	usageOverstated := dest.Mirror || tr.copying()
	if !usageOverstated {
		used := tr.tx.Space.Counter(schema.CounterKey{Dataset: dest.Root})
		if refusal := tr.tx.Space.CheckTotal(dest, exportfs.Usage{}, used); refusal != nil {
			return refusal
		}
	}

	transfer := *dest.Transfer
	transfer.Finishing = true
	transfer.Snapshot = cmd.Snapshot
	tr.tx.Datasets.Edit(dest).Transfer = &transfer
	tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: dest.Root})
	return nil
}

// Continue applies the next changes of a rollback or a clone to the dataset root, and takes their
// cost from the worker's budget. done reports that all changes have been applied.
func (tr *Runner) Continue(worker *dataset.Worker, root schema.Ino) (done bool, refusal *cause.Error) {
	dest := tr.tx.Datasets.Get(root)
	if dest == nil {
		return true, nil // the dataset has been destroyed meanwhile
	}

	receiver := tr.newReceiver(dest, *dest.Transfer)
	transfer := &receiver.transfer
	source := tr.tx.Datasets.Get(transfer.Source)
	differ := differ{
		tx:      tr.tx,
		files:   tr.files,
		dataset: source,
		base:    source.SnapshotByIndex(transfer.Base),
		target:  source.SnapshotByIndex(transfer.Target),
		part:    transfer.Part,
		budget:  max(worker.Budget, 1),
	}
	validCursor := differ.cursor.decode(transfer.Cursor)
	if differ.target == nil || !validCursor {
		// The transaction keeps the error.
		_ = tr.tx.Corrupt("a transfer", schema.NumberKey(schema.PrefixDataset, uint64(root)))
		return true, nil
	}

	differ.emit = func(change *Change) bool {
		before := tr.files.Effort()
		refusal = receiver.apply(change)
		// The differ has already counted a change of a few extents, so only larger ones cost more.
		const effortPerRecord = 4
		differ.budget -= (tr.files.Effort() - before) / effortPerRecord
		if tr.tx.Overloaded() {
			differ.budget = 0
		}
		return refusal == nil
	}
	done = differ.run()
	worker.Budget = differ.budget
	if refusal == nil {
		refusal = differ.refusal
	}

	// The cursor is saved after a refusal too, so that the next step does not repeat the changes
	// that this one has made.
	transfer.Cursor = differ.cursor.encode()
	transfer.Finishing = done
	transfer.Stalled = stallReason(refusal)
	tr.tx.Datasets.Edit(dest).Transfer = transfer

	if done {
		tr.tx.Jobs.Add(schema.JobKey{Kind: schema.JobSweep, Dataset: root})
	}
	return done, refusal
}

// stallReason returns why a transfer cannot go on, or "" if it can simply be tried again.
func stallReason(refusal *cause.Error) string {
	switch {
	case refusal == nil || refusal.Code == cause.Busy:
		return ""
	case refusal.Code == cause.NoSpace:
		return schema.StalledFull
	default:
		return schema.StalledRefused
	}
}

// End makes the result of a transfer visible. It is called once the files that the transfer has
// left without a name are freed.
func (tr *Runner) End(worker *dataset.Worker, root schema.Ino) {
	dest := tr.tx.Datasets.Get(root)
	if dest == nil || dest.Transfer == nil || !dest.Transfer.Finishing {
		return
	}

	dest = tr.tx.Datasets.Edit(dest)
	transfer := dest.Transfer
	updatesMirror := dest.Mirror && transfer.Kind == schema.TransferReceive
	if updatesMirror && tr.exceedsQuota(dest) {
		// The transfer counts as unfinished again, so that its rollback keeps the clients' handles
		// valid.
		dest.Transfer = &schema.TransferRecord{Transfer: schema.Transfer{Kind: schema.TransferReceive, ID: transfer.ID}}
		tr.abandon(dest)
		worker.Budget = 0 // abandon takes a snapshot, after which this entry must change no files
		return
	}

	// result is the index of the snapshot that the files are now equal to: the target of a
	// rollback, or the snapshot that ends a stream.
	result := transfer.Target
	if transfer.Snapshot != nil {
		result = tr.datasets.AddSnapshot(dest, *transfer.Snapshot).Index
		worker.Budget = 0 // this entry must change no files after the snapshot
	}
	dest.Transfer = nil
	dest.LastTransfer = transfer.ID
	if dest.Mirror {
		dest.Matches = result
	}

	// Hidden snapshots exist only for the sake of a transfer, but a mirror needs the one that its
	// files are equal to.
	for _, snapshot := range dest.Snapshots {
		if snapshot.Hidden() && snapshot.Index != dest.Matches {
			tr.datasets.DropSnapshot(dest, snapshot)
		}
	}

	tr.datasets.Rebind(dest)

	// An export may have been added within the dataset during the transfer.
	if dest.Problem.Exists() {
		tr.datasets.Reshape()
	}
}

// exceedsQuota reports whether a transfer has made a mirror grow beyond its quota.
func (tr *Runner) exceedsQuota(mirror *schema.Dataset) bool {
	used := tr.tx.Space.Counter(schema.CounterKey{Dataset: mirror.Root})
	return tr.tx.Space.CheckTotal(mirror, mirror.BaseUsage(), used) != nil
}

// admitRollback checks that the records which a rollback to snapshot brings back will fit. File
// data is shared. Clients wait for a rollback, so once it has begun it is not held up.
func (tr *Runner) admitRollback(dest *schema.Dataset, snapshot *schema.Snapshot) *cause.Error {
	var bytes uint64
	first := schema.CounterKey{Dataset: dest.Root, Kind: schema.CountHeld, ID: snapshot.Index}
	end := schema.CounterKey{Dataset: dest.Root, Kind: schema.CountHeld + 1}
	tr.tx.Space.ScanCounters(first, end, func(key schema.CounterKey, usage exportfs.Usage) bool {
		seenBySnapshot := key.Oldest != 0 && key.Oldest <= snapshot.Index
		if seenBySnapshot {
			bytes += usage.Files // in a CountHeld, these are the bytes of the records
		}
		return true
	})

	// A rollback may use a part of the disks' reserve, and the volume's size limit does not apply.
	if tr.tx.Space.Room.Exhausted || !tr.tx.Space.FitsToBrim(bytes) {
		mebibytes := bytes>>20 + 1 // rounded up
		refusal := schema.Refuse(cause.NoSpace,
			"a disk of volume %s is too full for the %d MiB of metadata that the rollback restores: free space first",
			tr.tx.Base.Name, mebibytes)
		return refusal.With(cause.Fields{Volume: tr.tx.Base.Name, Limit: cause.LimitDisk})
	}
	return nil
}
