package volume

import (
	"net/netip"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
)

// Ino is an inode number. Numbers are never used twice within a volume. The files in .snapshot have
// numbers of their own (virtualIno).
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
	MaxFileBytes    = 1<<63 - 1 // the largest off_t, 8 EiB minus one byte; see Tx.MaxFile
	// maxGrowBytes is the maximum size to which a file may grow. It is below MaxFileBytes because a
	// sparse file needs a separate host file for every few TiB, and some requests must visit all of
	// them.
	maxGrowBytes = 1 << 50
	// maxRenameDepth is the maximum depth of the target directory when a directory is moved. The
	// limit exists because Rename walks from there up to the root. No path of PATH_MAX bytes is
	// that deep.
	maxRenameDepth = 4096
	MaxLinks       = 1 << 20
	InlineBytes    = 4096 // files up to this size live in the metadata
)

// Inode is one file, directory or special file. An *Inode handed out by a Tx is immutable; only
// package volume changes inodes, by replacing them. Times are nanoseconds since the epoch.
type Inode struct {
	Ino    Ino
	Gen    uint32 // generation; distinguishes files with the same number, which a restored volume may reuse
	Type   FileType
	Mode   uint32 // permission bits, 07777
	Nlink  uint32
	UID    uint32
	GID    uint32
	Size   uint64
	Used   uint64 // bytes of storage, the same on every replica
	Rdev   uint64 // major<<32 | minor, for block and character devices
	Atime  int64
	Mtime  int64
	Ctime  int64
	Btime  int64
	Change uint64 // grows with every change (RFC 8881 section 5.8.1.4); at least the index of the entry that made the last change
	Parent Ino    // of a directory: "..", and the root is its own parent. Otherwise a hint where the file has a name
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

	// unwritten and packed are fields of content.File.
	unwritten uint64
	packed    bool
	xattrs    xattrs
	// quietIndex is the index of the last entry that changed the inode or its records but not
	// Change: an access time, a fold or a seal. Images and incremental backups use it.
	quietIndex uint64

	dataset Ino // the root of the dataset that the inode belongs to
	// born is the entry that made this version of the inode, and written the one that last changed
	// the blocks of a file that is not mapped. A snapshot sees what is not newer than its index.
	// Both are left alone while the dataset has no snapshot, since every future one is newer
	// anyway.
	born, written uint64
	origin        FileID // set if a transfer has created the inode
	// serial tells this version of a file from its earlier ones in Number. It is an otherwise
	// unused inode number, or 0 for the first version. A directory has one only if a transfer has
	// brought it back after its removal.
	serial Ino
	// mapped means that extents say where the file's blocks are. Otherwise each is at its own
	// offset in the file's storage.
	mapped bool
	// remnant means that the file is gone, and the record remains for its versions or its storage.
	remnant bool
	// trimming means that a job is dropping the extents beyond Size.
	trimming bool
	storage  storage // only if mapped
	view     *view   // nil unless this is a version that a snapshot sees
}

// Cred is the identity that an operation runs as, after squashing.
type Cred struct {
	UID, GID uint32
	Groups   []uint32

	noSnapshotDir bool // that of the caller's Rule
}

// InGroup reports whether the caller belongs to gid.
func (c *Cred) InGroup(gid uint32) bool {
	if c.GID == gid {
		return true
	}
	for _, g := range c.Groups {
		if g == gid {
			return true
		}
	}
	return false
}

// Handle identifies an inode of a volume to clients. Handles encodes it as an NFS file handle.
type Handle struct {
	Export uint32 // 0: the pseudo file system above the exports (Ino is then a pseudo node, not an inode)
	Ino    Ino
	Gen    uint32
}

// The configuration and the volume have these types in common.
type (
	// Rule is one client's access to one export.
	Rule = exportfs.Rule
	// Usage is an amount of space, or a limit on it.
	Usage = exportfs.Usage
	// Quota holds the limits of an export.
	Quota = exportfs.Quota
)

// Export is a directory of the volume that clients can mount. The table is replicated; client lists
// stay with the leader.
type Export struct {
	ID   uint32 // exportfs.ID(Path); never 0
	Path string // absolute and clean; both the mount path and the path in the volume
	Root Ino
	// Since is the log index at which the export's scope last changed, that is, at which the export
	// or an export nested in it was created. Handles issued before then are stale.
	Since uint64
	// NFS4Root means that NFSv4 clients see this export as /, like fsid=0 in exports(5).
	NFS4Root bool
	Quota    Quota
}

// Request is one RPC call as a Program sees it. It holds everything that the outcome may depend on,
// apart from the volume's state.
type Request struct {
	Call   rpc.Call
	Client netip.AddrPort
	// Transport is the protection of the client's connection.
	Transport exportfs.Transport
	Time      int64  // nanoseconds since the epoch, stamped by the leader
	Index     uint64 // log index; 0 for a read-only request
	Rules     []Rule // for the exports that the client may use
	// Groups lists all of the caller's groups if the leader has looked them up. If it is nil, the
	// groups in the call apply.
	Groups []uint32

	// Decoded is what the Program has already made of the call on the leader. It is nil in Apply.
	Decoded any
	// FormerXID, if set, is the XID with which the client has sent the same call before.
	FormerXID *uint32
	// Bypass asks Volume.Read to try a mutating call that may change only the leader's memory. Read
	// sets NeedsLog if the call has to be logged after all. It has then had no effect, and its
	// reply must be discarded.
	Bypass, NeedsLog bool
	// Random is entropy drawn by the leader, for confirm verifiers and the like.
	Random uint64
	// Unprotected is set by a Program to an export that has refused the request for its flavor or
	// transport.
	Unprotected uint32
	// BytesRead is set by Volume.Read to the amount of file data in the reply.
	BytesRead uint32
}

// Cred returns the identity that the request runs as within an export: that of the caller,
// squashed according to the rule.
func (r *Request) Cred(rule Rule) Cred {
	a := &r.Call.Auth
	if !a.HasUser() || rule.Squash == exportfs.SquashAll {
		return Cred{UID: rule.AnonUID, GID: rule.AnonGID, noSnapshotDir: rule.NoSnapshotDir}
	}
	c := Cred{UID: a.UID, GID: a.GID, Groups: a.Groups, noSnapshotDir: rule.NoSnapshotDir}
	if r.Groups != nil && !rule.NamedGroups {
		c.Groups = r.Groups
	}
	if rule.Squash == exportfs.SquashNone {
		return c
	}
	if c.UID == 0 {
		c.UID = rule.AnonUID
	}
	if c.GID == 0 {
		c.GID = rule.AnonGID
	}
	for i, g := range c.Groups {
		if g == 0 {
			c.Groups = append([]uint32(nil), c.Groups...)
			for j := i; j < len(c.Groups); j++ {
				if c.Groups[j] == 0 {
					c.Groups[j] = rule.AnonGID
				}
			}
			break
		}
	}
	return c
}

// changedAfter reports whether the inode or any of its records may have changed after an index.
func (n *Inode) changedAfter(index uint64) bool {
	return index == 0 || n.Change > index || n.quietIndex > index
}

// hasBlocks reports whether n is a file whose content is kept by package content.
func (n *Inode) hasBlocks() bool { return n.Type == TypeFile && !n.Inline }

// file returns the storage of n as package content sees it. That of an inline file is empty.
func (n *Inode) file() content.File {
	switch {
	case n.Inline:
		return content.File{ID: uint64(n.Ino)}
	case n.mapped:
		return content.File{ID: uint64(n.Ino), Size: n.storage.size, Blocks: n.storage.blocks, Unwritten: n.unwritten, Packed: n.packed}
	}
	return content.File{ID: uint64(n.Ino), Size: n.Size, Blocks: n.Used / blockBytes, Unwritten: n.unwritten, Packed: n.packed}
}

// setFile is the inverse of file.
func (n *Inode) setFile(f *content.File) {
	if n.Inline, n.unwritten, n.packed = false, f.Unwritten, f.Packed; n.mapped {
		n.storage.size, n.storage.blocks = f.Size, f.Blocks
	} else {
		n.Size, n.Used = f.Size, f.Blocks*blockBytes
	}
}

// versioned reports whether n may have records under prefixVersion.
func (n *Inode) versioned() bool { return n.born != 0 || n.mapped }
