package volume

import (
	"context"
	"crypto/sha256"
	"fmt"
)

// Capture is a snapshot of the state at one index. Its checksum can be computed while the volume
// keeps running.
type Capture struct {
	img   *Image
	ahead bool // objects may be newer than the metadata
	// Files is set by Sum to the checksums of the files in inode order, or nil if there are more
	// than maxFileSums.
	Files []FileSum
}

// maxFileSums limits the number of per-file checksums in a Capture, so that they take at most 16
// MiB.
const maxFileSums = 1 << 20

// BeginChecksum captures the state at the applied index. If it is called between two entries, the
// capture is of exactly that index. The caller must then call Sum.
func (v *Volume) BeginChecksum() (*Capture, error) {
	img, err := v.Image(0)
	if err != nil {
		return nil, fmt.Errorf("volume %s: checksum: %w", v.name, err)
	}
	v.mu.RLock()
	defer v.mu.RUnlock()
	return &Capture{img: img, ahead: v.ahead > img.Index}, nil
}

// Sum computes the digest of the captured state, as Checksum does, and releases the capture. If
// stable is false, the digest is meaningless. This happens if an object has changed since the
// capture, because file data is not captured. It also happens if objects may be newer than the
// metadata after a crash or after installing an image (see MarkAhead).
func (c *Capture) Sum(ctx context.Context) (sum Digest, stable bool, err error) {
	h := sha256.New()
	files := 0
	err = c.img.hash(ctx, h, func(f FileSum) {
		if files++; files <= maxFileSums {
			c.Files = append(c.Files, f)
		}
	})
	if files > maxFileSums {
		c.Files = nil
	}
	stable = !c.ahead
	if err == nil && stable {
		err = scanInodes(c.img.meta, func(n *Inode) error {
			if n.Type == TypeFile && !n.Inline {
				stable = stable && c.img.v.unchanged(n)
			}
			return ctx.Err()
		})
	}
	if closing := c.img.Close(); err == nil {
		err = closing
	}
	if err != nil {
		return sum, false, c.img.v.reportDamage(fmt.Errorf("volume %s: checksum: %w", c.img.v.name, err), false)
	}
	h.Sum(sum[:0])
	return sum, stable, nil
}

// unchanged reports whether the inode has not changed since n was read.
func (v *Volume) unchanged(n *Inode) (same bool) {
	v.View(func(tx *Tx) {
		now, errno := tx.Inode(n.Ino, n.Gen)
		same = errno == OK && now.Change == n.Change
	})
	return same
}
