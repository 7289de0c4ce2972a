package volume

import (
	"cmp"
	"maps"
	"slices"

	"holdfast/internal/volume/content"
)

// Audit recomputes every total and reference count from the records, and verifies that they form a
// file system with consistent snapshots. It holds off Apply and keeps all extents in memory, so it
// is meant for tests.
func (v *Volume) Audit() error {
	return v.inspect(func(tx *Tx) error {
		c, err := checkStructure(v.store, v.hash)
		if err != nil {
			return err
		}
		a := auditor{tx: tx, counters: c.counters, used: c.state.used, refs: map[Ino][]content.Range{}, patches: map[jobKey]bool{}}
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
		if a.used != v.state.used || c.state.inodes != v.state.inodes {
			return badStructure("%d inodes take %d bytes, but the totals are %d and %d", c.state.inodes, a.used, v.state.inodes, v.state.used)
		}
		return cmp.Or(a.checkLeftovers(), a.checkCounters())
	})
}

// auditor checks the records of snapshots and clones.
type auditor struct {
	tx       *Tx
	counters map[counterKey]Usage
	used     uint64
	refs     map[Ino][]content.Range // by storage
	patches  map[jobKey]bool
	// versions and origins count the records that belong to inodes.
	versions, origins int
}

// inode checks the versions and extents of an inode.
func (a *auditor) inode(ino Ino) (err error) {
	tx := a.tx
	n, _ := tx.record(ino)
	ds, m := tx.dataset(n.dataset), tx.mapper(n)
	bad := func(what string) bool {
		err = badStructure("inode %d has %s", ino, what)
		return false
	}
	var last versionKey
	used, before := uint64(0), a.versions
	tx.scanVersions(versionKey{ino: ino}, versionKey{ino: ino + 1}, func(k versionKey, born uint64, body []byte) bool {
		a.versions++
		cost := versionCost(body)
		holds := cost
		switch k.kind {
		case versionShare:
			cost = extentCost
		case versionExtent:
			e, ok := tx.decodeExtent(k, born, body)
			if !ok || !n.mapped || last.epoch == k.epoch && last.kind == k.kind && e.first < last.n {
				return bad("invalid or overlapping extents")
			}
			a.refs[e.file] = append(a.refs[e.file], e.stored())
			if cost, holds = e.cost(), e.cost()+m.taken(e)*blockBytes; k.epoch != liveEpoch {
				break
			}
			if used += holds - cost; e.end > content.BlocksTo(n.Size) && !n.trimming {
				return bad("extents beyond its end")
			}
			if e.patch != nil {
				a.patches[jobKey{kind: queuePatch, id: ino, n: e.first}] = true
			}
		}
		if last, a.used = k, a.used+cost; k.epoch == liveEpoch {
			return true
		}
		if seer := ds.before(k.epoch + 1); seer != 0 && born <= seer {
			key := counterKey{n.dataset, countHeld, seer, ds.snapshots[ds.position(born)].index}
			a.counters[key] = a.counters[key].Plus(Usage{Bytes: holds, Files: versionCost(body)})
		}
		if ds.withIndex(k.epoch) == nil && tx.records.Get(jobKey{kind: jobReclaim, dataset: n.dataset, n: k.epoch}.encode()) == nil ||
			tx.records.Get(changedKey(n.dataset, k.epoch, ino)) == nil || !n.versioned() {
			return bad("a version that nothing would free")
		}
		return true
	})
	switch {
	case err != nil:
	case n.mapped && used != n.Used:
		bad("another number of blocks than its extents")
	case n.remnant && a.versions == before && n.storage.refs == 0 && !n.trimming:
		bad("outlived its records")
	case n.trimming && !tx.hasJob(jobTrim, ino):
		bad("no job to trim it")
	case n.origin != 0 && tx.records.Get(originKey(n.dataset, n.origin)) == nil:
		bad("no record of its origin")
	case n.origin != 0:
		a.origins++
	}
	return err
}

// storage checks the reference counts of a storage, and that it has no other blocks.
func (a *auditor) storage(ino Ino) error {
	n, _ := a.tx.record(ino)
	if !n.mapped {
		return nil
	}
	steps := map[uint64]int{0: 0, content.MaxBlocks: 0}
	for _, r := range a.refs[ino] {
		steps[r.First]++
		steps[r.End]--
	}
	recorded := map[uint64]int{}
	for _, s := range a.tx.shares(&Inode{Ino: ino, storage: storage{extra: 1}}, content.Range{End: content.MaxBlocks}, unlimited) {
		recorded[s.first] += int(s.count)
		recorded[s.end] -= int(s.count)
	}
	points, f := slices.AppendSeq(slices.Collect(maps.Keys(steps)), maps.Keys(recorded)), n.file()
	slices.Sort(points)
	points = slices.Compact(points)
	want := storage{size: f.Size}
	count, extra := 0, 0
	for i, at := range points[:len(points)-1] {
		blocks := points[i+1] - at
		if count, extra = count+steps[at], extra+recorded[at]; extra != max(count-1, 0) || count > 0 && points[i+1] > content.BlocksTo(f.Size) {
			return badStructure("block %d of storage %d has %d references, and %d extra ones are recorded", at, ino, count, extra)
		}
		if want.refs, want.extra = want.refs+uint64(count)*blocks, want.extra+uint64(extra)*blocks; count > 0 {
			want.blocks += blocks - a.tx.blocks.Needs(&f, at*blockBytes, points[i+1]*blockBytes)
		}
	}
	if delete(a.refs, ino); want != n.storage {
		return badStructure("storage %d is %+v, but its extents make it %+v", ino, n.storage, want)
	}
	return nil
}

// checkLeftovers checks that there are no records without an owner.
func (a *auditor) checkLeftovers() (err error) {
	tx := a.tx
	count := func(prefix byte) (n int) {
		tx.records.Scan([]byte{prefix}, []byte{prefix + 1}, func(_, _ []byte) bool { n++; return true })
		return n
	}
	patches := map[jobKey]bool{}
	tx.scanJobs(jobKey{kind: queuePatch}, jobKey{kind: queuePatch + 1}, func(k jobKey, _ []byte) bool {
		patches[k] = true
		return true
	})
	if len(a.refs) > 0 || count(prefixVersion) != a.versions || count(prefixOrigin) != a.origins || !maps.Equal(patches, a.patches) {
		return badStructure("some extents, versions, origins or patches belong to no inode")
	}
	tx.records.Scan([]byte{prefixChanged}, []byte{prefixChanged + 1}, func(key, _ []byte) bool {
		var root, epoch, ino uint64
		readNumbers(key[1:], &root, &epoch, &ino)
		if tx.dataset(Ino(root)).withIndex(epoch) == nil && tx.records.Get(jobKey{kind: jobReclaim, dataset: Ino(root), n: epoch}.encode()) == nil {
			err = badStructure("inode %d is listed for a snapshot that is gone", ino)
		}
		return err == nil
	})
	return err
}

// checkCounters compares the counters with the recomputed ones.
func (a *auditor) checkCounters() error {
	stored, held := map[counterKey]Usage{}, map[Ino]uint64{}
	a.tx.scanCounters(counterKey{}, counterKey{dataset: allInodes}, func(key counterKey, u Usage) bool {
		ds := a.tx.dataset(key.dataset)
		switch key.kind {
		case countAllHeld:
			held[key.dataset] -= u.Bytes
			return true
		case countHeld:
			if held[key.dataset] += u.Bytes; key.oldest == 0 && a.tx.hasJob(jobReclaim, key.dataset) {
				return true
			}
			if ds.withIndex(key.id) != nil && key.oldest <= key.id { // the oldest may have been deleted since
				key.oldest = ds.snapshots[ds.position(key.oldest)].index
			}
		}
		stored[key] = stored[key].Plus(u)
		return true
	})
	if maps.DeleteFunc(held, func(_ Ino, bytes uint64) bool { return bytes == 0 }); len(held) > 0 || !maps.Equal(stored, a.counters) {
		return badStructure("the counters are %v, but the records make them %v; the sums are off by %v", stored, a.counters, held)
	}
	return nil
}
