package api

import (
	"fmt"
	"time"
)

// MaxLostFiles is the maximum number of files in a list of LostFile.
const MaxLostFiles = 100

// LostFile is a file with blocks that no replica has intact. Clients get an I/O error for them.
type LostFile struct {
	Path  string `json:"path,omitempty"` // empty if no path was found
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
	// RepairedBytes is the damaged file data that reads, scrubs and checks have ever repaired on
	// this replica, the last at RepairedAt.
	RepairedBytes uint64    `json:"repaired_bytes"`
	RepairedAt    time.Time `json:"repaired_at,omitzero"`
}
