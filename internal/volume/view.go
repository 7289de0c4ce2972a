package volume

import (
	"cmp"
	"math/bits"
	"slices"
	"sort"
)

// SnapshotDir is the name under which every directory of a dataset with snapshots offers its
// earlier states. It is not listed, and a real entry of that name hides it.
const SnapshotDir = ".snapshot"

// The number of an inode in SnapshotDir consists of virtualBit, the number of the snapshot, and the
// number of the real inode. Protocols therefore keep its handles and locks apart from those of the
// current file without knowing of snapshots. The snapshot 0 stands for SnapshotDir itself. Programs
// on clients see another number, Inode.Number.
const (
	virtualBit        = 1 << 63
	realBits          = 43
	maxSnapshotNumber = 1<<(63-realBits) - 1
)

func virtualIno(number uint32, ino Ino) Ino { return virtualBit | Ino(number)<<realBits | ino }

func (ino Ino) isVirtual() bool { return ino&virtualBit != 0 }

func (ino Ino) snapshotNumber() uint32 { return uint32(ino &^ virtualBit >> realBits) }

// real returns the number of the inode that ino is a version of.
func (ino Ino) real() Ino {
	if ino.isVirtual() {
		return ino & (1<<realBits - 1)
	}
	return ino
}

// The marks of Inode.Number for the files and the directories in SnapshotDir.
const (
	oldFileMark      = 1 << 52
	oldDirectoryMark = 3 << 51
)

// Number returns the inode number that programs on clients see, the fileid of NFS. It is below
// 2^53, because JavaScript rounds larger numbers, and then takes different files for hard links.
//
// In snapshots, each version of a file has its own number. Backup programs thus recognize a file
// that has not changed between two snapshots, and cp and diff never take different contents for one
// file. A file system ID for each snapshot would not do: clients refuse CLONE between file systems,
// and restic reports the files of another device as changed.
func (n *Inode) Number() uint64 {
	if n.Type == TypeDir || !n.Ino.isVirtual() {
		return n.Ino.directoryNumber()
	}
	return oldFileMark | uint64(cmp.Or(n.serial, n.Ino.real()))
}

// directoryNumber is Inode.Number for a directory. It differs in each snapshot, because the files
// below an unchanged directory may differ. The snapshot's number fills the bits from the top down.
// Even if it reaches those of the inode's, neither two directories of one snapshot nor two versions
// of one directory have the same result.
func (ino Ino) directoryNumber() uint64 {
	if !ino.isVirtual() {
		return uint64(ino)
	}
	return oldDirectoryMark | (bits.Reverse64(uint64(ino.snapshotNumber()))>>(64-51) ^ uint64(ino.real()))
}

// EntryNumber returns Inode.Number for a directory entry.
func (tx *Tx) EntryNumber(e DirEntry) uint64 {
	if e.Ino.isVirtual() && e.Type != TypeDir {
		if n, errno := tx.Inode(e.Ino, e.Gen); errno == OK {
			return n.Number()
		}
	}
	return e.Ino.directoryNumber()
}

// Resolve returns the inode of a handle that a client with a rule presents, or ErrStale.
func (tx *Tx) Resolve(h Handle, rule Rule) (*Inode, Errno) {
	if rule.NoSnapshotDir && h.Ino.isVirtual() {
		return nil, ErrStale
	}
	return tx.Inode(h.Ino, h.Gen)
}

// view marks an Inode as the version that a snapshot sees.
type view struct {
	*snapshot // nil for SnapshotDir
	// preserved is set if the file has changed since. The view then holds the records that belong
	// to the version.
	preserved bool
	inline    []byte
	xattrs    []Xattr
}

func (n *Inode) preserved() bool { return n.view != nil && n.view.preserved }

// ino returns the number under which the snapshot shows an inode.
func (s *snapshot) ino(real Ino) Ino {
	if s.number == 0 {
		return real
	}
	return virtualIno(s.number, real)
}

// Immutable reports whether clients cannot change n, because it is in a snapshot or a mirror.
func (tx *Tx) Immutable(n *Inode) bool {
	if n.view != nil {
		return true
	}
	ds := tx.dataset(n.dataset)
	return ds != nil && ds.Mirror && !tx.internal
}

// shown returns the snapshot that clients see in place of the current state of n, or nil. A mirror
// shows its last complete state, under the real inode numbers, while it receives the next.
func (tx *Tx) shown(n *Inode) *snapshot {
	ds := tx.dataset(n.dataset)
	if ds == nil || !ds.Mirror || ds.Transfer == nil || ds.Transfer.Kind != TransferReceive || tx.internal {
		return nil
	}
	return &snapshot{index: ds.Matches}
}

// version returns the version of an inode that a snapshot of its dataset sees, or nil. record is
// the current one.
func (tx *Tx) version(record *Inode, s *snapshot) (n *Inode) {
	if record.born > s.index {
		// The versions of an inode follow each other, so only the first can be old enough.
		found := false
		for from := (versionKey{ino: record.Ino, epoch: s.index}); !found; {
			found = true
			tx.scanVersions(from, versionKey{ino: record.Ino, epoch: liveEpoch}, func(k versionKey, born uint64, body []byte) (more bool) {
				if k.kind != versionInode {
					from.epoch, found = k.epoch+1, false
				} else if born <= s.index {
					var ok bool
					if n, ok = decodeInodeVersion(k.ino, body); !ok {
						n = nil
						tx.corrupt("a version", k.encode())
					}
				}
				return false
			})
		}
	} else if !record.remnant {
		n = new(*record)
		n.view = new(view)
	}
	if n == nil {
		return nil
	}
	// Reads change the access time without making a new version.
	n.Ino, n.Atime, n.view.snapshot = s.ino(n.Ino), n.Mtime, s
	if n.Type == TypeDir && s.number != 0 {
		n.Parent = s.ino(n.Parent)
	}
	return n
}

// versionOf is like version, for any inode number. It returns nil for an inode of another dataset.
func (tx *Tx) versionOf(dataset, ino Ino, s *snapshot) *Inode {
	record, errno := tx.record(ino)
	if errno != OK || record.dataset != dataset {
		return nil
	}
	return tx.version(record, s)
}

// A directory of a snapshot can be reached through the SnapshotDir of each of its ancestors.
// Clients cannot cope with a directory that has several paths, so it has another handle for each:
// its generation names the ancestor, the anchor.
func anchorOf(ino Ino) uint32 { return max(uint32(ino.real()), 1) }

// anchorFor returns the generation under which dir refers to its entry or its parent.
func (dir *Inode) anchorFor(ino Ino, typ FileType) uint32 {
	if ino.isVirtual() && typ == TypeDir {
		return dir.Gen
	}
	return 0
}

// Dots returns the entries "." and ".." of a directory, without cookies.
func (dir *Inode) Dots() (self, parent DirEntry) {
	return DirEntry{Name: ".", Ino: dir.Ino, Gen: dir.anchorFor(dir.Ino, TypeDir), Type: TypeDir},
		DirEntry{Name: "..", Ino: dir.Parent, Gen: dir.anchorFor(dir.Parent, TypeDir), Type: TypeDir}
}

// virtualInode implements Inode for SnapshotDir and the inodes in it.
func (tx *Tx) virtualInode(ino Ino, gen uint32) (*Inode, Errno) {
	if ino.snapshotNumber() == 0 {
		dir, errno := tx.Inode(ino.real(), 0)
		if errno != OK {
			return nil, errno
		}
		return tx.listing(dir)
	}
	record, errno := tx.record(ino.real())
	if errno != OK {
		return nil, errno
	}
	var n *Inode
	s := tx.dataset(record.dataset).find(func(s *snapshot) bool { return s.number == ino.snapshotNumber() })
	if s != nil && (s.public() || tx.internal) {
		n = tx.version(record, s)
	}
	if n == nil {
		return nil, cmp.Or(tx.recordsErrno(), ErrStale)
	}
	if _, inner := tx.Handles().Inner(record.Ino); inner && record.Ino != record.dataset && !tx.internal {
		return nil, ErrAccess // it has been exported since, perhaps to fewer clients
	}
	if n.Type != TypeDir {
		if n.Gen = randomGeneration(s.index, record.Ino); gen != 0 && gen != n.Gen {
			return nil, ErrStale
		}
	} else if n.Gen = cmp.Or(gen, anchorOf(ino)); n.Gen == anchorOf(ino) {
		n.Parent = virtualIno(0, record.Ino)
	}
	n.Nlink -= s.nested[record.Ino]
	return n, OK
}

// listing returns the SnapshotDir of a directory.
func (tx *Tx) listing(dir *Inode) (*Inode, Errno) {
	ds := tx.dataset(dir.dataset)
	if !ds.hasPublic() || dir.Type != TypeDir {
		return nil, ErrStale
	}
	entries := len(tx.snapshotsOf(ds, dir.Ino))
	return &Inode{
		Ino: virtualIno(0, dir.Ino), Gen: anchorOf(dir.Ino), Type: TypeDir, Mode: 0o555, Parent: dir.Ino,
		Nlink: 2 + uint32(entries), Entries: uint64(entries),
		Atime: ds.Listed, Mtime: ds.Listed, Ctime: ds.Listed, Btime: min(dir.Btime, ds.Listed), Change: ds.ListChange,
		dataset: dir.dataset, view: new(view),
	}, OK
}

// snapshotsOf returns the entries of a directory's SnapshotDir.
func (tx *Tx) snapshotsOf(ds *dataset, dir Ino) []*snapshot {
	all := slices.DeleteFunc(slices.Clone(ds.snapshots), func(s *snapshot) bool { return !s.public() })
	record, errno := tx.record(dir)
	switch {
	case errno != OK:
		return nil
	case record.serial != 0 || record.remnant: // it has not existed without a break
		return slices.DeleteFunc(all, func(s *snapshot) bool { return tx.version(record, s) == nil })
	}
	return all[sort.Search(len(all), func(i int) bool { return tx.version(record, all[i]) != nil }):]
}

// lookupListing is the outcome of looking up a name that dir has no entry for.
func (tx *Tx) lookupListing(c *Cred, dir *Inode, name string) (*Inode, Errno) {
	if name != SnapshotDir || dir.Ino.isVirtual() || tx.internal || c != nil && c.noSnapshotDir || !tx.dataset(dir.dataset).hasPublic() {
		return nil, ErrNoEnt
	}
	return tx.listing(dir)
}

// lookupInView implements Lookup for a directory that has a view.
func (tx *Tx) lookupInView(c *Cred, dir *Inode, name string) (*Inode, Errno) {
	if dir.view.snapshot == nil {
		s := tx.dataset(dir.dataset).named(name)
		if s == nil || !s.public() || tx.versionOf(dir.dataset, dir.Parent, s) == nil {
			return nil, cmp.Or(tx.recordsErrno(), ErrNoEnt)
		}
		return tx.Inode(s.ino(dir.Parent), 0)
	}
	first := tx.v.firstCookie(name)
	entries, _ := tx.entryPage(dir, first, first+maxOrdinal+1, maxOrdinal+2)
	if errno := tx.recordsErrno(); errno != OK {
		return nil, errno
	}
	if i := slices.IndexFunc(entries, func(e DirEntry) bool { return e.Name == name }); i >= 0 {
		return tx.Inode(entries[i].Ino, entries[i].Gen)
	}
	return tx.lookupListing(c, dir, name)
}

// readView implements ReadDir for a directory that has a view.
func (tx *Tx) readView(dir *Inode, cookie uint64, fn func(e DirEntry) bool) (eof bool, errno Errno) {
	if dir.view.snapshot == nil {
		for _, s := range tx.snapshotsOf(tx.dataset(dir.dataset), dir.Parent) {
			if FirstCookie+s.index > cookie && !fn(DirEntry{Name: s.Name, Ino: s.ino(dir.Parent), Type: TypeDir, Cookie: FirstCookie + s.index}) {
				return false, tx.recordsErrno()
			}
		}
		return true, tx.recordsErrno()
	}
	for next := cookie + 1; next < endCookie; {
		var entries []DirEntry
		entries, next = tx.entryPage(dir, next, endCookie, listPage)
		if errno := tx.recordsErrno(); errno != OK || slices.ContainsFunc(entries, func(e DirEntry) bool { return !fn(e) }) {
			return false, errno
		}
	}
	return true, OK
}

// entryPage returns the entries of a directory in a snapshot with cookies from lo up to next, which
// is at most hi. It reads at most limit records from each epoch. Nested datasets are left out.
func (tx *Tx) entryPage(dir *Inode, lo, hi uint64, limit int) (entries []DirEntry, next uint64) {
	s, next := dir.view.snapshot, hi
	add := func(cookie uint64, d *dirent, seen int) bool {
		if cookie >= next || seen == limit {
			next = min(next, cookie)
			return false
		}
		if d.ino != 0 && d.born <= s.index {
			entries = append(entries, DirEntry{Name: d.name, Ino: s.ino(d.ino), Gen: dir.anchorFor(s.ino(d.ino), d.typ), Type: d.typ, Cookie: cookie})
		}
		return true
	}
	seen := -1
	tx.scanDir(dir.Ino.real(), lo, hi, func(cookie uint64, d *dirent) bool {
		seen++
		return add(cookie, d, seen)
	})
	if dir.preserved() {
		tx.scanEpochs(versionKey{dir.Ino.real(), s.index, versionDirent, lo}, func(k versionKey, _ uint64, body []byte, seen int) bool {
			d, err := decodeDirent(body)
			if err != nil {
				return tx.corrupt("a version", k.encode()) == OK
			}
			return add(k.n, &d, seen)
		})
	}
	entries = slices.DeleteFunc(entries, func(e DirEntry) bool {
		return e.Cookie >= next || e.Type == TypeDir && tx.versionOf(dir.dataset, e.Ino.real(), s) == nil
	})
	slices.SortFunc(entries, func(a, b DirEntry) int { return cmp.Compare(a.Cookie, b.Cookie) })
	return entries, next
}
