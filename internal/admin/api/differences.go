package api

import (
	"context"
	"strconv"
)

// MaxDifferences is how many files that differ are named.
const MaxDifferences = 100

// FileDifference is a file whose data is not the same in all copies.
type FileDifference struct {
	Path  string `json:"path,omitempty"` // empty: none was found
	Inode uint64 `json:"inode"`
	// Checksums are the CRC-32C of its data, by the names of the nodes; a copy that lacks it has
	// none.
	Checksums map[string]string `json:"checksums"`
}

// FileSums asks for the checksums of files that the node's copy of a volume had at the index of a
// check.
func (c *Client) FileSums(ctx context.Context, volume string, index uint64) (map[uint64]uint32, error) {
	return get[map[uint64]uint32](ctx, c, volumePath(volume, "sums?index=")+strconv.FormatUint(index, 10))
}
