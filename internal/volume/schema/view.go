package schema

import (
	"cmp"
	"math/bits"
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
	RealBits          = 43
	MaxSnapshotNumber = 1<<(63-RealBits) - 1
)

// LastCreatedIno is the last number for a file that a client creates. The remaining ones are for
// the volume's own work, which cannot be refused.
const LastCreatedIno = 1<<RealBits - 1<<38

// VirtualIno returns the number of an inode in the snapshot with the given number.
func VirtualIno(number uint32, ino Ino) Ino { return virtualBit | Ino(number)<<RealBits | ino }

// The marks of Inode.Number for the files and the directories in SnapshotDir.
const (
	oldFileMark      = 1 << 52
	oldDirectoryMark = 3 << directoryNumberBits

	// directoryNumberBits is the number of bits below oldDirectoryMark.
	directoryNumberBits = 51
)

// View marks an Inode as the version that a snapshot sees.
type View struct {
	*Snapshot // nil for SnapshotDir
	// Preserved is set if the file has changed since. The view then holds the records that belong
	// to the version.
	Preserved bool
	Inline    []byte
	Xattrs    []Xattr
}

// AnchorOf returns the generation of the directories that are reached through the SnapshotDir of
// ino. It is never 0.
//
// A directory of a snapshot can be reached through the SnapshotDir of each of its ancestors.
// Clients cannot cope with a directory that has several paths, so it has another handle for each:
// its generation names the ancestor, the anchor.
func AnchorOf(ino Ino) uint32 { return max(uint32(ino.Real()), 1) }

// IsVirtual reports whether ino is a SnapshotDir or lies in one.
func (ino Ino) IsVirtual() bool { return ino&virtualBit != 0 }

// SnapshotNumber returns the number of the snapshot that a virtual inode is in, or 0 for
// SnapshotDir.
func (ino Ino) SnapshotNumber() uint32 { return uint32((ino &^ virtualBit) >> RealBits) }

// Real returns the number of the inode that ino is a version of.
func (ino Ino) Real() Ino {
	if ino.IsVirtual() {
		return ino & (1<<RealBits - 1)
	}
	return ino
}

// Number returns the inode number that programs on clients see, the fileid of NFS. It is below
// 2^53, because JavaScript rounds larger numbers, and then takes different files for hard links.
// An inherited file keeps its number, whatever that is.
//
// In snapshots, each version of a file has its own number. Backup programs thus recognize a file
// that has not changed between two snapshots, and cp and diff never take different contents for one
// file. A file system ID for each snapshot would not do: clients refuse CLONE between file systems,
// and restic reports the files of another device as changed.
func (n *Inode) Number() uint64 {
	if !n.Ino.IsVirtual() {
		if n.Former != "" {
			return n.Former.Number()
		}
		return uint64(n.Ino)
	}

	if n.Type == TypeDir {
		return n.Ino.DirectoryNumber()
	}
	version := cmp.Or(n.Serial, n.Ino.Real()) // The first version has no serial.
	return oldFileMark | uint64(version)
}

// DirectoryNumber is Inode.Number for a directory. It differs in each snapshot, because the files
// below an unchanged directory may differ. The snapshot's number fills the bits from the top down.
// Even if it reaches those of the inode's, neither two directories of one snapshot nor two versions
// of one directory have the same result.
func (ino Ino) DirectoryNumber() uint64 {
	if !ino.IsVirtual() {
		return uint64(ino)
	}

	snapshotBits := bits.Reverse64(uint64(ino.SnapshotNumber())) >> (64 - directoryNumberBits)
	return oldDirectoryMark | (snapshotBits ^ uint64(ino.Real()))
}

// Preserved reports whether n is a snapshot's version of an inode that has changed since.
func (n *Inode) Preserved() bool { return n.View != nil && n.View.Preserved }

// IsCurrent reports whether n is the file itself, rather than a view that a snapshot gives of it.
func (n *Inode) IsCurrent() bool { return n.View == nil }

// AnchorFor returns the generation with which to look up ino, an entry or the parent of the
// directory n. typ is the type of ino. A directory in a snapshot gets the generation of n (see
// AnchorOf). All else gets 0, which matches any generation.
func (n *Inode) AnchorFor(ino Ino, typ FileType) uint32 {
	if ino.IsVirtual() && typ == TypeDir {
		return n.Gen
	}
	return 0
}

// Dots returns the entries "." and ".." of a directory, without cookies.
func (n *Inode) Dots() (self, parent DirEntry) {
	self = DirEntry{Name: ".", Ino: n.Ino, Gen: n.AnchorFor(n.Ino, TypeDir), Type: TypeDir}
	parent = DirEntry{Name: "..", Ino: n.Parent, Gen: n.AnchorFor(n.Parent, TypeDir), Type: TypeDir}
	return self, parent
}
