package api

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
