package volume

import (
	"context"
	"errors"
	"math"
	"slices"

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
	// alive, if not nil, is called now and then while unchanged inodes are skipped.
	alive func() error
}

// aliveInodes is the number of inodes between calls of changes.alive.
const aliveInodes = 1 << 14

// each yields a PieceSet for each replicated record with a key in [lo, hi).
func (c *changes) each(lo, hi []byte) error {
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

// gone yields the piece which says that count inodes, starting at first, do not exist.
func (c *changes) gone(first schema.Ino, count uint64) error {
	return c.yield(&Piece{Kind: PieceGone, Ino: first, Length: count})
}

// replaceAll replaces all records with the given prefixes.
func (c *changes) replaceAll(prefixes ...byte) error {
	for _, prefix := range prefixes {
		lo, hi := []byte{prefix}, []byte{prefix + 1}
		if err := c.delete(lo, hi); err != nil {
			return err
		}
		if err := c.each(lo, hi); err != nil {
			return err
		}
	}
	return nil
}

// all yields the changes. since returns the index at which the copy has an inode, or 0 if it does
// not have it. The changes are found by scanning the inodes, because every change to an inode's
// records is noted in the inode. The remaining metadata is yielded in full.
func (c *changes) all(since func(ino schema.Ino) uint64) error {
	next := schema.Ino(0) // the first number that no piece has covered yet
	skipped := 0
	err := scanInodes(c.meta, func(inode *schema.Inode) error {
		if inode.Ino > next {
			if err := c.gone(next, uint64(inode.Ino-next)); err != nil {
				return err
			}
		}
		next = inode.Ino + 1

		if index := since(inode.Ino); inode.ChangedAfter(index) {
			return c.inode(inode, index)
		}

		skipped++
		if skipped%aliveInodes == 0 && c.alive != nil {
			return c.alive()
		}
		return c.ctx.Err()
	})
	if err != nil {
		return err
	}

	// No inode exists after the last one that was scanned.
	if err := c.gone(next, math.MaxUint64-uint64(next)); err != nil {
		return err
	}
	return c.replaceAll(schema.PrefixClient, schema.PrefixJob, schema.PrefixOrigin, schema.PrefixDataset,
		schema.PrefixMeta, schema.PrefixSnapshot, schema.PrefixOrphan, schema.PrefixProgram, schema.PrefixChanged,
		schema.PrefixCounter)
}

// inode yields an inode, followed by its records that may have changed after since.
func (c *changes) inode(inode *schema.Inode, since uint64) error {
	if err := c.set(schema.InodeKey(inode.Ino), schema.EncodeInode(inode)); err != nil {
		return err
	}

	// If Change has not risen, only the access time or records that clients cannot see have
	// changed.
	if since == 0 || inode.Change > since {
		if err := c.visibleRecords(inode, since); err != nil {
			return err
		}
	}
	if inode.Versioned() {
		if err := c.replace(schema.PrefixVersion, inode.Ino, since, true /* mayHaveAny */); err != nil {
			return err
		}
	}

	// An inline file has no blocks, but a copy that has an earlier state of it may.
	newInline := inode.Inline && since == 0
	if inode.Type != schema.TypeFile || newInline {
		return nil
	}
	return c.blockRecords(inode, since)
}

// visibleRecords yields the extended attributes of an inode, and its names or inline content.
func (c *changes) visibleRecords(inode *schema.Inode, since uint64) error {
	// Even if the inode has no attributes left, the copy may still have the earlier ones.
	if inode.Xattrs.Had {
		if err := c.replace(schema.PrefixXattr, inode.Ino, since, inode.Xattrs.Bytes > 0); err != nil {
			return err
		}
	}

	switch inode.Type {
	case schema.TypeDir:
		return c.replace(schema.PrefixDirent, inode.Ino, since, true /* mayHaveAny */)
	case schema.TypeFile:
		return c.replace(schema.PrefixInline, inode.Ino, since, inode.Inline && inode.Size > 0)
	}
	return nil
}

// blockRecords yields the records that package content keeps for a file.
func (c *changes) blockRecords(file *schema.Inode, since uint64) error {
	if err := c.replace(content.PrefixAllocated, file.Ino, since, file.Unwritten > 0); err != nil {
		return err
	}
	if err := c.replace(content.PrefixPatch, file.Ino, since, !file.Inline); err != nil {
		return err
	}
	return content.Changes(c.meta, uint64(file.Ino), since, c.set, c.delete)
}

// replace yields the pieces that replace an inode's records with a prefix. If since is 0, the copy
// has none to delete. If mayHaveAny is false, there are none to look for.
func (c *changes) replace(prefix byte, ino schema.Ino, since uint64, mayHaveAny bool) error {
	lo := schema.NumberKey(prefix, uint64(ino))
	hi := schema.NumberKey(prefix, uint64(ino)+1)
	if since > 0 {
		if err := c.delete(lo, hi); err != nil {
			return err
		}
	}

	if !mayHaveAny {
		return nil
	}
	return c.each(lo, hi)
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
