package dataset

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// FindSnapshot returns the dataset at path, and its snapshot with the given name.
func (dm *Manager) FindSnapshot(path, name string) (*schema.Dataset, *schema.Snapshot, *cause.Error) {
	dataset, refusal := dm.tx.Datasets.At(path)
	if refusal != nil {
		return nil, nil, refusal
	}

	snapshot := dataset.SnapshotNamed(name)
	if snapshot == nil {
		return nil, nil, cause.Missing("snapshot", name, "%s has no snapshot %q", path, name)
	}
	return dataset, snapshot, nil
}

// CreateSnapshots applies a CreateSnapshot command.
func (dm *Manager) CreateSnapshots(cmd *CreateSnapshot) *cause.Error {
	if refusal := cmd.Check(); refusal != nil {
		return refusal
	}

	all, refusal := dm.datasetsToSnapshot(cmd.Paths)
	if refusal != nil {
		return refusal
	}
	for _, dataset := range all {
		if existing := dataset.SnapshotByID(cmd.ID); existing != nil && existing.Name == cmd.Name {
			return nil // the command is a repetition
		}
	}
	if refusal := dm.admitSnapshots(all, &cmd.SnapshotSpec); refusal != nil {
		return refusal
	}

	for _, dataset := range all {
		snapshot := dm.AddSnapshot(dataset, cmd.SnapshotSpec)

		// A mirror records which snapshot its files are equal to. If it has recorded none yet, the
		// new snapshot becomes that one. An empty mirror is left as it is, because it must be able
		// to delete its snapshots for the first transfer.
		unmatchedMirror := dataset.Mirror && dataset.Matches == 0
		hasFiles := snapshot.Usage.Files > 1 // the top directory counts as a file
		if unmatchedMirror && hasFiles {
			dm.tx.Datasets.Edit(dataset).Matches = snapshot.Index
		}
	}
	return nil
}

// datasetsToSnapshot returns the datasets at paths, each only once. Without paths, it returns those
// of all exports except mirrors.
func (dm *Manager) datasetsToSnapshot(paths []string) ([]*schema.Dataset, *cause.Error) {
	var all []*schema.Dataset
	sorted := slices.Sorted(slices.Values(paths))
	for _, path := range slices.Compact(sorted) {
		dataset, refusal := dm.separate(path)
		if refusal != nil {
			return nil, refusal
		}
		all = append(all, dataset)
	}

	if len(paths) == 0 {
		for _, export := range dm.tx.Exports() {
			if dataset := dm.tx.Datasets.Get(export.Root); dataset != nil && !dataset.Mirror {
				all = append(all, dataset)
			}
		}
	}

	if len(all) == 0 {
		return nil, schema.Refuse(cause.NotFound, "volume %s has no exports, or only mirrors", dm.tx.Base.Name)
	}
	return all, nil
}

// admitSnapshots checks that each of the datasets can take a snapshot now, and returns the first
// refusal.
func (dm *Manager) admitSnapshots(all []*schema.Dataset, spec *schema.SnapshotSpec) *cause.Error {
	counting := dm.PathsBeingCounted()
	first := dm.tx.Space.CheckRoom(0 /* bytes */)
	keepFirst := func(refusal *cause.Error) {
		if first == nil {
			first = refusal
		}
	}

	// A refusal does not end the loop, so that the checks for hard links, which CheckSettled
	// starts, all run together.
	for _, dataset := range all {
		keepFirst(dataset.CheckNewSnapshot(spec))
		keepFirst(dataset.CheckIdle())
		keepFirst(dm.CheckSettled(dataset, counting))
	}
	return first
}

// AddSnapshot takes a snapshot that includes the changes of the log entry being applied. That entry
// must not change the dataset's files afterwards.
func (dm *Manager) AddSnapshot(dataset *schema.Dataset, spec schema.SnapshotSpec) *schema.Snapshot {
	spec.Time = cmp.Or(spec.Time, dm.tx.Now)
	snapshot := &schema.Snapshot{
		SnapshotSpec: spec,
		Index:        dm.tx.Index,
		Usage:        dm.tx.Space.Counter(schema.CounterKey{Dataset: dataset.Root}),
		Nested:       dm.countNested(dataset),
	}
	dataset = dm.tx.Datasets.Edit(dataset)

	firstPublic := snapshot.Public() && !dataset.HasPublic()
	if firstPublic {
		// Clients may have cached that there is no .snapshot.
		if root, status := dm.tx.Newest(dataset.Root); status == nfsstatus.OK {
			dm.tx.Touch(new(*root))
		}
	}

	// Numbers wrap around, so an old snapshot may still have the next one.
	for taken := true; taken; {
		dataset.Number = dataset.Number%schema.MaxSnapshotNumber + 1
		taken = dataset.Find(func(other *schema.Snapshot) bool { return other.Number == dataset.Number }) != nil
	}
	snapshot.Number = dataset.Number

	// Clip makes append copy the list, which the previous version of the dataset shares.
	dataset.Snapshots = append(slices.Clip(dataset.Snapshots), snapshot)
	if snapshot.Public() {
		dataset.Listed = dm.tx.Now
		dataset.ListChange = dm.tx.Index
	}
	dm.tx.Batch.Set(schema.KeyOf(schema.PrefixSnapshot, uint64(dataset.Root), snapshot.Index), snapshot.Encode())
	return snapshot
}

// countNested counts, for each directory, the subdirectories that are exports with other datasets.
// A snapshot lacks them, and lowers the link counts to match (schema.Snapshot.Nested).
func (dm *Manager) countNested(dataset *schema.Dataset) map[schema.Ino]uint32 {
	// The exports are sorted by path, so those below the dataset are consecutive.
	exports := dm.tx.Exports()
	prefix := strings.TrimSuffix(dataset.Path, "/") + "/"
	first, _ := slices.BinarySearchFunc(exports, prefix, func(export schema.Export, path string) int {
		return strings.Compare(export.Path, path)
	})

	nested := map[schema.Ino]uint32{}
	for _, export := range exports[first:] {
		if !strings.HasPrefix(export.Path, prefix) {
			break
		}
		if root, status := dm.tx.Newest(export.Root); status == nfsstatus.OK && root.Dataset != dataset.Root {
			nested[root.Parent]++
		}
	}
	return nested
}

// LockSnapshot keeps a snapshot from being deleted until cmd.Until.
func (dm *Manager) LockSnapshot(cmd *LockSnapshot) *cause.Error {
	dataset, snapshot, refusal := dm.FindSnapshot(cmd.Path, cmd.Name)
	switch {
	case refusal != nil:
		return refusal
	case cmd.Until < snapshot.LockedUntil:
		return schema.Refuse(cause.Conflict, "snapshot %s of %s is locked until %s, and a lock cannot be shortened",
			snapshot.Name, dataset.Path, formatTime(snapshot.LockedUntil))
	}

	dm.setLocks(dataset, cmd.Until, func(other *schema.Snapshot) bool { return other == snapshot })
	return nil
}

// Unlock ends the locks that have expired by cmd.Now. It skips datasets that no longer exist.
func (dm *Manager) Unlock(cmd *Unlock) {
	expired := func(snapshot *schema.Snapshot) bool {
		return snapshot.LockedUntil != 0 && snapshot.LockedUntil <= cmd.Now
	}
	for _, path := range cmd.Paths {
		if dataset, refusal := dm.tx.Datasets.At(path); refusal == nil {
			dm.setLocks(dataset, 0 /* until */, expired)
		}
	}
}

// setLocks sets LockedUntil in the selected snapshots.
func (dm *Manager) setLocks(dataset *schema.Dataset, until int64, selected func(*schema.Snapshot) bool) {
	// The list and its snapshots are copied, because the previous version of the dataset shares
	// them.
	dataset = dm.tx.Datasets.Edit(dataset)
	dataset.Snapshots = slices.Clone(dataset.Snapshots)
	for i, snapshot := range dataset.Snapshots {
		if selected(snapshot) {
			changed := *snapshot
			changed.LockedUntil = until
			dataset.Snapshots[i] = &changed
			dm.tx.Batch.Set(schema.KeyOf(schema.PrefixSnapshot, uint64(dataset.Root), snapshot.Index), changed.Encode())
		}
	}
}

func formatTime(ns int64) string { return time.Unix(0, ns).UTC().Format(time.RFC3339) }

// checkDeletable checks that a snapshot is not locked, and that no other dataset is being cloned
// from it.
func (dm *Manager) checkDeletable(dataset *schema.Dataset, snapshot *schema.Snapshot) (refusal *cause.Error) {
	if snapshot.LockedUntil != 0 {
		return schema.Refuse(cause.Conflict, "snapshot %s of %s is locked until %s",
			snapshot.Name, dataset.Path, formatTime(snapshot.LockedUntil))
	}

	first := schema.JobKey{Kind: schema.JobTransfer}
	end := schema.JobKey{Kind: schema.JobTransfer + 1}
	dm.tx.Jobs.Scan(first, end, func(key schema.JobKey, _ []byte) bool {
		to := dm.tx.Datasets.Get(key.Dataset)
		intoOther := to != nil && to.Root != dataset.Root
		clonesSnapshot := intoOther && to.Transfer.Source == dataset.Root && to.Transfer.Target == snapshot.Index
		if !clonesSnapshot {
			return true
		}

		refusal = schema.Refuse(cause.Busy, "snapshot %s of %s is being cloned to %s",
			snapshot.Name, dataset.Path, to.Path)
		// In a full volume, waiting for the clone would never end.
		if dm.tx.Space.CheckRoom(schema.InodeCost) != nil {
			refusal = schema.Refuse(cause.Conflict,
				"%s, which is waiting for space: discard the clone first, "+
					"with `holdfast export remove %s %s --delete-data`", refusal.Message, dm.tx.Base.Name, to.Path)
		}
		return false
	})
	return refusal
}

// DeleteSnapshot applies a DeleteSnapshot command.
func (dm *Manager) DeleteSnapshot(cmd *DeleteSnapshot) *cause.Error {
	dataset, snapshot, refusal := dm.FindSnapshot(cmd.Path, cmd.Name)
	if refusal != nil {
		return refusal
	}

	switch {
	case snapshot.Index == dataset.Matches:
		return schema.Refuse(cause.Conflict, "the mirror %s is at snapshot %s, and needs it for the next transfer",
			dataset.Path, snapshot.Name)
	case rollbackNeeds(dataset.Transfer, snapshot):
		return schema.Refuse(cause.Busy, "the rollback of %s needs snapshot %s", dataset.Path, snapshot.Name)
	}
	if refusal := dm.checkDeletable(dataset, snapshot); refusal != nil {
		return refusal
	}

	dm.DropSnapshot(dataset, snapshot)
	return nil
}

// rollbackNeeds reports whether transfer, which may be nil, is a rollback from or to snapshot.
func rollbackNeeds(transfer *schema.TransferRecord, snapshot *schema.Snapshot) bool {
	if transfer == nil || transfer.Kind != schema.TransferRollback {
		return false
	}
	return transfer.Base == snapshot.Index || transfer.Target == snapshot.Index
}

// DropSnapshot deletes a snapshot, and leaves it to a job to free the old versions of its files. It
// does not check for locks.
func (dm *Manager) DropSnapshot(dataset *schema.Dataset, snapshot *schema.Snapshot) {
	dataset = dm.tx.Datasets.Edit(dataset)
	i := dataset.Position(snapshot.Index)
	dataset.Snapshots = slices.Concat(dataset.Snapshots[:i], dataset.Snapshots[i+1:])
	if snapshot.Public() {
		dataset.Listed = dm.tx.Now
		dataset.ListChange = dm.tx.Index
	}

	dm.startReclaim(dataset, snapshot, dataset.SnapshotIndexBefore(snapshot.Index))
}

// startReclaim deletes the record of a snapshot, and starts the job that reclaims its space.
// previous is the index of the snapshot before it, or 0. The bytes of the versions that previous
// sees too move to the counters of previous. The other bytes are counted under seenByNone until the
// job has freed them.
func (dm *Manager) startReclaim(dataset *schema.Dataset, snapshot *schema.Snapshot, previous uint64) {
	dm.tx.Batch.Delete(schema.KeyOf(schema.PrefixSnapshot, uint64(dataset.Root), snapshot.Index))
	dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobReclaim, Dataset: dataset.Root, N: snapshot.Index})

	// The snapshot's counters are in the store, or among the changes of this transaction.
	held := map[schema.CounterKey]bool{}
	first := heldKey(dataset.Root, snapshot.Index, 1 /* oldest */)
	end := heldKey(dataset.Root, snapshot.Index+1, 0 /* oldest */)
	dm.tx.Space.ScanCounters(first, end, func(key schema.CounterKey, _ exportfs.Usage) bool {
		held[key] = true
		return true
	})
	for key := range dm.tx.Space.Counters {
		if key.Dataset == dataset.Root && key.Kind == schema.CountHeld && key.ID == snapshot.Index {
			held[key] = true
		}
	}

	// The order of a map differs between replicas, but does not matter to sums.
	for key := range held {
		to := heldKey(dataset.Root, snapshot.Index, seenByNone)
		if key.Oldest <= previous {
			to = heldKey(dataset.Root, previous, key.Oldest)
		}
		dm.tx.Space.Counters[to] = dm.tx.Space.Counter(to).Plus(dm.tx.Space.Counter(key))
		dm.tx.Space.Counters[key] = exportfs.Usage{}
	}
}

// seenByNone, as the oldest of heldKey, selects the counter for the versions that are left from the
// deleted snapshot newest and wait to be freed.
const seenByNone = 0

// heldKey returns the key of the counter for the versions that only the snapshots from oldest to
// newest see. Both are log indexes of snapshots of the dataset root.
func heldKey(root schema.Ino, newest, oldest uint64) schema.CounterKey {
	return schema.CounterKey{Dataset: root, Kind: schema.CountHeld, ID: newest, Oldest: oldest}
}
