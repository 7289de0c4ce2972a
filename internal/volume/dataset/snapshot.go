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

// SnapshotAt returns a dataset and one of its snapshots.
func (dm *Manager) SnapshotAt(path, name string) (*schema.Dataset, *schema.Snapshot, *cause.Error) {
	ds, r := dm.tx.Datasets.At(path)
	if r != nil {
		return nil, nil, r
	}
	s := ds.Named(name)
	if s == nil {
		return nil, nil, cause.Missing("snapshot", name,
			"%s has no snapshot %q", path, name)
	}
	return ds, s, nil
}

// CreateSnapshots applies a CreateSnapshot command.
func (dm *Manager) CreateSnapshots(c *CreateSnapshot) *cause.Error {
	if r := c.Check(); r != nil {
		return r
	}
	var all []*schema.Dataset
	for _, path := range slices.Compact(slices.Sorted(slices.Values(c.Paths))) {
		ds, r := dm.tx.Datasets.At(path)
		if r != nil {
			return r
		}
		all = append(all, ds)
	}
	if len(c.Paths) == 0 {
		for _, x := range dm.tx.Exports() {
			if ds := dm.tx.Datasets.Get(x.Root); ds != nil && !ds.Mirror {
				all = append(all, ds)
			}
		}
	}
	switch {
	case len(all) == 0:
		return schema.Refuse(cause.NotFound, "volume %s has no exports, or only mirrors", dm.tx.Base.Name)
	case slices.ContainsFunc(all, func(ds *schema.Dataset) bool { return ds.WithID(c.ID) != nil && ds.WithID(c.ID).Name == c.Name }):
		return nil // the command is a repetition
	}
	counting := dm.Counting()
	first := dm.tx.Space.CheckRoom(0)
	for _, ds := range all { // all of them, so that their checks for hard links run together
		first = cmp.Or(first, ds.HasRoom(&c.SnapshotSpec), cmp.Or(ds.Idle(), dm.Settled(ds, counting)))
	}
	if first != nil {
		return first
	}
	for _, ds := range all {
		// A mirror stays at the snapshot that its source also has, so that it needs no rollback.
		// An empty one needs none, and must be able to delete its snapshots for the first transfer.
		if s := dm.AddSnapshot(ds, c.SnapshotSpec); ds.Mirror && ds.Matches == 0 && s.Usage.Files > 1 {
			dm.tx.Datasets.Edit(ds).Matches = s.Index
		}
	}
	return nil
}

// AddSnapshot takes a snapshot that includes the current entry, which must not change the dataset's
// files afterwards.
func (dm *Manager) AddSnapshot(ds *schema.Dataset, spec schema.SnapshotSpec) *schema.Snapshot {
	spec.Time = cmp.Or(spec.Time, dm.tx.Now)
	s := &schema.Snapshot{SnapshotSpec: spec, Index: dm.tx.Index, Usage: dm.tx.Space.Counter(schema.CounterKey{Dataset: ds.Root}), Nested: dm.countNested(ds)}
	ds = dm.tx.Datasets.Edit(ds)
	if s.Public() && !ds.HasPublic() {
		// Clients may have cached that there is no .snapshot.
		if root, errno := dm.tx.Newest(ds.Root); errno == nfsstatus.OK {
			m := *root
			dm.tx.Touch(&m)
		}
	}
	for taken := true; taken; {
		ds.Number = ds.Number%schema.MaxSnapshotNumber + 1
		taken = ds.Find(func(s *schema.Snapshot) bool { return s.Number == ds.Number }) != nil
	}
	s.Number, ds.Snapshots = ds.Number, append(slices.Clip(ds.Snapshots), s)
	if s.Public() {
		ds.Listed = dm.tx.Now
		ds.ListChange = dm.tx.Index
	}
	dm.tx.Batch.Set(schema.KeyOf(schema.PrefixSnapshot, uint64(ds.Root), s.Index), s.Encode())
	return s
}

// countNested returns snapshot.nested for the current state.
func (dm *Manager) countNested(ds *schema.Dataset) map[schema.Ino]uint32 {
	nested := map[schema.Ino]uint32{}
	prefix := strings.TrimSuffix(ds.Path, "/") + "/"
	i, _ := slices.BinarySearchFunc(dm.tx.Exports(), prefix, func(x schema.Export, p string) int { return strings.Compare(x.Path, p) })
	for ; i < len(dm.tx.Exports()) && strings.HasPrefix(dm.tx.Exports()[i].Path, prefix); i++ {
		if root, errno := dm.tx.Newest(dm.tx.Exports()[i].Root); errno == nfsstatus.OK && root.Dataset != ds.Root {
			nested[root.Parent]++
		}
	}
	return nested
}

// LockSnapshot applies a LockSnapshot command.
func (dm *Manager) LockSnapshot(c *LockSnapshot) *cause.Error {
	ds, s, r := dm.SnapshotAt(c.Path, c.Name)
	switch {
	case r != nil:
		return r
	case c.Until < s.LockedUntil:
		return schema.Refuse(cause.Conflict, "snapshot %s of %s is locked until %s, and a lock cannot be shortened", s.Name, ds.Path, formatTime(s.LockedUntil))
	}
	dm.setLocks(ds, c.Until, func(other *schema.Snapshot) bool { return other == s })
	return nil
}

// Unlock applies an Unlock command.
func (dm *Manager) Unlock(c *Unlock) {
	for _, path := range c.Paths {
		if ds, gone := dm.tx.Datasets.At(path); gone == nil {
			dm.setLocks(ds, 0, func(s *schema.Snapshot) bool { return s.LockedUntil != 0 && s.LockedUntil <= c.Now })
		}
	}
}

// setLocks sets LockedUntil in the selected snapshots.
func (dm *Manager) setLocks(ds *schema.Dataset, until int64, selected func(*schema.Snapshot) bool) {
	ds = dm.tx.Datasets.Edit(ds)
	ds.Snapshots = slices.Clone(ds.Snapshots)
	for i, s := range ds.Snapshots {
		if selected(s) {
			changed := *s
			changed.LockedUntil, ds.Snapshots[i] = until, &changed
			dm.tx.Batch.Set(schema.KeyOf(schema.PrefixSnapshot, uint64(ds.Root), s.Index), changed.Encode())
		}
	}
}

func formatTime(ns int64) string { return time.Unix(0, ns).UTC().Format(time.RFC3339) }

// mayDelete checks that a snapshot is not locked, and that no other dataset is being cloned from
// it.
func (dm *Manager) mayDelete(ds *schema.Dataset, s *schema.Snapshot) (r *cause.Error) {
	if s.LockedUntil != 0 {
		return schema.Refuse(cause.Conflict, "snapshot %s of %s is locked until %s", s.Name, ds.Path, formatTime(s.LockedUntil))
	}
	dm.tx.Jobs.Scan(schema.JobKey{Kind: schema.JobTransfer}, schema.JobKey{Kind: schema.JobTransfer + 1}, func(k schema.JobKey, _ []byte) bool {
		if to := dm.tx.Datasets.Get(k.Dataset); to != nil && to.Root != ds.Root && to.Transfer.Source == ds.Root && to.Transfer.Target == s.Index {
			r = schema.Refuse(cause.Busy, "snapshot %s of %s is being cloned to %s", s.Name, ds.Path, to.Path)
			if dm.tx.Space.CheckRoom(schema.InodeCost) != nil { // waiting for the clone would never end
				r = schema.Refuse(cause.Conflict, "%s, which is waiting for space: discard the clone first, with `holdfast export remove %s %s --delete-data`", r.Message, dm.tx.Base.Name, to.Path)
			}
		}
		return r == nil
	})
	return r
}

// DeleteSnapshot applies a DeleteSnapshot command.
func (dm *Manager) DeleteSnapshot(c *DeleteSnapshot) *cause.Error {
	ds, s, r := dm.SnapshotAt(c.Path, c.Name)
	if r != nil {
		return r
	}
	switch t := ds.Transfer; {
	case s.Index == ds.Matches:
		return schema.Refuse(cause.Conflict, "the mirror %s is at snapshot %s, and needs it for the next transfer", ds.Path, s.Name)
	case t != nil && t.Kind == schema.TransferRollback && (t.Base == s.Index || t.Target == s.Index):
		return schema.Refuse(cause.Busy, "the rollback of %s needs snapshot %s", ds.Path, s.Name)
	}
	if r := dm.mayDelete(ds, s); r != nil {
		return r
	}
	dm.DropSnapshot(ds, s)
	return nil
}

// DropSnapshot deletes a snapshot, and leaves its versions to a job.
func (dm *Manager) DropSnapshot(ds *schema.Dataset, s *schema.Snapshot) {
	ds = dm.tx.Datasets.Edit(ds)
	i := ds.Position(s.Index)
	ds.Snapshots = slices.Concat(ds.Snapshots[:i], ds.Snapshots[i+1:])
	if s.Public() {
		ds.Listed = dm.tx.Now
		ds.ListChange = dm.tx.Index
	}
	dm.retire(ds, s, ds.Before(s.Index))
}

// retire deletes the record of a snapshot. The versions that the snapshot previous sees as well now
// count for that one.
func (dm *Manager) retire(ds *schema.Dataset, s *schema.Snapshot, previous uint64) {
	dm.tx.Batch.Delete(schema.KeyOf(schema.PrefixSnapshot, uint64(ds.Root), s.Index))
	dm.tx.Jobs.Add(schema.JobKey{Kind: schema.JobReclaim, Dataset: ds.Root, N: s.Index})
	held := map[schema.CounterKey]bool{}
	dm.tx.Space.ScanCounters(schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index, Oldest: 1}, schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index + 1, Oldest: 0}, func(key schema.CounterKey, _ exportfs.Usage) bool {
		held[key] = true
		return true
	})
	for key := range dm.tx.Space.Counters {
		if key.Dataset == ds.Root && key.Kind == schema.CountHeld && key.ID == s.Index {
			held[key] = true
		}
	}
	for key := range held { // the order does not matter to sums
		to := schema.CounterKey{Dataset: ds.Root, Kind: schema.CountHeld, ID: s.Index, Oldest: 0}
		if key.Oldest <= previous {
			to.ID = previous
			to.Oldest = key.Oldest
		}
		dm.tx.Space.Counters[to], dm.tx.Space.Counters[key] = dm.tx.Space.Counter(to).Plus(dm.tx.Space.Counter(key)), exportfs.Usage{}
	}
}
