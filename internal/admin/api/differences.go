package api

import (
	"context"
	"strconv"
)

// MaxDifferences is the maximum number of differing files that a check lists.
const MaxDifferences = 100

// FileDifference describes a file whose data differs between replicas.
type FileDifference struct {
	Path  string `json:"path,omitempty"` // empty if no path was found
	Inode uint64 `json:"inode"`
	// Checksums maps node names to the CRC-32C of the file's data. A replica that is missing the
	// file has no entry.
	Checksums map[string]string `json:"checksums"`
}

// FileSums returns the file checksums of the node's replica at the index of a check.
func (c *Client) FileSums(ctx context.Context, volume string, index uint64) (map[uint64]uint32, error) {
	return get[map[uint64]uint32](ctx, c, volumePath(volume, "sums?index=")+strconv.FormatUint(index, 10))
}
