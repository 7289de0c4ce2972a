package txn

import (
	"cmp"
	"slices"
	"sort"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
)

// Immutable reports whether clients cannot change n, because it is in a snapshot, in a
// mirror, or in a copy of the predecessor that is still being made.
func (tx *Tx) Immutable(n *schema.Inode) bool {
	if n.View != nil {
		return true
	}
	ds := tx.Datasets.Get(n.Dataset)
	return ((ds != nil && ds.Mirror) || tx.Switch.Predecessor.In(predecessor.Copying)) && !tx.Internal
}

// shown returns the snapshot that clients see in place of the current state of n, or nil. A mirror
// shows its last complete state, under the real inode numbers, while it receives the next.
func (tx *Tx) shown(n *schema.Inode) *schema.Snapshot {
	ds := tx.Datasets.Get(n.Dataset)
	if ds == nil || !ds.Mirror || ds.Transfer == nil || ds.Transfer.Kind != schema.TransferReceive || tx.Internal {
		return nil
	}
	return &schema.Snapshot{Index: ds.Matches}
}

// VersionIn returns the version of an inode that a snapshot of its dataset sees, or nil. record is
// the current one.
func (tx *Tx) VersionIn(record *schema.Inode, s *schema.Snapshot) (n *schema.Inode) {
	if record.Born > s.Index {
		// The versions of an inode follow each other, so only the first can be old enough.
		found := false
		for from := (schema.VersionKey{Ino: record.Ino, Epoch: s.Index}); !found; {
			found = true
			tx.ScanVersions(from, schema.VersionKey{Ino: record.Ino, Epoch: schema.LiveEpoch}, func(k schema.VersionKey, born uint64, body []byte) (more bool) {
				if k.Kind != schema.VersionInode {
					from.Epoch = k.Epoch + 1
					found = false
				} else if born <= s.Index {
					var ok bool
					if n, ok = decodeInodeVersion(k.Ino, body); !ok {
						n = nil
						tx.Corrupt("a version", k.Encode())
					}
				}
				return false
			})
		}
	} else if !record.Remnant {
		n = new(*record)
		n.View = new(schema.View)
	}
	if n == nil {
		return nil
	}
	// Reads change the access time without making a new version.
	n.Ino, n.Atime, n.View.Snapshot = s.Ino(n.Ino), n.Mtime, s
	if n.Type == schema.TypeDir && s.Number != 0 {
		n.Parent = s.Ino(n.Parent)
	}
	return n
}

// VersionOf is like VersionIn, for any inode number. It returns nil for an inode of another
// dataset.
func (tx *Tx) VersionOf(dataset, ino schema.Ino, s *schema.Snapshot) *schema.Inode {
	record, errno := tx.Record(ino)
	if errno != nfsstatus.OK || record.Dataset != dataset {
		return nil
	}
	return tx.VersionIn(record, s)
}

// virtualInode implements Inode for SnapshotDir and the inodes in it.
func (tx *Tx) virtualInode(ino schema.Ino, gen uint32) (*schema.Inode, nfsstatus.Status) {
	if ino.SnapshotNumber() == 0 {
		dir, errno := tx.Inode(ino.Real(), 0)
		if errno != nfsstatus.OK {
			return nil, errno
		}
		return tx.Listing(dir)
	}
	record, errno := tx.Record(ino.Real())
	if errno != nfsstatus.OK {
		return nil, errno
	}
	var n *schema.Inode
	s := tx.Datasets.Get(record.Dataset).Find(func(s *schema.Snapshot) bool { return s.Number == ino.SnapshotNumber() })
	if s != nil && (s.Public() || tx.Internal) {
		n = tx.VersionIn(record, s)
	}
	if n == nil {
		return nil, cmp.Or(tx.Status(), nfsstatus.ErrStale)
	}
	if _, inner := tx.Handles().Inner(record.Ino); inner && record.Ino != record.Dataset && !tx.Internal {
		return nil, nfsstatus.ErrAccess // it has been exported since, perhaps to fewer clients
	}
	if n.Type != schema.TypeDir {
		n.Gen = schema.RandomGeneration(s.Index, record.Ino)
		if gen != 0 && gen != n.Gen {
			return nil, nfsstatus.ErrStale
		}
	} else if n.Gen = cmp.Or(gen, schema.AnchorOf(ino)); n.Gen == schema.AnchorOf(ino) {
		n.Parent = schema.VirtualIno(0, record.Ino)
	}
	n.Nlink -= s.Nested[record.Ino]
	return n, nfsstatus.OK
}

// Listing returns the SnapshotDir of a directory.
func (tx *Tx) Listing(dir *schema.Inode) (*schema.Inode, nfsstatus.Status) {
	ds := tx.Datasets.Get(dir.Dataset)
	if !ds.HasPublic() || dir.Type != schema.TypeDir {
		return nil, nfsstatus.ErrStale
	}
	entries := len(tx.SnapshotsOf(ds, dir.Ino))
	return &schema.Inode{
		Ino: schema.VirtualIno(0, dir.Ino), Gen: schema.AnchorOf(dir.Ino), Type: schema.TypeDir, Mode: 0o555, Parent: dir.Ino,
		Nlink: 2 + uint32(entries), Entries: uint64(entries),
		Atime: ds.Listed, Mtime: ds.Listed, Ctime: ds.Listed, Btime: min(dir.Btime, ds.Listed), Change: ds.ListChange,
		Dataset: dir.Dataset, View: new(schema.View),
	}, nfsstatus.OK
}

// SnapshotsOf returns the entries of a directory's SnapshotDir.
func (tx *Tx) SnapshotsOf(ds *schema.Dataset, dir schema.Ino) []*schema.Snapshot {
	all := slices.DeleteFunc(slices.Clone(ds.Snapshots), func(s *schema.Snapshot) bool { return !s.Public() })
	record, errno := tx.Record(dir)
	switch {
	case errno != nfsstatus.OK:
		return nil
	case record.Serial != 0 || record.Remnant: // it has not existed without a break
		return slices.DeleteFunc(all, func(s *schema.Snapshot) bool { return tx.VersionIn(record, s) == nil })
	}
	return all[sort.Search(len(all), func(i int) bool { return tx.VersionIn(record, all[i]) != nil }):]
}

// EntryPage returns the entries of a directory in a snapshot with cookies from lo up to next, which
// is at most hi. It reads at most limit records from each epoch. Nested datasets are left out.
func (tx *Tx) EntryPage(dir *schema.Inode, lo, hi uint64, limit int) (entries []schema.DirEntry, next uint64) {
	s, next := dir.View.Snapshot, hi
	add := func(cookie uint64, d *schema.Dirent, seen int) bool {
		if cookie >= next || seen == limit {
			next = min(next, cookie)
			return false
		}
		if d.Ino != 0 && d.Born <= s.Index {
			entries = append(entries, schema.DirEntry{Name: d.Name, Ino: s.Ino(d.Ino), Gen: dir.AnchorFor(s.Ino(d.Ino), d.Typ), Type: d.Typ, Cookie: cookie})
		}
		return true
	}
	seen := -1
	tx.Dirents.Scan(dir.Ino.Real(), lo, hi, func(cookie uint64, d *schema.Dirent) bool {
		seen++
		return add(cookie, d, seen)
	})
	if dir.Preserved() {
		tx.ScanEpochs(schema.VersionKey{Ino: dir.Ino.Real(), Epoch: s.Index, Kind: schema.VersionDirent, N: lo}, func(k schema.VersionKey, _ uint64, body []byte, seen int) bool {
			d, err := schema.DecodeDirent(body)
			if err != nil {
				return tx.Corrupt("a version", k.Encode()) == nfsstatus.OK
			}
			return add(k.N, &d, seen)
		})
	}
	entries = slices.DeleteFunc(entries, func(e schema.DirEntry) bool {
		return e.Cookie >= next || (e.Type == schema.TypeDir && tx.VersionOf(dir.Dataset, e.Ino.Real(), s) == nil)
	})
	slices.SortFunc(entries, func(a, b schema.DirEntry) int { return cmp.Compare(a.Cookie, b.Cookie) })
	return entries, next
}
