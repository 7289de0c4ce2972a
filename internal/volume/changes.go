package volume

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync/atomic"

	"holdfast/internal/volume/content"
	"holdfast/internal/volume/schema"
)

// PieceKind is the type of a Piece.
type PieceKind uint8

// The kinds of Piece. These values are part of the format of an Image.
const (
	PieceSet    PieceKind = 5 // metadata Key is Data
	PieceDelete PieceKind = 6 // there are no metadata keys in [Key, Data)
	PieceGone   PieceKind = 7 // the Length inodes starting at Ino do not exist
)

// Piece is one change to a copy of the metadata.
type Piece struct {
	Kind      PieceKind
	Ino       schema.Ino
	Length    uint64
	Key, Data []byte
}

// replicatedPrefixes lists the prefixes of the keys that are the same on all replicas.
var replicatedPrefixes = []byte{
	schema.PrefixXattr,
	content.PrefixChunk,
	schema.PrefixClient,
	schema.PrefixDirent,
	schema.PrefixInline,
	content.PrefixAllocated,
	content.PrefixPatch,
	schema.PrefixInode,
	schema.PrefixJob,
	schema.PrefixOrigin,
	schema.PrefixDataset,
	schema.PrefixMeta,
	schema.PrefixSnapshot,
	schema.PrefixOrphan,
	schema.PrefixProgram,
	schema.PrefixVersion,
	schema.PrefixChanged,
	schema.PrefixCounter,
	schema.PrefixFormer, // not part of images, because it follows from the inodes
}

func isReplicatedKey(key []byte) bool {
	return len(key) > 0 && slices.Contains(replicatedPrefixes, key[0])
}

// isPrefixRange reports whether all keys in [lo, hi) start with the same byte as lo.
func isPrefixRange(lo, hi []byte) bool {
	if len(hi) == 0 {
		return false
	}
	endsAtNextPrefix := len(hi) == 1 && hi[0] == lo[0]+1
	return hi[0] <= lo[0] || endsAtNextPrefix
}

// changes yields the pieces that take a copy of the metadata from an earlier state to that of a
// snapshot. Images consist of them.
type changes struct {
	ctx   context.Context
	meta  content.Scanner
	yield func(p *Piece) error
	// keepAlive, if not nil, is called now and then while unchanged inodes are skipped.
	keepAlive func() error
	// scanned is increased for each inode.
	scanned *atomic.Uint64
}

// inodesPerKeepAlive is the number of inodes between calls of changes.keepAlive.
const inodesPerKeepAlive = 1 << 14

// yieldRange yields a PieceSet for each replicated record with a key in [lo, hi).
func (c *changes) yieldRange(lo, hi []byte) error {
	var failed error
	err := c.meta.Scan(lo, hi, func(key, value []byte) bool {
		if isReplicatedKey(key) {
			failed = c.set(key, value)
		}
		return failed == nil
	})
	return errors.Join(failed, err)
}

func (c *changes) set(key, value []byte) error {
	if err := c.ctx.Err(); err != nil {
		return err
	}
	return c.yield(&Piece{Kind: PieceSet, Key: key, Data: value})
}

func (c *changes) delete(lo, hi []byte) error {
	return c.yield(&Piece{Kind: PieceDelete, Key: lo, Data: hi})
}

// yieldGone yields the piece which says that count inodes, starting at first, do not exist.
func (c *changes) yieldGone(first schema.Ino, count uint64) error {
	return c.yield(&Piece{Kind: PieceGone, Ino: first, Length: count})
}

// replaceAll yields the pieces that replace all of the copy's records with the given prefixes.
func (c *changes) replaceAll(prefixes ...byte) error {
	for _, prefix := range prefixes {
		lo, hi := []byte{prefix}, []byte{prefix + 1}
		if err := c.delete(lo, hi); err != nil {
			return err
		}
		if err := c.yieldRange(lo, hi); err != nil {
			return err
		}
	}
	return nil
}

// yieldAll yields the changes. since returns the index at which the copy has an inode, or 0 if it
// does not have it. The changes are found by scanning the inodes, because every change to an
// inode's records is noted in the inode. The remaining metadata is yielded in full.
func (c *changes) yieldAll(since func(ino schema.Ino) uint64) error {
	next := schema.Ino(0) // the first number that no piece has covered yet
	skipped := 0
	err := scanInodes(c.meta, func(inode *schema.Inode) error {
		if inode.Ino > next {
			if err := c.yieldGone(next, uint64(inode.Ino-next)); err != nil {
				return err
			}
		}
		next = inode.Ino + 1
		c.scanned.Add(1)

		if index := since(inode.Ino); inode.ChangedAfter(index) {
			return c.yieldInode(inode, index)
		}

		skipped++
		if skipped%inodesPerKeepAlive == 0 && c.keepAlive != nil {
			return c.keepAlive()
		}
		return c.ctx.Err()
	})
	if err != nil {
		return err
	}

	// No inode exists after the last one that was scanned.
	if err := c.yieldGone(next, math.MaxUint64-uint64(next)); err != nil {
		return err
	}
	return c.replaceAll(schema.PrefixClient, schema.PrefixJob, schema.PrefixOrigin, schema.PrefixDataset,
		schema.PrefixMeta, schema.PrefixSnapshot, schema.PrefixOrphan, schema.PrefixProgram, schema.PrefixChanged,
		schema.PrefixCounter)
}

// yieldInode yields an inode, followed by its records that may have changed after since. That is
// the log index at which the copy has the inode, or 0 if the copy lacks it.
func (c *changes) yieldInode(inode *schema.Inode, since uint64) error {
	if err := c.set(schema.InodeKey(inode.Ino), schema.EncodeInode(inode)); err != nil {
		return err
	}

	// Change rises with everything but the access time and the records that clients cannot see.
	newToCopy := since == 0
	visiblyChanged := inode.Change > since
	if newToCopy || visiblyChanged {
		if err := c.visibleRecords(inode, since); err != nil {
			return err
		}
	}
	if inode.Versioned() {
		if err := c.replace(schema.PrefixVersion, inode.Ino, since); err != nil {
			return err
		}
	}

	// An inline file has no blocks, but a copy that has an earlier state of it may.
	newInline := inode.Inline && newToCopy
	if inode.Type != schema.TypeFile || newInline {
		return nil
	}
	return c.blockRecords(inode, since)
}

// visibleRecords yields the extended attributes of an inode, and its names or inline content.
func (c *changes) visibleRecords(inode *schema.Inode, since uint64) error {
	if err := c.xattrRecords(inode, since); err != nil {
		return err
	}

	switch inode.Type {
	case schema.TypeDir:
		return c.replace(schema.PrefixDirent, inode.Ino, since)
	case schema.TypeFile:
		hasInlineContent := inode.Inline && inode.Size > 0
		if hasInlineContent {
			return c.replace(schema.PrefixInline, inode.Ino, since)
		}
		return c.deleteOld(schema.PrefixInline, inode.Ino, since)
	}
	return nil
}

// xattrRecords yields the extended attributes of an inode.
func (c *changes) xattrRecords(inode *schema.Inode, since uint64) error {
	if !inode.Xattrs.Had {
		return nil
	}
	if inode.Xattrs.Bytes == 0 {
		// The inode has no attributes left, but the copy may still have the earlier ones.
		return c.deleteOld(schema.PrefixXattr, inode.Ino, since)
	}
	return c.replace(schema.PrefixXattr, inode.Ino, since)
}

// blockRecords yields the records that package content keeps for a file. The allocated ranges and
// the patches are replaced in full, and the chunks only if they have changed after the index since.
func (c *changes) blockRecords(file *schema.Inode, since uint64) error {
	if err := c.deleteOld(content.PrefixAllocated, file.Ino, since); err != nil {
		return err
	}
	mayHaveAllocatedRanges := file.Unwritten > 0
	if mayHaveAllocatedRanges {
		if err := c.setCurrent(content.PrefixAllocated, file.Ino); err != nil {
			return err
		}
	}

	if err := c.deleteOld(content.PrefixPatch, file.Ino, since); err != nil {
		return err
	}
	mayHavePatches := !file.Inline
	if mayHavePatches {
		if err := c.setCurrent(content.PrefixPatch, file.Ino); err != nil {
			return err
		}
	}

	return content.Changes(c.meta, uint64(file.Ino), since, c.set, c.delete)
}

// replace yields the pieces that replace an inode's records with a prefix.
func (c *changes) replace(prefix byte, ino schema.Ino, since uint64) error {
	if err := c.deleteOld(prefix, ino, since); err != nil {
		return err
	}
	return c.setCurrent(prefix, ino)
}

// deleteOld yields the piece that deletes an inode's records with a prefix from the copy. If since
// is 0, the copy has none.
func (c *changes) deleteOld(prefix byte, ino schema.Ino, since uint64) error {
	if since == 0 {
		return nil
	}
	return c.delete(schema.NumberKey(prefix, uint64(ino)), schema.NumberKey(prefix, uint64(ino)+1))
}

// setCurrent yields an inode's records with a prefix.
func (c *changes) setCurrent(prefix byte, ino schema.Ino) error {
	return c.yieldRange(schema.NumberKey(prefix, uint64(ino)), schema.NumberKey(prefix, uint64(ino)+1))
}

// scanInodes calls fn for every inode in order, until fn fails.
func scanInodes(meta content.Scanner, fn func(inode *schema.Inode) error) error {
	var failed error
	err := meta.Scan([]byte{schema.PrefixInode}, []byte{schema.PrefixInode + 1}, func(key, value []byte) bool {
		inode, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err != nil {
			failed = err
			return false
		}
		failed = fn(inode)
		return failed == nil
	})
	return errors.Join(failed, err)
}
