package fsck

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
)

// All recomputes every total and reference count from the records, and verifies that they form a
// file system with consistent snapshots. It holds off Apply and keeps all extents in memory, so it
// is meant for tests.
func All(base *txn.Base) error {
	return filedata.Inspect(base, func(tx *txn.Tx, files *filedata.Files) error {
		c, err := Structure(base.Store, base.Hash)
		if err != nil {
			return err
		}
		a := auditor{tx: tx, files: files, counters: c.Counters, used: c.State.Used, refs: map[schema.Ino][]content.Range{}, patches: map[schema.JobKey]bool{}}
		for _, n := range c.inodes {
			if err := a.inode(n.ino); err != nil {
				return err
			}
		}
		for _, n := range c.inodes {
			if err := a.storage(n.ino); err != nil {
				return err
			}
		}
		if a.used != base.State.Used || c.State.Inodes != base.State.Inodes || c.State.Inherited != base.State.Inherited {
			return BadStructure("%d inodes take %d bytes, but the totals are %d and %d", c.State.Inodes, a.used, base.State.Inodes, base.State.Used)
		}
		return cmp.Or(a.checkLeftovers(), a.checkCounters())
	})
}

// auditor checks the records of snapshots and clones.
type auditor struct {
	tx       *txn.Tx
	files    *filedata.Files
	counters map[schema.CounterKey]exportfs.Usage
	used     uint64
	refs     map[schema.Ino][]content.Range // by storage
	patches  map[schema.JobKey]bool
	// These count the records that belong to inodes.
	versions, origins, handles int
}

// inode checks the versions and extents of an inode.
func (a *auditor) inode(ino schema.Ino) (err error) {
	tx := a.tx
	n, _ := tx.Record(ino)
	ds := tx.Datasets.Get(n.Dataset)
	m := a.files.Mapper(n)
	bad := func(what string) bool {
		err = BadStructure("inode %d has %s", ino, what)
		return false
	}
	var last schema.VersionKey
	used, before := uint64(0), a.versions
	tx.ScanVersions(schema.VersionKey{Ino: ino}, schema.VersionKey{Ino: ino + 1}, func(k schema.VersionKey, born uint64, body []byte) bool {
		a.versions++
		cost := schema.VersionCost(body)
		holds := cost
		switch k.Kind {
		case schema.VersionShare:
			cost = schema.ExtentCost
		case schema.VersionExtent:
			e, ok := a.files.DecodeExtent(k, born, body)
			if !ok || !n.Mapped || (last.Epoch == k.Epoch && last.Kind == k.Kind && e.First < last.N) {
				return bad("invalid or overlapping extents")
			}
			if n.Interim && (e.File != ino || k.Epoch != schema.LiveEpoch || (e.First != e.At && e.First < content.BlocksTo(n.Size))) {
				return bad("an interim mapping that cannot be undone")
			}
			a.refs[e.File] = append(a.refs[e.File], e.Stored())
			cost, holds = e.Cost(), e.Cost()+m.Taken(e)*content.BlockBytes
			if k.Epoch != schema.LiveEpoch {
				break
			}
			used += holds - cost
			if e.End > content.BlocksTo(n.Size) && !n.Trimming {
				return bad("extents beyond its end")
			}
			if e.Patch != nil {
				a.patches[schema.JobKey{Kind: schema.QueuePatch, ID: ino, N: e.First}] = true
			}
		}
		last = k
		a.used = a.used + cost
		if k.Epoch == schema.LiveEpoch {
			return true
		}
		if seer := ds.Before(k.Epoch + 1); seer != 0 && born <= seer {
			key := schema.CounterKey{Dataset: n.Dataset, Kind: schema.CountHeld, ID: seer, Oldest: ds.Snapshots[ds.Position(born)].Index}
			a.counters[key] = a.counters[key].Plus(exportfs.Usage{Bytes: holds, Files: schema.VersionCost(body)})
		}
		if (ds.WithIndex(k.Epoch) == nil && tx.Records.Get(schema.JobKey{Kind: schema.JobReclaim, Dataset: n.Dataset, N: k.Epoch}.Encode()) == nil) ||
			tx.Records.Get(schema.ChangedKey(n.Dataset, k.Epoch, ino)) == nil || !n.Versioned() {
			return bad("a version that nothing would free")
		}
		return true
	})
	indexed := map[string]bool{}
	schema.Reindex(ino, "", n.Former, func(key, _ []byte) { indexed[string(key)] = tx.Records.Get(key) != nil }, nil)
	a.handles += len(indexed)
	switch {
	case err != nil:
	case slices.Contains(slices.Collect(maps.Values(indexed)), false):
		bad("an old handle that the index lacks")
	case n.Mapped && used != n.Used:
		bad("another number of blocks than its extents")
	case n.Remnant && a.versions == before && n.Storage.Refs == 0 && !n.Trimming:
		bad("outlived its records")
	case n.Interim && !n.Trimming, n.Trimming && !tx.Jobs.Has(schema.JobTrim, ino):
		bad("no job to trim it")
	case n.Origin != 0 && tx.Records.Get(schema.OriginKey(n.Dataset, n.Origin)) == nil:
		bad("no record of its origin")
	case n.Origin != 0:
		a.origins++
	}
	return err
}

// storage checks the reference counts of a storage, and that it has no other blocks.
func (a *auditor) storage(ino schema.Ino) error {
	n, _ := a.tx.Record(ino)
	if !n.Mapped {
		return nil
	}
	steps := map[uint64]int{0: 0, content.MaxBlocks: 0}
	for _, r := range a.refs[ino] {
		steps[r.First]++
		steps[r.End]--
	}
	recorded := map[uint64]int{}
	for _, s := range a.files.Shares(&schema.Inode{Ino: ino, Storage: schema.Storage{Extra: 1}}, content.Range{End: content.MaxBlocks}, filedata.Unlimited) {
		recorded[s.First] += int(s.Count)
		recorded[s.End] -= int(s.Count)
	}
	points := slices.AppendSeq(slices.Collect(maps.Keys(steps)), maps.Keys(recorded))
	f := n.File()
	slices.Sort(points)
	points = slices.Compact(points)
	want := schema.Storage{Size: f.Size}
	count, extra := 0, 0
	for i, at := range points[:len(points)-1] {
		blocks := points[i+1] - at
		count = count + steps[at]
		extra = extra + recorded[at]
		if extra != max(count-1, 0) || (count > 0 && points[i+1] > content.BlocksTo(f.Size)) {
			return BadStructure("block %d of storage %d has %d references, and %d extra ones are recorded", at, ino, count, extra)
		}
		want.Refs = want.Refs + uint64(count)*blocks
		want.Extra = want.Extra + uint64(extra)*blocks
		if count > 0 {
			want.Blocks += blocks - a.tx.Blocks.Needs(&f, at*content.BlockBytes, points[i+1]*content.BlockBytes)
		}
	}
	delete(a.refs, ino)
	if want != n.Storage {
		return BadStructure("storage %d is %+v, but its extents make it %+v", ino, n.Storage, want)
	}
	return nil
}

// checkLeftovers checks that there are no records without an owner.
func (a *auditor) checkLeftovers() (err error) {
	tx := a.tx
	count := func(prefix byte) (n int) {
		tx.Records.Scan([]byte{prefix}, []byte{prefix + 1}, func(_, _ []byte) bool { n++; return true })
		return n
	}
	patches := map[schema.JobKey]bool{}
	tx.Jobs.Scan(schema.JobKey{Kind: schema.QueuePatch}, schema.JobKey{Kind: schema.QueuePatch + 1}, func(k schema.JobKey, _ []byte) bool {
		patches[k] = true
		return true
	})
	if len(a.refs) > 0 || count(schema.PrefixVersion) != a.versions || count(schema.PrefixOrigin) != a.origins || count(schema.PrefixFormer) != a.handles || !maps.Equal(patches, a.patches) {
		return BadStructure("some extents, versions, origins, old handles or patches belong to no inode")
	}
	tx.Records.Scan([]byte{schema.PrefixChanged}, []byte{schema.PrefixChanged + 1}, func(key, _ []byte) bool {
		var root, epoch, ino uint64
		schema.ReadNumbers(key[1:], &root, &epoch, &ino)
		if tx.Datasets.Get(schema.Ino(root)).WithIndex(epoch) == nil && tx.Records.Get(schema.JobKey{Kind: schema.JobReclaim, Dataset: schema.Ino(root), N: epoch}.Encode()) == nil {
			err = BadStructure("inode %d is listed for a snapshot that is gone", ino)
		}
		return err == nil
	})
	return err
}

// checkCounters compares the counters with the recomputed ones.
func (a *auditor) checkCounters() error {
	stored := map[schema.CounterKey]exportfs.Usage{}
	held := map[schema.Ino]uint64{}
	a.tx.Space.ScanCounters(schema.CounterKey{}, schema.CounterKey{Dataset: schema.AllInodes}, func(key schema.CounterKey, u exportfs.Usage) bool {
		ds := a.tx.Datasets.Get(key.Dataset)
		switch key.Kind {
		case schema.CountAllHeld:
			held[key.Dataset] -= u.Bytes
			return true
		case schema.CountHeld:
			held[key.Dataset] += u.Bytes
			if key.Oldest == 0 && a.tx.Jobs.Has(schema.JobReclaim, key.Dataset) {
				return true
			}
			if ds.WithIndex(key.ID) != nil && key.Oldest <= key.ID { // the oldest may have been deleted since
				key.Oldest = ds.Snapshots[ds.Position(key.Oldest)].Index
			}
		}
		stored[key] = stored[key].Plus(u)
		return true
	})
	maps.DeleteFunc(held, func(_ schema.Ino, bytes uint64) bool { return bytes == 0 })
	if len(held) > 0 || !maps.Equal(stored, a.counters) {
		return BadStructure("the counters are %v, but the records make them %v; the sums are off by %v", stored, a.counters, held)
	}
	return nil
}
