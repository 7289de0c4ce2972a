package txn

import (
	"cmp"
	"slices"
	"sort"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Immutable reports whether clients cannot change inode, because it is in a snapshot, in a
// mirror, or in a copy of the predecessor that is still being made.
func (tx *Tx) Immutable(inode *schema.Inode) bool {
	if !inode.IsCurrent() {
		return true
	}
	if tx.Internal {
		return false
	}

	dataset := tx.Datasets.Get(inode.Dataset)
	inMirror := dataset != nil && dataset.Mirror
	return inMirror || tx.Switch.Predecessor.In(predecessor.Copying)
}

// shownSnapshot returns the snapshot that clients see in place of the current state of inode, or
// nil. A mirror shows its last complete state, under the real inode numbers, while it receives the
// next.
func (tx *Tx) shownSnapshot(inode *schema.Inode) *schema.Snapshot {
	dataset := tx.Datasets.Get(inode.Dataset)
	if tx.Internal || dataset == nil || !dataset.Mirror {
		return nil
	}

	receiving := dataset.Transfer != nil && dataset.Transfer.Kind == schema.TransferReceive
	if !receiving {
		return nil
	}
	return &schema.Snapshot{Index: dataset.Matches}
}

// VersionIn returns the version of an inode that a snapshot of its dataset sees, or nil. record is
// the inode's current record, from Tx.Record.
func (tx *Tx) VersionIn(record *schema.Inode, snapshot *schema.Snapshot) *schema.Inode {
	var inode *schema.Inode
	if record.Born > snapshot.Index {
		inode = tx.preservedInode(record.Ino, snapshot.Index)
	} else if !record.Remnant {
		// The inode has not changed since the snapshot.
		inode = new(*record)
		inode.View = new(schema.View)
	}
	if inode == nil {
		return nil
	}

	// Reads change the access time without making a new version, so snapshots show the mtime
	// instead.
	inode.Atime = inode.Mtime
	inode.Ino = snapshot.Ino(inode.Ino)
	inode.View.Snapshot = snapshot
	if inode.Type == schema.TypeDir && snapshot.Number != 0 {
		inode.Parent = snapshot.Ino(inode.Parent)
	}
	return inode
}

// preservedInode returns the version of an inode that was kept for the snapshot with the given
// index, or nil.
func (tx *Tx) preservedInode(ino schema.Ino, index uint64) *schema.Inode {
	from := schema.VersionKey{Ino: ino, Era: index}
	end := schema.VersionKey{Ino: ino, Era: schema.LiveEra}

	// Each scan looks only at the first record of an era, which is the inode if the era has it.
	var inode *schema.Inode
	for tryNextEra := true; tryNextEra; {
		tryNextEra = false
		tx.ScanVersions(from, end, func(version schema.VersionKey, born uint64, body []byte) bool {
			if version.Kind != schema.VersionInode {
				from.Era = version.Era + 1
				tryNextEra = true
				return false
			}
			if born > index {
				// The versions of an inode follow each other, so the later ones are too new as
				// well.
				return false
			}

			decoded, ok := decodeInodeVersion(version.Ino, body)
			if !ok {
				_ = tx.Corrupt("a version", version.Encode()) // The Tx keeps the error.
				return false
			}
			inode = decoded
			return false
		})
	}
	return inode
}

// VersionOf is like VersionIn, for any inode number. It returns nil for an inode of another
// dataset.
func (tx *Tx) VersionOf(dataset, ino schema.Ino, snapshot *schema.Snapshot) *schema.Inode {
	record, status := tx.Record(ino)
	if status != nfsstatus.OK || record.Dataset != dataset {
		return nil
	}
	return tx.VersionIn(record, snapshot)
}

// virtualInode implements Inode for SnapshotDir and the inodes in it.
func (tx *Tx) virtualInode(ino schema.Ino, gen uint32) (*schema.Inode, nfsstatus.Status) {
	if ino.SnapshotNumber() == 0 {
		// This is the SnapshotDir itself.
		dir, status := tx.Inode(ino.Real(), 0 /* any generation */)
		if status != nfsstatus.OK {
			return nil, status
		}
		return tx.SnapshotDirOf(dir)
	}

	record, status := tx.Record(ino.Real())
	if status != nfsstatus.OK {
		return nil, status
	}
	dataset := tx.Datasets.Get(record.Dataset)
	snapshot := dataset.Find(func(s *schema.Snapshot) bool { return s.Number == ino.SnapshotNumber() })
	visible := snapshot != nil && (snapshot.Public() || tx.Internal)
	if !visible {
		return nil, tx.staleUnlessFailed()
	}

	inode := tx.VersionIn(record, snapshot)
	if inode == nil {
		return nil, tx.staleUnlessFailed()
	}

	_, isInnerExport := tx.Handles().Inner(record.Ino)
	exportedSinceSnapshot := isInnerExport && record.Ino != record.Dataset
	if exportedSinceSnapshot && !tx.Internal {
		if tx.State.Version < clusterversion.SharedDatasets {
			// The new export may admit fewer clients.
			return nil, nfsstatus.ErrAccess
		}

		// A client enters the inner export here. It gets the directory as that export's own
		// SnapshotDir lists it, so that ".." does not lead back out under the inner export's rules.
		gen = schema.AnchorOf(ino)
	}

	if inode.Type == schema.TypeDir {
		// The generation names the directory through whose SnapshotDir the client came. If that is
		// this directory, its parent is the SnapshotDir.
		ownAnchor := schema.AnchorOf(ino)
		inode.Gen = cmp.Or(gen, ownAnchor)
		if inode.Gen == ownAnchor {
			inode.Parent = schema.VirtualIno(0 /* SnapshotDir */, record.Ino)
		}
	} else {
		// The numbers of snapshots wrap around, but their indexes do not. The handle of a file in a
		// deleted snapshot thus stays stale.
		inode.Gen = schema.RandomGeneration(snapshot.Index, record.Ino)
		if gen != 0 && gen != inode.Gen {
			return nil, nfsstatus.ErrStale
		}
	}

	// A snapshot leaves out the datasets that are nested in a directory.
	inode.Nlink -= snapshot.Nested[record.Ino]
	return inode, nfsstatus.OK
}

// SnapshotDirOf makes up the inode of a directory's SnapshotDir (.snapshot), which has no record.
func (tx *Tx) SnapshotDirOf(dir *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	dataset := tx.Datasets.Get(dir.Dataset)
	if !dataset.HasPublic() || dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrStale
	}

	entries := len(tx.SnapshotsOf(dataset, dir.Ino))
	return &schema.Inode{
		Ino:     schema.VirtualIno(0 /* SnapshotDir */, dir.Ino),
		Gen:     schema.AnchorOf(dir.Ino),
		Type:    schema.TypeDir,
		Mode:    0o555,
		Parent:  dir.Ino,
		Nlink:   2 + uint32(entries), // Every entry is a subdirectory.
		Entries: uint64(entries),
		Atime:   dataset.Listed,
		Mtime:   dataset.Listed,
		Ctime:   dataset.Listed,
		Btime:   min(dir.Btime, dataset.Listed),
		Change:  dataset.ListChange,
		Dataset: dir.Dataset,
		View:    new(schema.View),
	}, nfsstatus.OK
}

// SnapshotsOf returns the snapshots that clients see in a directory's SnapshotDir: the public ones
// that contain the directory, oldest first.
func (tx *Tx) SnapshotsOf(dataset *schema.Dataset, dir schema.Ino) []*schema.Snapshot {
	public := slices.Clone(dataset.Snapshots)
	public = slices.DeleteFunc(public, func(s *schema.Snapshot) bool { return !s.Public() })

	record, status := tx.Record(dir)
	if status != nfsstatus.OK {
		return nil
	}
	everRemoved := record.Serial != 0 || record.Remnant
	if everRemoved {
		// Any of the snapshots may lack the directory.
		return slices.DeleteFunc(public, func(s *schema.Snapshot) bool { return tx.VersionIn(record, s) == nil })
	}

	// The directory is in every snapshot since its creation.
	oldest := sort.Search(len(public), func(i int) bool { return tx.VersionIn(record, public[i]) != nil })
	return public[oldest:]
}

// EntryPage returns a page of the entries with cookies in [lo, hi) of dir, a directory in a
// snapshot. The page ends before the cookie next, which is hi on the last page. It reads at most
// limit records from each era. Nested datasets are left out.
func (tx *Tx) EntryPage(dir *schema.Inode, lo, hi uint64, limit int) (entries []schema.DirEntry, next uint64) {
	snapshot := dir.View.Snapshot
	next = hi

	// The page ends at the lowest cookie at which any of the scans reaches its limit.
	add := func(cookie uint64, dirent *schema.Dirent, seen int) (more bool) {
		if cookie >= next {
			return false
		}
		if seen == limit {
			next = cookie
			return false
		}

		if !dirent.IsTombstone() && dirent.Born <= snapshot.Index {
			ino := snapshot.Ino(dirent.Ino)
			entries = append(entries, schema.DirEntry{
				Name:   dirent.Name,
				Ino:    ino,
				Gen:    dir.AnchorFor(ino, dirent.Typ),
				Type:   dirent.Typ,
				Cookie: cookie,
			})
		}
		return true
	}

	// The entries that have not changed since the snapshot are among the current ones. The Tx keeps
	// any error of the scan.
	seenCurrent := 0
	_ = tx.Dirents.Scan(dir.Ino.Real(), lo, hi, func(cookie uint64, dirent *schema.Dirent) bool {
		more := add(cookie, dirent, seenCurrent)
		seenCurrent++
		return more
	})

	// The others were kept as versions.
	if dir.Preserved() {
		from := schema.VersionKey{Ino: dir.Ino.Real(), Era: snapshot.Index, Kind: schema.VersionDirent, N: lo}
		tx.ScanEras(from, func(version schema.VersionKey, _ uint64, body []byte, seen int) bool {
			dirent, err := schema.DecodeDirent(body)
			if err != nil {
				_ = tx.Corrupt("a version", version.Encode()) // The Tx keeps the error.
				return false
			}
			return add(version.N, &dirent, seen)
		})
	}

	entries = slices.DeleteFunc(entries, func(entry schema.DirEntry) bool {
		if entry.Cookie >= next {
			// A later scan has ended the page before this entry.
			return true
		}
		nestedDataset := entry.Type == schema.TypeDir && tx.VersionOf(dir.Dataset, entry.Ino.Real(), snapshot) == nil
		return nestedDataset
	})
	slices.SortFunc(entries, func(a, b schema.DirEntry) int { return cmp.Compare(a.Cookie, b.Cookie) })
	return entries, next
}
