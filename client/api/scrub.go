package api

import (
	"fmt"
	"time"
)

// MaxLostFiles is the maximum number of files in a list of LostFile.
const MaxLostFiles = 100

// LostFile is a file with blocks that no replica has intact. Clients get an I/O error for them.
type LostFile struct {
	Path  string `json:"path,omitempty" names:"files"` // empty if no path was found
	Inode uint64 `json:"inode"`
	// Offset is the first lost byte. At least Bytes are lost, not necessarily in one piece.
	Offset uint64 `json:"offset"`
	Bytes  uint64 `json:"bytes"`
}

// Name returns the file's path, or its inode number if it has none.
func (f *LostFile) Name() string {
	if f.Path == "" {
		return fmt.Sprintf("inode %d", f.Inode)
	}
	return f.Path
}

// ScrubStatus describes the background verification of one replica.
type ScrubStatus struct {
	Node string `json:"node"`
	// Finished is when the last complete pass ended.
	Finished time.Time `json:"finished,omitzero"`
	// Running is set during a pass, which has read ReadBytes so far.
	Running   bool   `json:"running,omitempty"`
	ReadBytes uint64 `json:"read_bytes,omitempty"`
	// Remaining is the estimated time until the pass ends, in seconds, or 0 if unknown.
	Remaining float64 `json:"remaining_seconds,omitempty"`
	// RateLimit is the most that the pass may read per second.
	RateLimit uint64 `json:"limit_bytes_per_second,omitempty"`
	// NeededRate is the rate that would finish a pass before the next is due. It is set only while
	// the scrub is too slow for that.
	NeededRate uint64 `json:"needed_bytes_per_second,omitempty"`
	// RepairedBytes is the damaged file data that reads, scrubs and checks have ever repaired on
	// this replica, the last at RepairedAt.
	RepairedBytes uint64    `json:"repaired_bytes"`
	RepairedAt    time.Time `json:"repaired_at,omitzero"`
}
