package schema

import (
	"holdfast/internal/volume/content"
	"holdfast/internal/wire/exportfs"
)

// A volume may have a limit in bytes. Usage is computed in apply from the inodes alone, so that all
// replicas refuse the same requests. It consists of the storage of each file (Inode.Used) and the
// metadata cost of each inode and name. Changes that need no more space always succeed, even if the
// limit was lowered below the current usage: removal, truncation, and renaming or overwriting
// what no snapshot or clone shares.
const (
	// InodeCost and NameCost are the bytes charged for an inode and a directory entry, roughly
	// their size in one replica's metadata.
	InodeCost = 512
	NameCost  = 128
	// ExtentCost is the same for an extent or a share.
	ExtentCost = 64
)

// Cost returns the bytes charged to the volume for an inode, including its extended attributes and
// directory entries. Blocks count for the inode whose storage has them.
func (n *Inode) Cost() uint64 {
	// Former counts twice, because its handles are also in the index under PrefixFormer.
	bytes := n.Usage().Bytes + 2*uint64(len(n.Former))
	if n.Mapped {
		// Used counts the blocks that the file refers to, which may be in the storages of others.
		return bytes - n.Used + n.Storage.Blocks*content.BlockBytes
	}
	return bytes
}

// Usage returns what n counts against quotas.
func (n *Inode) Usage() exportfs.Usage {
	metadata := InodeCost + NameCost*n.Entries + uint64(n.Xattrs.Bytes) + n.ACLBytes()
	return exportfs.Usage{Bytes: n.Used + metadata, Files: 1}
}

// MaxFiles is the nominal number of inodes; the real limit is space. 32-bit programs cannot read a
// larger number.
const MaxFiles = 1<<32 - 1

// Files returns the nominal number of inodes, and how many of them are free.
func (s *State) Files() (total, free uint64) {
	return MaxFiles, MaxFiles - min(s.Inodes, MaxFiles)
}
