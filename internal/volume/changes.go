package volume

import (
	"context"
	"errors"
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
	schema.PrefixXattr, content.PrefixChunk, schema.PrefixClient, schema.PrefixDirent, schema.PrefixInline, content.PrefixAllocated, content.PrefixPatch,
	schema.PrefixInode, schema.PrefixJob, schema.PrefixOrigin, schema.PrefixDataset, schema.PrefixMeta, schema.PrefixSnapshot, schema.PrefixOrphan, schema.PrefixProgram, schema.PrefixVersion, schema.PrefixChanged, schema.PrefixCounter,
	schema.PrefixFormer, // not part of images, because it follows from the inodes
}

func isReplicatedKey(key []byte) bool {
	return len(key) > 0 && slices.Contains(replicatedPrefixes, key[0])
}

// isPrefixRange reports whether all keys in [lo, hi) start with the same byte as lo.
func isPrefixRange(lo, hi []byte) bool {
	return len(hi) > 0 && (hi[0] <= lo[0] || (hi[0] == lo[0]+1 && len(hi) == 1))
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

// each yields the replicated pairs in [lo, hi).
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
	next, seen := schema.Ino(0), 0
	err := scanInodes(c.meta, func(n *schema.Inode) error {
		if n.Ino > next {
			if err := c.yield(&Piece{Kind: PieceGone, Ino: next, Length: uint64(n.Ino - next)}); err != nil {
				return err
			}
		}
		next = n.Ino + 1
		if index := since(n.Ino); n.ChangedAfter(index) {
			return c.inode(n, index)
		}
		seen++
		if seen%aliveInodes == 0 && c.alive != nil {
			return c.alive()
		}
		return c.ctx.Err()
	})
	if err == nil {
		err = c.yield(&Piece{Kind: PieceGone, Ino: next, Length: ^uint64(0) - uint64(next)})
	}
	if err != nil {
		return err
	}
	return c.replaceAll(schema.PrefixClient, schema.PrefixJob, schema.PrefixOrigin, schema.PrefixDataset, schema.PrefixMeta, schema.PrefixSnapshot, schema.PrefixOrphan, schema.PrefixProgram, schema.PrefixChanged, schema.PrefixCounter)
}

// inode yields an inode, followed by its records that may have changed after since.
func (c *changes) inode(n *schema.Inode, since uint64) error {
	err := c.set(schema.InodeKey(n.Ino), schema.EncodeInode(n))
	// replace yields the inode's records with a prefix. some is false if it cannot have any.
	replace := func(prefix byte, some bool) {
		lo := schema.NumberKey(prefix, uint64(n.Ino))
		hi := schema.NumberKey(prefix, uint64(n.Ino)+1)
		if err == nil && since > 0 {
			err = c.delete(lo, hi)
		}
		if err == nil && some {
			err = c.each(lo, hi)
		}
	}
	if since == 0 || n.Change > since {
		if n.Xattrs.Had {
			replace(schema.PrefixXattr, n.Xattrs.Bytes > 0)
		}
		switch n.Type {
		case schema.TypeDir:
			replace(schema.PrefixDirent, true)
		case schema.TypeFile:
			replace(schema.PrefixInline, n.Inline && n.Size > 0)
		}
	}
	if n.Versioned() {
		replace(schema.PrefixVersion, true)
	}
	if n.Type != schema.TypeFile || (n.Inline && since == 0) {
		return err
	}
	replace(content.PrefixAllocated, n.Unwritten > 0)
	replace(content.PrefixPatch, !n.Inline)
	if err != nil {
		return err
	}
	return content.Changes(c.meta, uint64(n.Ino), since, c.set, c.delete)
}

// scanInodes calls fn for every inode in order, until fn fails.
func scanInodes(s content.Scanner, fn func(n *schema.Inode) error) error {
	var failed error
	err := s.Scan([]byte{schema.PrefixInode}, []byte{schema.PrefixInode + 1}, func(key, value []byte) bool {
		n, err := schema.DecodeInode(schema.InoOfKey(key), value)
		if err == nil {
			err = fn(n)
		}
		failed = err
		return err == nil
	})
	return errors.Join(failed, err)
}
