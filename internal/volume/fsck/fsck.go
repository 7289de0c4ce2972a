package fsck

import (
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
		checker, err := Structure(base.Store, base.Hash)
		if err != nil {
			return err
		}

		auditor := auditor{
			tx:        tx,
			files:     files,
			counters:  checker.Counters,
			usedBytes: checker.State.Used,
			refs:      map[schema.Ino][]content.Range{},
			patches:   map[schema.JobKey]bool{},
		}
		for _, summary := range checker.inodes {
			if err := auditor.checkInode(summary.ino); err != nil {
				return err
			}
		}
		// The references to a storage are complete only after all inodes have been read.
		for _, summary := range checker.inodes {
			if err := auditor.checkStorage(summary.ino); err != nil {
				return err
			}
		}

		got, stored := &checker.State, &base.State
		if auditor.usedBytes != stored.Used || got.Inodes != stored.Inodes || got.Inherited != stored.Inherited {
			return BadStructure("%d inodes take %d bytes, but the totals are %d and %d",
				got.Inodes, auditor.usedBytes, stored.Inodes, stored.Used)
		}

		// Both checks run, so that an unreadable counter is reported as damage even if there are
		// leftovers.
		leftoversErr := auditor.checkLeftovers()
		countersErr := auditor.checkCounters()
		if leftoversErr != nil {
			return leftoversErr
		}
		return countersErr
	})
}

// auditor checks the records of snapshots and clones.
type auditor struct {
	tx        *txn.Tx
	files     *filedata.Files
	counters  map[schema.CounterKey]exportfs.Usage
	usedBytes uint64
	refs      map[schema.Ino][]content.Range // by storage
	patches   map[schema.JobKey]bool
	// These count the records that belong to inodes.
	versionCount, originCount, handleCount int
}

// badInode returns the error for an inode that has a flaw. flaw completes "inode N has".
func badInode(ino schema.Ino, flaw string) error {
	return BadStructure("inode %d has %s", ino, flaw)
}

// checkInode checks the versions and extents of an inode, and the other records that belong to it.
func (a *auditor) checkInode(ino schema.Ino) error {
	inode, _ := a.tx.Record(ino) // Structure has already read it
	versions := versionAudit{
		auditor: a,
		file:    inode,
		dataset: a.tx.Datasets.Get(inode.Dataset),
		mapper:  a.files.Mapper(inode),
	}

	var err error
	first := schema.VersionKey{Ino: ino}
	end := schema.VersionKey{Ino: ino + 1}
	a.tx.ScanVersions(first, end, func(key schema.VersionKey, born uint64, body []byte) bool {
		err = versions.check(key, born, body)
		return err == nil
	})
	a.versionCount += versions.count
	handlesIndexed := a.countHandles(inode)
	if err != nil {
		return err
	}

	hasRecords := versions.count > 0 || inode.Storage.Refs != 0 || inode.Trimming
	switch {
	case !handlesIndexed:
		return badInode(ino, "an old handle that the index lacks")
	case inode.Mapped && versions.liveBytes != inode.Used:
		return badInode(ino, "another number of blocks than its extents")
	case inode.Remnant && !hasRecords:
		return badInode(ino, "outlived its records")
	case a.lacksTrimJob(inode):
		return badInode(ino, "no job to trim it")
	}

	if inode.Origin != 0 {
		if a.tx.Records.Get(schema.OriginKey(inode.Dataset, inode.Origin)) == nil {
			return badInode(ino, "no record of its origin")
		}
		a.originCount++
	}
	return nil
}

// countHandles adds the handles that an inode had on the old server to a.handleCount, and reports
// whether the index has all of them.
func (a *auditor) countHandles(inode *schema.Inode) (indexed bool) {
	indexed = true
	keys := map[string]bool{}
	check := func(key, _ []byte) {
		keys[string(key)] = true
		if a.tx.Records.Get(key) == nil {
			indexed = false
		}
	}

	// Starting from no handles, Reindex visits each key that the index should have.
	schema.Reindex(inode.Ino, "" /* old */, inode.Former, check, nil /* remove */)
	a.handleCount += len(keys)
	return indexed
}

// lacksTrimJob reports whether an inode is in a state that only a JobTrim ends, without such a job.
func (a *auditor) lacksTrimJob(inode *schema.Inode) bool {
	if inode.Trimming {
		return !a.tx.Jobs.Has(schema.JobTrim, inode.Ino)
	}

	// An interim mapping must end together with the trimming.
	return inode.Interim
}

// eraExists reports whether a dataset has the snapshot that begins an era, or a job that is still
// reclaiming it.
func (a *auditor) eraExists(root schema.Ino, era uint64) bool {
	if a.tx.Datasets.Get(root).SnapshotByIndex(era) != nil {
		return true
	}
	job := schema.JobKey{Kind: schema.JobReclaim, Dataset: root, N: era}
	return a.tx.Records.Get(job.Encode()) != nil
}

// versionAudit checks the versions of one file, in the order of their keys.
type versionAudit struct {
	*auditor
	file    *schema.Inode
	dataset *schema.Dataset
	mapper  filedata.Mapper

	previousKey schema.VersionKey
	count       int
	liveBytes   uint64 // of the blocks in the file's current extents
}

// check checks the next version, and adds it to the totals. born is the log index from which the
// version dates, and body is the rest of its record.
func (v *versionAudit) check(key schema.VersionKey, born uint64, body []byte) error {
	v.count++

	cost := schema.VersionCost(body) // what the record adds to the volume's usage
	held := cost                     // what it counts for in a snapshot, with its blocks
	switch key.Kind {
	case schema.VersionShare:
		cost = schema.ExtentCost
	case schema.VersionExtent:
		extent, blockBytes, err := v.checkExtent(key, born, body)
		if err != nil {
			return err
		}
		cost = extent.Cost()
		held = cost + blockBytes
	}
	v.previousKey = key
	v.usedBytes += cost
	if key.Era == schema.LiveEra {
		return nil // a current record belongs to no snapshot
	}

	// The version counts for the snapshots that still see it, if there are any.
	root := v.file.Dataset
	if newest := v.dataset.SnapshotIndexBefore(key.Era + 1); newest != 0 && born <= newest {
		oldest := v.dataset.Snapshots[v.dataset.Position(born)].Index
		counter := schema.CounterKey{Dataset: root, Kind: schema.CountHeld, ID: newest, Oldest: oldest}
		// In a CountHeld, Files stands for the bytes of the records without their blocks.
		v.counters[counter] = v.counters[counter].Plus(exportfs.Usage{Bytes: held, Files: schema.VersionCost(body)})
	}

	// The job that deletes a snapshot visits only the inodes that are listed as changed in it.
	listed := v.eraExists(root, key.Era) && v.tx.Records.Get(schema.ChangedKey(root, key.Era, key.Ino)) != nil
	if !listed || !v.file.Versioned() {
		return badInode(key.Ino, "a version that nothing would free")
	}
	return nil
}

// checkExtent decodes and checks an extent, and notes what it refers to. blockBytes is the space
// that its blocks take.
func (v *versionAudit) checkExtent(
	key schema.VersionKey, born uint64, body []byte,
) (extent filedata.Extent, blockBytes uint64, err error) {
	extent, ok := v.files.DecodeExtent(key, born, body)
	// The N in the key of an extent is its end block.
	overlaps := v.previousKey.Era == key.Era && v.previousKey.Kind == key.Kind && extent.First < v.previousKey.N
	if !ok || !v.file.Mapped || overlaps {
		return extent, 0, badInode(key.Ino, "invalid or overlapping extents")
	}

	live := key.Era == schema.LiveEra
	fileEnd := content.BlocksTo(v.file.Size)
	if v.file.Interim {
		// An interim mapping ends by deleting its extents, so each block within the file must be at
		// its own offset in its own storage, and no snapshot may see it.
		displaced := extent.First != extent.At && extent.First < fileEnd
		if extent.File != key.Ino || !live || displaced {
			return extent, 0, badInode(key.Ino, "an interim mapping that cannot be undone")
		}
	}

	v.refs[extent.File] = append(v.refs[extent.File], extent.Stored())
	blockBytes = v.mapper.UsedBlocks(extent) * content.BlockBytes
	if !live {
		return extent, blockBytes, nil
	}

	v.liveBytes += blockBytes
	if extent.End > fileEnd && !v.file.Trimming {
		return extent, 0, badInode(key.Ino, "extents beyond its end")
	}
	if extent.Patch != nil {
		v.patches[schema.JobKey{Kind: schema.QueuePatch, ID: key.Ino, N: extent.First}] = true
	}
	return extent, blockBytes, nil
}

// checkStorage checks the blocks that are stored under an inode's number, to which the extents of
// any file may refer: that their reference counts are right, and that none is without a reference.
func (a *auditor) checkStorage(ino schema.Ino) error {
	inode, _ := a.tx.Record(ino) // Structure has already read it
	if !inode.Mapped {
		return nil
	}

	// steps says by how much the number of references changes at each block.
	steps := map[uint64]int{0: 0, content.MaxBlocks: 0}
	for _, ref := range a.refs[ino] {
		steps[ref.First]++
		steps[ref.End]--
	}

	// recorded says by how much the stored count changes at each block. That count is in the share
	// records, and leaves out a block's first reference. Extra is set so that Shares reads them
	// even if the inode claims to have none.
	recorded := map[uint64]int{}
	owner := &schema.Inode{Ino: ino, Storage: schema.Storage{Extra: 1}}
	for _, share := range a.files.Shares(owner, content.Range{End: content.MaxBlocks}, filedata.Unlimited) {
		recorded[share.First] += int(share.Count)
		recorded[share.End] -= int(share.Count)
	}

	// Both numbers are constant from one of these points to the next.
	points := slices.Collect(maps.Keys(steps))
	points = slices.AppendSeq(points, maps.Keys(recorded))
	slices.Sort(points)
	points = slices.Compact(points)

	file := inode.File()
	want := schema.Storage{Size: file.Size}
	var count, extra int
	for i, first := range points[:len(points)-1] {
		end := points[i+1]
		count += steps[first]
		extra += recorded[first]
		beyondStorage := count > 0 && end > content.BlocksTo(file.Size)
		if extra != max(count-1, 0) || beyondStorage {
			return BadStructure("block %d of storage %d has %d references, and %d extra ones are recorded",
				first, ino, count, extra)
		}

		blocks := end - first
		want.Refs += uint64(count) * blocks
		want.Extra += uint64(extra) * blocks
		if count > 0 {
			holes := a.tx.Blocks.BlocksNeeded(&file, first*content.BlockBytes, end*content.BlockBytes)
			want.Blocks += blocks - holes
		}
	}

	// The references to this storage are accounted for. Any that remain in a.refs after all inodes
	// have been checked lead to no storage; see allRecordsOwned.
	delete(a.refs, ino)
	if want != inode.Storage {
		return BadStructure("storage %d is %+v, but its extents make it %+v", ino, inode.Storage, want)
	}
	return nil
}

// checkLeftovers checks that there are no records without an owner.
func (a *auditor) checkLeftovers() (err error) {
	if !a.allRecordsOwned() {
		return BadStructure("some extents, versions, origins, old handles or patches belong to no inode")
	}

	a.tx.Records.Scan([]byte{schema.PrefixChanged}, []byte{schema.PrefixChanged + 1}, func(key, _ []byte) bool {
		var root, era, ino uint64
		schema.ReadNumbers(key[1:], &root, &era, &ino)
		if !a.eraExists(schema.Ino(root), era) {
			err = BadStructure("inode %d is listed for a snapshot that is gone", ino)
		}
		return err == nil
	})
	return err
}

// allRecordsOwned reports whether the checks of the inodes have met every storage, version, origin,
// old handle and patch.
func (a *auditor) allRecordsOwned() bool {
	patches := map[schema.JobKey]bool{}
	first := schema.JobKey{Kind: schema.QueuePatch}
	end := schema.JobKey{Kind: schema.QueuePatch + 1}
	a.tx.Jobs.Scan(first, end, func(key schema.JobKey, _ []byte) bool {
		patches[key] = true
		return true
	})

	return len(a.refs) == 0 &&
		a.countRecords(schema.PrefixVersion) == a.versionCount &&
		a.countRecords(schema.PrefixOrigin) == a.originCount &&
		a.countRecords(schema.PrefixFormer) == a.handleCount &&
		maps.Equal(patches, a.patches)
}

func (a *auditor) countRecords(prefix byte) int {
	count := 0
	a.tx.Records.Scan([]byte{prefix}, []byte{prefix + 1}, func(_, _ []byte) bool {
		count++
		return true
	})
	return count
}

// checkCounters compares the counters with the recomputed ones.
func (a *auditor) checkCounters() error {
	stored := map[schema.CounterKey]exportfs.Usage{}
	imbalance := map[schema.Ino]uint64{} // the sum of a dataset's CountHeld, minus its CountAllHeld

	end := schema.CounterKey{Dataset: schema.AllInodes}
	a.tx.Space.ScanCounters(schema.CounterKey{}, end, func(key schema.CounterKey, usage exportfs.Usage) bool {
		dataset := a.tx.Datasets.Get(key.Dataset)
		switch key.Kind {
		case schema.CountAllHeld:
			imbalance[key.Dataset] -= usage.Bytes
			return true
		case schema.CountHeld:
			imbalance[key.Dataset] += usage.Bytes
			// What is left from a deleted snapshot is not recomputed.
			beingReclaimed := key.Oldest == 0 && a.tx.Jobs.Has(schema.JobReclaim, key.Dataset)
			if beingReclaimed {
				return true
			}
			// If the oldest snapshot has been deleted since, the next one stands for it.
			if dataset.SnapshotByIndex(key.ID) != nil && key.Oldest <= key.ID {
				key.Oldest = dataset.Snapshots[dataset.Position(key.Oldest)].Index
			}
		}
		stored[key] = stored[key].Plus(usage)
		return true
	})

	maps.DeleteFunc(imbalance, func(_ schema.Ino, bytes uint64) bool { return bytes == 0 })
	if len(imbalance) > 0 || !maps.Equal(stored, a.counters) {
		return BadStructure("the counters are %v, but the records make them %v; the sums are off by %v",
			stored, a.counters, imbalance)
	}
	return nil
}
