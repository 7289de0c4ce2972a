package api

import (
	"net/netip"
	"time"

	"holdfast/internal/cluster/right"
)

// OpCopy makes one pass over the exports of another NFS server, and copies what has changed into a
// new volume with the same exports. The pass ends with the request, and the next one continues it.
var OpCopy = public[CopyRequest, CopyResult]("POST /v1/volumes/{volume}/copy", right.Data, WithoutMajority)

// CopyRequest holds the arguments of OpCopy.
type CopyRequest struct {
	// From is the old server, as HOST or HOST:PORT.
	From string `json:"from"`
	// Rate limits the bytes that are read per second, unless it is 0.
	Rate uint64 `json:"bytes_per_second,omitempty"`
	// Strict fails if the old server no longer offers a version of NFS that the last pass saw.
	Strict bool `json:"strict,omitempty"`
	// DryRun only counts what has changed.
	DryRun bool `json:"dry_run,omitempty"`
}

// CopyResult describes a pass.
type CopyResult struct {
	// Versions are the versions of NFS that were used, and Lease is the old server's lease time.
	Versions []string      `json:"versions"`
	Lease    time.Duration `json:"lease_ns,omitempty"`
	// Source is the address from which the leader has reached the old server.
	Source netip.Addr `json:"source,omitzero"`
	// Mounts are the clients that the old server lists as having mounted it with NFSv3.
	Mounts []netip.Addr  `json:"mounts,omitempty"`
	Took   time.Duration `json:"took_ns"`
	// Files counts the names on the old server, and Bytes is the size of its regular files.
	Files uint64 `json:"files"`
	Bytes uint64 `json:"bytes"`
	// Changed counts the names that were added, removed or out of date. Changing counts those
	// that changed while they were read. If both are 0, the volume was already the same.
	Changed  uint64 `json:"changed"`
	Changing uint64 `json:"changing"`
	// Example is the path of one of those.
	Example string `json:"example,omitempty"`
	// ReadBytes is the data that was read, and WrittenBytes the part that differed.
	ReadBytes    uint64 `json:"read_bytes"`
	WrittenBytes uint64 `json:"written_bytes"`
	// Problems lists what was not carried over.
	Problems []CopyProblem `json:"problems"`
	// Warnings are about mounts that cannot be kept, and about what the old server does not tell.
	Warnings []string `json:"warnings,omitempty"`
}

// CopyProblem is a reason why files differ from those on the old server.
type CopyProblem struct {
	Reason string `json:"reason"`
	// Unread means that the files could not be read, so that their data is missing or out of date.
	Unread bool   `json:"unread,omitempty"`
	Count  uint64 `json:"count"`
	// Paths has at most 1,000 of the files.
	Paths []string `json:"paths"`
}

// Unread returns the number of files and directories that could not be read.
func (r *CopyResult) Unread() (count uint64) {
	for _, p := range r.Problems {
		if p.Unread {
			count += p.Count
		}
	}
	return count
}
