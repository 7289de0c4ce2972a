package schema

import (
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/content"
)

// Ino is an inode number. Numbers are never used twice within a volume. The files in .snapshot have
// numbers of their own (VirtualIno).
type Ino uint64

// RootIno is the root directory of the volume. Exports are directories below it.
const RootIno Ino = 1

// FileType is the type of an inode, with the values of nfs_ftype4 (RFC 8881 section 5.8.1.2) and
// ftype3 (RFC 1813 section 2.6).
type FileType uint8

// The values of FileType.
const (
	TypeFile    FileType = 1
	TypeDir     FileType = 2
	TypeBlock   FileType = 3
	TypeChar    FileType = 4
	TypeSymlink FileType = 5
	TypeSocket  FileType = 6
	TypeFIFO    FileType = 7
)

// Limits of a volume.
const (
	MaxNameBytes    = 255       // NAME_MAX
	MaxSymlinkBytes = 4096      // PATH_MAX
	MaxFileBytes    = 1<<63 - 1 // the largest off_t, 8 EiB minus one byte; see Files.MaxFile
	// MaxGrowBytes is the maximum size to which a file may grow. It is below MaxFileBytes because a
	// sparse file needs a separate host file for every few TiB, and some requests must visit all of
	// them.
	MaxGrowBytes = 1 << 50
	// MaxRenameDepth is the maximum depth of the target directory when a directory is moved. The
	// limit exists because Rename walks from there up to the root. No path of PATH_MAX bytes is
	// that deep.
	MaxRenameDepth = 4096
	MaxLinks       = 1 << 20
	InlineBytes    = 4096 // files up to this size live in the metadata
)

// Inode is one file, directory or special file. An *Inode handed out by a Tx is immutable; only
// package volume changes inodes, by replacing them. Times are nanoseconds since the epoch.
type Inode struct {
	Ino   Ino
	Gen   uint32 // generation; distinguishes files with the same number, which a restored volume may reuse
	Type  FileType
	Mode  uint32 // permission bits, 07777
	Nlink uint32
	UID   uint32
	GID   uint32
	Size  uint64
	Used  uint64 // bytes of storage, the same on every replica
	Rdev  uint64 // major<<32 | minor, for block and character devices
	Atime int64
	Mtime int64
	Ctime int64
	Btime int64
	// Change grows with every change (RFC 8881 section 5.8.1.4). It is at least the index of the
	// entry that made the last one.
	Change uint64
	Parent Ino // of a directory: "..", and the root is its own parent. Otherwise a hint where the file has a name
	// ExportRoot takes the place of Parent in the subtree check, for a file whose Parent may be
	// wrong. It is the directory of an export in which the file has a name, or 0.
	ExportRoot Ino
	// Entries counts a directory's entries, excluding "." and "..".
	Entries uint64
	Target  string // symbolic links
	Inline  bool   // the content is in the metadata, not in an object
	// ACL is empty if Mode says it all, and otherwise agrees with Mode. DefaultACL is what the new
	// files in a directory inherit.
	ACL, DefaultACL acl.ACL

	// Verifier is the create verifier of EXCLUSIVE and EXCLUSIVE4(_1) creates. A retried create
	// with the same verifier finds the file that it created.
	Verifier [8]byte
	// HasVerifier reports that Verifier is set. The next SETATTR or WRITE clears it.
	HasVerifier bool

	// Unwritten and Packed are fields of content.File.
	Unwritten uint64
	Packed    bool
	Xattrs    XattrSummary
	// QuietIndex is the index of the last entry that changed the inode or its records but not
	// Change, such as for an access time, a fold, a seal or a move to another dataset. Images use
	// it.
	QuietIndex uint64

	Dataset Ino // the root of the dataset that the inode belongs to
	// Born is the entry that made this version of the inode, and Written the one that last changed
	// the blocks of a file that is not mapped. A snapshot sees what is not newer than its index.
	// Both are left alone while the dataset has no snapshot, since every future one is newer
	// anyway.
	Born, Written uint64
	Origin        FileID // set if a transfer has created the inode
	// Serial tells this version of a file from its earlier ones in Number. It is an otherwise
	// unused inode number, or 0 for the first version. A directory has one only if a transfer has
	// brought it back after its removal.
	Serial Ino
	// Mapped means that extents say where the file's blocks are. Otherwise each is at its own
	// offset in the file's storage.
	Mapped bool
	// Remnant means that the file is gone, and the record remains for its versions or its storage.
	Remnant bool
	// Trimming means that a job is dropping the extents beyond Size, which still count in Used.
	Trimming bool
	// Interim means that the file is mapped only until that job ends. Each of its blocks is still
	// at its own offset in the storage, to which nothing else refers.
	Interim bool
	Storage Storage // only if mapped
	Former  Former
	View    *View // nil unless this is a version that a snapshot sees
}

// ChangedAfter reports whether the inode or any of its records may have changed after an index. The
// index 0 stands for a copy that lacks the inode.
func (n *Inode) ChangedAfter(index uint64) bool {
	return index == 0 || n.Change > index || n.QuietIndex > index
}

// HasBlocks reports whether n is a file whose content is kept by package content.
func (n *Inode) HasBlocks() bool { return n.Type == TypeFile && !n.Inline }

// File returns the storage of n as package content sees it. That of an inline file is empty.
func (n *Inode) File() content.File {
	switch {
	case n.Inline:
		return content.File{ID: uint64(n.Ino)}
	case n.Mapped:
		return content.File{
			ID:        uint64(n.Ino),
			Size:      n.Storage.Size,
			Blocks:    n.Storage.Blocks,
			Unwritten: n.Unwritten,
			Packed:    n.Packed,
		}
	}
	return content.File{
		ID:        uint64(n.Ino),
		Size:      n.Size,
		Blocks:    n.Used / content.BlockBytes,
		Unwritten: n.Unwritten,
		Packed:    n.Packed,
	}
}

// SetFile is the inverse of File.
func (n *Inode) SetFile(file *content.File) {
	n.Inline = false
	n.Unwritten = file.Unwritten
	n.Packed = file.Packed

	if n.Mapped {
		n.Storage.Size = file.Size
		n.Storage.Blocks = file.Blocks
	} else {
		n.Size = file.Size
		n.Used = file.Blocks * content.BlockBytes
	}
}

// Versioned reports whether n may have, or may have had, records under PrefixVersion.
func (n *Inode) Versioned() bool { return n.Born != 0 || n.Mapped }

// FileID identifies a file in all snapshots, clones, mirrors and backups of a dataset. It is never
// 0. The IDs of files that were created one after another are usually close.
type FileID uint64

// RootID is the top directory of every dataset.
const RootID FileID = 1

// Storage describes the blocks that package content keeps under the number of a mapped file.
// Extents of any file or snapshot may refer to them. New blocks are added at the end, so the
// address of a block stands for its content for as long as the block is shared.
type Storage struct {
	Size, Blocks uint64 // see content.File
	// Refs is the total length of the extents that refer to the storage. It is in blocks. Extra is
	// the part of Refs beyond the first reference to each block, which filedata.Share records.
	Refs, Extra uint64
}

// AllInodes is the end of the range of all inode numbers.
const AllInodes = ^Ino(0)

// CreatedSince reports whether the file was created after Tx.NextIno returned next.
func (ino Ino) CreatedSince(next Ino) bool { return ino >= next && !ino.IsVirtual() }

// Nameless reports whether no directory has an entry for n.
func (n *Inode) Nameless() bool {
	// A directory keeps its link count when a transfer takes its name away, but loses its parent.
	looseDir := n.Type == TypeDir && n.Parent == 0
	return n.Nlink == 0 || looseDir
}

// Flaw describes what is wrong with an inode, without considering other records. It returns "" if
// the inode is valid.
func (n *Inode) Flaw() string {
	switch {
	case n.Type < TypeFile || n.Type > TypeFIFO:
		return "an unknown type"
	case n.Mode&^ModeBits != 0:
		return "an invalid mode"
	case !n.validSize():
		return "an impossible size"
	case n.Type == TypeDir && n.Nlink < 2 && !n.Remnant:
		return "a link count that is too low"
	case !n.fieldsFitType():
		return "fields of another type"
	case n.Type == TypeSymlink && !n.Remnant && !n.validTarget():
		return "an invalid link target"
	case n.Xattrs.Bytes > MaxXattrsBytes:
		return "too many extended attributes"
	case !n.Former.Valid():
		return "invalid handles of the old server"
	case !n.validACLs():
		return "an invalid ACL"
	}
	return ""
}

func (n *Inode) validSize() bool {
	if n.Inline && n.Size > InlineBytes {
		return false
	}
	return n.Size <= MaxFileBytes && n.Used <= RoundUp(MaxFileBytes, content.BlockBytes)
}

// fieldsFitType reports whether n uses only the fields that an inode of its type has.
func (n *Inode) fieldsFitType() bool {
	switch {
	case n.Inline && n.Type != TypeFile:
		return false
	case n.Entries != 0 && n.Type != TypeDir:
		return false
	case n.Target != "" && n.Type != TypeSymlink:
		return false
	}

	if n.HasBlocks() {
		return n.Used%content.BlockBytes == 0
	}
	return n.Unwritten == 0 && !n.Packed && !n.Mapped
}

// validTarget reports whether the target of a symbolic link is a possible path, and as long as
// Size.
func (n *Inode) validTarget() bool {
	if n.Target == "" || len(n.Target) > MaxSymlinkBytes {
		return false
	}
	return n.Size == uint64(len(n.Target)) && !strings.Contains(n.Target, "\x00")
}

// Plain reports whether the object with the number of n is a copy of the file after Unpack.
// Otherwise n is inline, or shares or has shared blocks, and must be read with Files.Read.
func (n *Inode) Plain() bool { return n.HasBlocks() && !n.Mapped && n.View == nil }
