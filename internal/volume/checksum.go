package volume

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
)

// Digest is a SHA-256 of a replica state.
type Digest [32]byte

// Checksum returns a digest of the whole state at the applied index, including file data. Identical
// replicas have the same digest.
//
// The metadata is captured at index, but the objects are read afterwards, while apply may continue.
// Digests are therefore comparable only if neither replica applied an entry before Checksum
// returned (Applied is still index). Otherwise the caller should retry on a mismatch.
func (v *Volume) Checksum(ctx context.Context) (index uint64, sum Digest, err error) {
	img, err := v.Image(0)
	if err != nil {
		return 0, sum, err
	}
	h := sha256.New()
	err = img.hash(ctx, h, func(FileSum) {})
	if closing := img.Close(); err == nil {
		err = closing
	}
	if err != nil {
		return 0, sum, v.reportDamage(fmt.Errorf("volume %s: checksum: %w", v.name, err), false)
	}
	h.Sum(sum[:0])
	return img.Index, sum, nil
}

// FileSum is the checksum of the data of a file that is stored as an object.
type FileSum struct {
	Ino Ino
	CRC uint32
}

// hash writes all replicated keys and values to h, followed by the checksums of the objects in
// inode order. It also calls the function each with every object checksum.
func (s *Image) hash(ctx context.Context, h hash.Hash, each func(FileSum)) error {
	var size [8]byte
	add := func(b []byte) {
		binary.BigEndian.PutUint64(size[:], uint64(len(b)))
		h.Write(size[:])
		h.Write(b)
	}
	err := s.meta.Scan([]byte{0}, []byte{0xff}, func(key, value []byte) bool {
		if key[0] != prefixEffects && key[0] != prefixLocal {
			add(key)
			add(value)
		}
		return ctx.Err() == nil
	})
	if err == nil {
		err = ctx.Err()
	}
	if err != nil {
		return err
	}
	return scanInodes(s.meta, func(n *Inode) error {
		if n.Type != TypeFile || n.Inline {
			return nil
		}
		crc, err := s.v.store.ObjectChecksum(ctx, uint64(n.Ino), int64(n.Size))
		add(binary.BigEndian.AppendUint32(nil, crc))
		each(FileSum{n.Ino, crc})
		return err
	})
}
