package volume

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"holdfast/internal/storage/store"
)

// Digest is a SHA-256 of a replica's replicated records. They include the checksums of all file
// data, so replicas with equal digests and intact blocks are identical.
type Digest [32]byte

// Checksum returns the digest of the state at the applied index. Apply may run concurrently.
func (v *Volume) Checksum(ctx context.Context) (index uint64, sum Digest, err error) {
	image, err := v.Image(0 /* since */)
	if err != nil {
		return 0, sum, err
	}

	sum, err = image.Digest(ctx)
	closeErr := image.Close()
	return image.Index, sum, errors.Join(err, closeErr)
}

// Digest returns the digest of the image's state.
func (s *Image) Digest(ctx context.Context) (Digest, error) {
	sum, err := s.digest(ctx)
	if err != nil {
		return sum, s.v.base.ReportDamage(fmt.Errorf("volume %s: checksum: %w", s.v.base.Name, err), false /* stops */)
	}
	return sum, nil
}

// digest hashes the replicated keys and values, each preceded by its length.
func (s *Image) digest(ctx context.Context) (sum Digest, err error) {
	hasher := sha256.New()
	var size [8]byte
	add := func(b []byte) {
		binary.BigEndian.PutUint64(size[:], uint64(len(b)))
		hasher.Write(size[:])
		hasher.Write(b)
	}

	// This range covers all keys.
	err = store.ScanInTurns(ctx, s.meta, s.v.base.MetadataDisk, []byte{0}, []byte{0xff}, func(key, value []byte) bool {
		if isReplicatedKey(key) {
			add(key)
			add(value)
		}
		if s.OnDigest != nil {
			s.OnDigest(len(key) + len(value))
		}
		return ctx.Err() == nil
	})

	hasher.Sum(sum[:0])
	if err != nil {
		return sum, err
	}
	return sum, ctx.Err()
}
