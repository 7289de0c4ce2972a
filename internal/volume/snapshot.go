package volume

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"holdfast/internal/wire/xdr"
)

const (
	// MaxSnapshots is the number of snapshots that a dataset can have. Reading an old snapshot of a
	// file takes a lookup for each later snapshot after which the file has changed.
	MaxSnapshots = 4096

	// MirrorOwner is the SnapshotSpec.Owner of the snapshots from which a mirror's transfers start.
	MirrorOwner = "mirror"
	// ScheduleOwner starts the SnapshotSpec.Owner of the snapshots that a schedule takes.
	ScheduleOwner = "schedule:"

	maxIDBytes           = 64
	maxSnapshotNameBytes = 128
)

// Snapshot describes a snapshot of a dataset.
type Snapshot struct {
	SnapshotSpec
	// Usage is that of the dataset at the time.
	Usage Usage
	// UniqueBytes is the space that deleting this snapshot alone would free, and CumulativeBytes
	// the space that deleting it and all older ones would free. Both include data that clones
	// share.
	UniqueBytes, CumulativeBytes uint64
	// LacksMerged means that it may lack the files of a nested dataset that was merged later.
	LacksMerged bool
}

// snapshot is the state of a dataset after the entry at index. It is immutable.
type snapshot struct {
	SnapshotSpec
	index  uint64
	number uint32 // part of the inode numbers in .snapshot
	usage  Usage
	// nested counts, for each directory, the subdirectories that the snapshot lacks because they
	// were other exports.
	nested map[Ino]uint32
}

// public reports whether clients see the snapshot. One that a job takes for itself would give them
// access that has been revoked since, although no administrator asked for a snapshot.
func (s *snapshot) public() bool {
	return !s.hidden() && (s.Owner == "" || strings.HasPrefix(s.Owner, ScheduleOwner))
}

// hasPublic reports whether clients see any snapshot. ds may be nil.
func (ds *dataset) hasPublic() bool { return ds.find((*snapshot).public) != nil }

// hidden reports whether the snapshot exists only for a transfer.
func (s *snapshot) hidden() bool { return s.Name == "" }

func (s *snapshot) encode() []byte {
	var e xdr.Encoder
	e.Uint32(s.number)
	e.Raw(appendNumbers(nil, uint64(s.Time), uint64(s.LockedUntil), s.usage.Bytes, s.usage.Files))
	e.String(s.Name)
	e.String(s.ID)
	e.String(s.Owner)
	for _, dir := range slices.Sorted(maps.Keys(s.nested)) {
		e.Uint64(uint64(dir))
		e.Uint32(s.nested[dir])
	}
	return e.Bytes()
}

func decodeSnapshot(key, value []byte) (root Ino, s *snapshot, ok bool) {
	d := xdr.NewDecoder(value)
	s = &snapshot{number: d.Uint32()}
	s.Time, s.LockedUntil, s.usage = d.Int64(), d.Int64(), Usage{Bytes: d.Uint64(), Files: d.Uint64()}
	s.Name, s.ID, s.Owner = d.String(maxSnapshotNameBytes), d.String(maxIDBytes), d.String(MaxSymlinkBytes)
	for s.nested = map[Ino]uint32{}; d.Err() == nil && d.Remaining() > 0; {
		dir := Ino(d.Uint64())
		s.nested[dir] = d.Uint32()
	}
	ok = readNumbers(key[1:], (*uint64)(&root), &s.index)
	return root, s, ok && d.Err() == nil
}

// CheckSnapshotName returns an error unless name has 1 to 128 letters, digits and "._-+:@", and
// starts with a letter or a digit.
func CheckSnapshotName(name string) error {
	const alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"
	if name == "" || len(name) > maxSnapshotNameBytes || !strings.Contains(alphanumeric, name[:1]) || strings.Trim(name, alphanumeric+"._-+:@") != "" {
		return fmt.Errorf("%.200q is not a valid snapshot name: use up to %d letters, digits and ._-+:@, starting with a letter or a digit", name, maxSnapshotNameBytes)
	}
	return nil
}

func checkID(id string) *refusal {
	if id == "" || len(id) > maxIDBytes {
		return refuse(ErrBadCommand, "an ID must have 1 to %d bytes", maxIDBytes)
	}
	return nil
}

func (s *SnapshotSpec) check() *refusal {
	if err := CheckSnapshotName(s.Name); err != nil {
		return refuse(ErrBadCommand, "%v", err)
	}
	if len(s.Owner) > MaxSymlinkBytes {
		return refuse(ErrBadCommand, "the owner of the snapshot is too long")
	}
	return checkID(s.ID)
}

// latest returns the index of the newest snapshot, or 0. ds may be nil.
func (ds *dataset) latest() uint64 {
	if ds == nil || len(ds.snapshots) == 0 {
		return 0
	}
	return ds.snapshots[len(ds.snapshots)-1].index
}

// sees reports whether a snapshot sees a current record that dates from the index born. ds may be
// nil.
func (ds *dataset) sees(born uint64) bool {
	latest := ds.latest()
	return latest != 0 && born <= latest
}

// position returns the position of the oldest snapshot that is not older than index.
func (ds *dataset) position(index uint64) int {
	i, _ := slices.BinarySearchFunc(ds.snapshots, index, func(s *snapshot, index uint64) int { return cmp.Compare(s.index, index) })
	return i
}

// before returns the index of the newest snapshot that is older than index, or 0. ds may be nil.
func (ds *dataset) before(index uint64) uint64 {
	if ds == nil || ds.position(index) == 0 {
		return 0
	}
	return ds.snapshots[ds.position(index)-1].index
}

// find returns the oldest snapshot that matches, or nil. ds may be nil.
func (ds *dataset) find(match func(s *snapshot) bool) *snapshot {
	if ds == nil {
		return nil
	}
	if i := slices.IndexFunc(ds.snapshots, match); i >= 0 {
		return ds.snapshots[i]
	}
	return nil
}

func (ds *dataset) withIndex(index uint64) *snapshot {
	return ds.find(func(s *snapshot) bool { return s.index == index })
}

func (ds *dataset) withID(id string) *snapshot {
	return ds.find(func(s *snapshot) bool { return s.ID == id })
}

func (ds *dataset) named(name string) *snapshot {
	return ds.find(func(s *snapshot) bool { return s.Name == name && !s.hidden() })
}

// snapshotAt returns a dataset and one of its snapshots.
func (tx *Tx) snapshotAt(path, name string) (*dataset, *snapshot, *refusal) {
	ds, r := tx.datasetAt(path)
	if r != nil {
		return nil, nil, r
	}
	s := ds.named(name)
	if s == nil {
		return nil, nil, refuse(ErrNotFound, "%s has no snapshot %q", path, name)
	}
	return ds, s, nil
}

// hasRoom checks that a snapshot can be added. Hidden ones do not count against the limit.
func (ds *dataset) hasRoom(s *SnapshotSpec) *refusal {
	switch {
	case ds.named(s.Name) != nil || ds.withID(s.ID) != nil:
		return refuse(ErrConflict, "%s already has a snapshot %q: choose another name, or delete that one", ds.Path, s.Name)
	case s.Name != "" && len(ds.snapshots) >= MaxSnapshots:
		return refuse(ErrConflict, "%s has %d snapshots, which is the limit: delete some", ds.Path, len(ds.snapshots))
	}
	return nil
}

func (tx *Tx) createSnapshots(c *CreateSnapshot) *refusal {
	if r := c.check(); r != nil {
		return r
	}
	var all []*dataset
	for _, path := range slices.Compact(slices.Sorted(slices.Values(c.Paths))) {
		ds, r := tx.datasetAt(path)
		if r != nil {
			return r
		}
		all = append(all, ds)
	}
	if len(c.Paths) == 0 {
		for _, x := range tx.exports {
			if ds := tx.dataset(x.Root); ds != nil && !ds.Mirror {
				all = append(all, ds)
			}
		}
	}
	switch {
	case len(all) == 0:
		return refuse(ErrNotFound, "volume %s has no exports, or only mirrors", tx.v.name)
	case slices.ContainsFunc(all, func(ds *dataset) bool { return ds.withID(c.ID) != nil && ds.withID(c.ID).Name == c.Name }):
		return nil // the command is a repetition
	}
	counting := tx.counting()
	first := tx.checkRoom(0)
	for _, ds := range all { // all of them, so that their checks for hard links run together
		first = cmp.Or(first, ds.hasRoom(&c.SnapshotSpec), cmp.Or(ds.idle(), tx.settled(ds, counting)))
	}
	if first != nil {
		return first
	}
	for _, ds := range all {
		// A mirror stays at the snapshot that its source also has, so that it needs no rollback.
		// An empty one needs none, and must be able to delete its snapshots for the first transfer.
		if s := tx.addSnapshot(ds, c.SnapshotSpec); ds.Mirror && ds.Matches == 0 && s.usage.Files > 1 {
			tx.edit(ds).Matches = s.index
		}
	}
	return nil
}

// addSnapshot takes a snapshot that includes the current entry, which must not change the dataset's
// files afterwards.
func (tx *Tx) addSnapshot(ds *dataset, spec SnapshotSpec) *snapshot {
	spec.Time = cmp.Or(spec.Time, tx.now)
	s := &snapshot{SnapshotSpec: spec, index: tx.index, usage: tx.counter(counterKey{dataset: ds.Root}), nested: tx.countNested(ds)}
	if ds = tx.edit(ds); s.public() && !ds.hasPublic() {
		// Clients may have cached that there is no .snapshot.
		if root, errno := tx.inode(ds.Root); errno == OK {
			m := *root
			tx.touch(&m)
		}
	}
	for taken := true; taken; {
		ds.Number = ds.Number%maxSnapshotNumber + 1
		taken = ds.find(func(s *snapshot) bool { return s.number == ds.Number }) != nil
	}
	if s.number, ds.snapshots = ds.Number, append(slices.Clip(ds.snapshots), s); s.public() {
		ds.Listed, ds.ListChange = tx.now, tx.index
	}
	tx.batch.Set(keyOf(prefixSnapshot, uint64(ds.Root), s.index), s.encode())
	return s
}

// countNested returns snapshot.nested for the current state.
func (tx *Tx) countNested(ds *dataset) map[Ino]uint32 {
	nested, prefix := map[Ino]uint32{}, strings.TrimSuffix(ds.Path, "/")+"/"
	i, _ := slices.BinarySearchFunc(tx.exports, prefix, func(x Export, p string) int { return strings.Compare(x.Path, p) })
	for ; i < len(tx.exports) && strings.HasPrefix(tx.exports[i].Path, prefix); i++ {
		if root, errno := tx.inode(tx.exports[i].Root); errno == OK && root.dataset != ds.Root {
			nested[root.Parent]++
		}
	}
	return nested
}

func (tx *Tx) lockSnapshot(c *LockSnapshot) *refusal {
	ds, s, r := tx.snapshotAt(c.Path, c.Name)
	switch {
	case r != nil:
		return r
	case c.Until < s.LockedUntil:
		return refuse(ErrConflict, "snapshot %s of %s is locked until %s, and a lock cannot be shortened", s.Name, ds.Path, formatTime(s.LockedUntil))
	}
	locked := *s
	locked.LockedUntil = c.Until
	ds = tx.edit(ds)
	ds.snapshots = slices.Clone(ds.snapshots)
	ds.snapshots[ds.position(s.index)] = &locked
	tx.batch.Set(keyOf(prefixSnapshot, uint64(ds.Root), s.index), locked.encode())
	return nil
}

func formatTime(ns int64) string { return time.Unix(0, ns).UTC().Format(time.RFC3339) }

// mayDelete checks that a snapshot is not locked, and that no other dataset is being cloned from
// it.
func (tx *Tx) mayDelete(ds *dataset, s *snapshot) (r *refusal) {
	if s.LockedUntil > tx.now {
		return refuse(ErrConflict, "snapshot %s of %s is locked until %s", s.Name, ds.Path, formatTime(s.LockedUntil))
	}
	tx.scanJobs(jobKey{kind: jobTransfer}, jobKey{kind: jobTransfer + 1}, func(k jobKey, _ []byte) bool {
		if to := tx.dataset(k.dataset); to != nil && to.Root != ds.Root && to.Transfer.Source == ds.Root && to.Transfer.Target == s.index {
			r = refuse(ErrBusy, "snapshot %s of %s is being cloned to %s", s.Name, ds.Path, to.Path)
			if tx.checkRoom(inodeCost) != nil { // waiting for the clone would never end
				r = refuse(ErrConflict, "%s, which is waiting for space: discard the clone first, with `holdfast export remove %s %s --delete-data`", r.text, tx.v.name, to.Path)
			}
		}
		return r == nil
	})
	return r
}

func (tx *Tx) deleteSnapshot(c *DeleteSnapshot) *refusal {
	ds, s, r := tx.snapshotAt(c.Path, c.Name)
	if r != nil {
		return r
	}
	switch t := ds.Transfer; {
	case s.index == ds.Matches:
		return refuse(ErrConflict, "the mirror %s is at snapshot %s, and needs it for the next transfer", ds.Path, s.Name)
	case t != nil && t.Kind == TransferRollback && (t.Base == s.index || t.Target == s.index):
		return refuse(ErrBusy, "the rollback of %s needs snapshot %s", ds.Path, s.Name)
	}
	if r := tx.mayDelete(ds, s); r != nil {
		return r
	}
	tx.dropSnapshot(ds, s)
	return nil
}

// dropSnapshot deletes a snapshot, and leaves its versions to a job.
func (tx *Tx) dropSnapshot(ds *dataset, s *snapshot) {
	ds = tx.edit(ds)
	i := ds.position(s.index)
	if ds.snapshots = slices.Concat(ds.snapshots[:i], ds.snapshots[i+1:]); s.public() {
		ds.Listed, ds.ListChange = tx.now, tx.index
	}
	tx.retire(ds, s, ds.before(s.index))
}

// retire deletes the record of a snapshot. The versions that the snapshot previous sees as well now
// count for that one.
func (tx *Tx) retire(ds *dataset, s *snapshot, previous uint64) {
	tx.batch.Delete(keyOf(prefixSnapshot, uint64(ds.Root), s.index))
	tx.addJob(jobKey{kind: jobReclaim, dataset: ds.Root, n: s.index})
	held := map[counterKey]bool{}
	tx.scanCounters(counterKey{ds.Root, countHeld, s.index, 1}, counterKey{ds.Root, countHeld, s.index + 1, 0}, func(key counterKey, _ Usage) bool {
		held[key] = true
		return true
	})
	for key := range tx.counters {
		if key.dataset == ds.Root && key.kind == countHeld && key.id == s.index {
			held[key] = true
		}
	}
	for key := range held { // the order does not matter to sums
		to := counterKey{ds.Root, countHeld, s.index, 0}
		if key.oldest <= previous {
			to.id, to.oldest = previous, key.oldest
		}
		tx.counters[to], tx.counters[key] = tx.counter(to).Plus(tx.counter(key)), Usage{}
	}
}

// Snapshots returns the snapshots of a dataset, oldest first.
func (v *Volume) Snapshots(path string) (all []Snapshot, err error) {
	var ds *dataset
	err = v.inspect(func(tx *Tx) error {
		var r *refusal
		if ds, r = tx.datasetAt(path); r != nil {
			return r
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	previous, cumulative := uint64(0), uint64(0)
	for _, s := range ds.snapshots {
		unique := uint64(0)
		err := v.inspect(func(tx *Tx) error {
			tx.scanCounters(counterKey{ds.Root, countHeld, s.index, 1}, counterKey{ds.Root, countHeld, s.index, math.MaxUint64}, func(key counterKey, u Usage) bool {
				if cumulative += u.Bytes; key.oldest > previous {
					unique += u.Bytes
				}
				return true
			})
			return nil
		})
		if err != nil {
			return nil, err
		}
		if previous = s.index; !s.hidden() {
			all = append(all, Snapshot{s.SnapshotSpec, s.usage, unique, cumulative, ds.MergedFrom <= s.index && s.index < ds.Merged})
		}
	}
	return all, nil
}
