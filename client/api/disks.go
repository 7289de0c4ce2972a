package api

import "holdfast/internal/cluster/right"

var (
	// OpAvailableDisks lists the mounted file systems that a node could use as disks.
	OpAvailableDisks = public[None, AvailableDisks]("GET /v1/nodes/{node}/disks", right.Change)
	// OpChangeDisk adds, replaces or removes a disk of a running node.
	OpChangeDisk = public[DiskRequest, DiskResult]("POST /v1/nodes/{node}/disks", right.Change, WithoutMajority)
)

// AvailableDisks is what a node could use in addition to its working disks.
type AvailableDisks struct {
	// Directory is where to mount new disks, each on a subdirectory.
	Directory string `json:"directory,omitzero"`
	// Candidates are those subdirectories, and the directories of failed or removed disks.
	Candidates []DiskCandidate `json:"candidates,omitzero"`
}

// DiskCandidate is a directory that could become a disk.
type DiskCandidate struct {
	Path string `json:"path,omitzero"`
	// Disk is the name under which the node has used the file system. It is empty for a new one.
	Disk string `json:"disk,omitzero"`
	// OnlyFor names the failed or removed disk to which the path is reserved, if any.
	OnlyFor    string `json:"only_for,omitzero"`
	TotalBytes uint64 `json:"total_bytes,omitzero"`
	FreeBytes  uint64 `json:"free_bytes,omitzero"`
	// Problem says why it cannot be used yet, and what to do.
	Problem string `json:"problem,omitzero"`
}

// DiskAction is what to do with a disk.
type DiskAction string

// The values of DiskAction.
const (
	DiskAdd     DiskAction = "add"     // use a new disk, or a failed one again
	DiskReplace DiskAction = "replace" // use an empty disk in place of a failed one
	DiskRemove  DiskAction = "remove"
)

// DiskRequest changes one disk of a node.
type DiskRequest struct {
	// Action is add for a new disk or one that is back, replace for an empty disk in place of a
	// dead one, or remove.
	Action DiskAction `json:"action,omitzero"`
	// Name is the name by which volumes refer to the disk. Use the same on each node.
	Name string `json:"name,omitzero"`
	// Path is where the disk is mounted. By default, a known disk stays where it was.
	Path string `json:"path,omitzero"`
	// Force gives up a failed disk even if no other node has its data, and accepts a replacement
	// that seems too small.
	Force bool `json:"force,omitzero"`
	// DryRun only checks the change, and reports its effect.
	DryRun bool `json:"dry_run,omitzero"`
}

// DiskResult is the outcome of a DiskRequest.
type DiskResult struct {
	// Effect says in sentences what happens to copies and clients.
	Effect []string `json:"effect,omitzero"`
	// Warnings are the risks of the change, and what remains to be done.
	Warnings []string `json:"warnings,omitzero"`
}
