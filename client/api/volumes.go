package api

import (
	"slices"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpVolumes lists the volumes.
	OpVolumes = public[None, []Volume]("GET /v1/volumes", right.Read)
	// OpCreateVolume creates a volume.
	OpCreateVolume = public[VolumeRequest, Change]("POST /v1/volumes", right.Change)
	// OpVolume returns a volume.
	OpVolume = public[VolumeOptions, Volume]("GET /v1/volumes/{volume}", right.Read)
	// OpUpdateVolume replaces a volume's configuration.
	OpUpdateVolume = public[VolumeRequest, Change]("PUT /v1/volumes/{volume}", right.Change)
	// OpDeleteVolume deletes a volume and all its data.
	OpDeleteVolume = public[None, Change]("DELETE /v1/volumes/{volume}", right.Change)
	// OpMoveVolume moves a volume to another node, and waits until that node serves it.
	OpMoveVolume = public[MoveRequest, TransferResult]("POST /v1/volumes/{volume}/move", right.Change, WithoutMajority)
	// OpCheck compares the copies of a volume.
	OpCheck = public[None, CheckResult]("POST /v1/volumes/{volume}/check", right.Change, WithoutMajority)
	// OpRepair compares the copies of a volume and rebuilds the wrong ones.
	OpRepair = public[RepairRequest, Repair]("POST /v1/volumes/{volume}/repair", right.Change)
	// OpReplicate moves a volume from a failover group's storage to the nodes' own disks.
	OpReplicate = public[ReplicateRequest, ReplicateResult]("POST /v1/volumes/{volume}/replicate", right.Change, Once)
	// OpLocks lists the locks, share reservations and delegations in a volume.
	OpLocks = public[None, []LockStatus]("GET /v1/volumes/{volume}/locks", right.Read, Costly, Prompt)
	// OpRelease drops a client, or all clients of a machine, along with all their state.
	OpRelease = public[ReleaseRequest, []ClientStatus]("POST /v1/volumes/{volume}/release",
		right.Change, Once, WithoutMajority)
)

// Values of LockStatus.Kind.
const (
	KindLock       = "lock"
	KindShare      = "share"
	KindDelegation = "delegation"
)

// LockStatus describes state that can block a client's access to a file, or a client waiting for a
// lock.
type LockStatus struct {
	// Kind is lock (a byte-range lock), share (a share reservation) or delegation.
	Kind string `json:"kind"`
	// Path is one of the file's names, or empty if none was found in time. Inode is the inode
	// number, as shown by `ls -i`.
	Path  string `json:"path,omitempty" names:"files"`
	Inode uint64 `json:"inode"`
	// Client, Owner and Address identify the client as in ClientStatus.
	Client      string    `json:"client"`
	Owner       string    `json:"owner"`
	Address     string    `json:"address"`
	SilentSince time.Time `json:"silent_since,omitzero"`
	V3          bool      `json:"v3,omitempty"`
	Write       bool      `json:"write"` // exclusive
	Offset      uint64    `json:"offset"`
	// Length is in bytes. It is absent if the lock extends to the end of the file.
	Length uint64 `json:"length,omitempty"`
	// Access and Deny are the modes of a share reservation: none, read, write or both.
	Access string `json:"access,omitempty"`
	Deny   string `json:"deny,omitempty"`
	// Recalled is set if the client has been asked to return the delegation.
	Recalled bool `json:"recalled,omitempty"`
	// Waits is set if the client is waiting for the lock rather than holding it. WaitsFor and
	// WaitsForAddress identify the blocking client; they are empty if the waiter is next in line.
	Waits           bool   `json:"waits,omitempty"`
	WaitsFor        string `json:"waits_for,omitempty"`
	WaitsForAddress string `json:"waits_for_address,omitempty"`
	// Omitted counts further entries of this client that are left out, because the volume has more
	// than 10,000.
	Omitted int `json:"omitted,omitempty"`
}

// ReplicaDigest is the digest of one replica at one index.
type ReplicaDigest struct {
	Node  string `json:"node"`
	Index uint64 `json:"index"`
	// Digest is a SHA-256 of the whole state, including the checksums of all file data, in hex. It
	// is empty if Error is set.
	Digest string `json:"digest,omitempty"`
	Error  string `json:"error,omitempty"`
	// Damaged is set if there is no digest because the replica's metadata could not be read.
	Damaged bool `json:"damaged,omitempty"`
	// RepairedBytes is the damaged file data that the check has repaired from other replicas.
	// LostBytes is the damaged file data that no other replica could supply.
	RepairedBytes uint64 `json:"repaired_bytes,omitempty"`
	LostBytes     uint64 `json:"lost_bytes,omitempty"`
}

// CheckResult is the outcome of comparing a volume's replicas.
type CheckResult struct {
	Volume string `json:"volume"`
	// Equal is set if all replicas have the same state, and all of their data is intact now.
	Equal    bool            `json:"equal"`
	Replicas []ReplicaDigest `json:"replicas"`
	// Missing lists the nodes that could not be queried.
	Missing []string `json:"missing,omitempty"`
	// LostFiles lists files with blocks that no replica has intact, up to MaxLostFiles.
	LostFiles []LostFile `json:"lost_files,omitempty"`
}

// Damaged returns the nodes whose replicas could not be read.
func (c *CheckResult) Damaged() []string {
	var nodes []string
	for _, r := range c.Replicas {
		if r.Damaged {
			nodes = append(nodes, r.Node)
		}
	}
	return nodes
}

// Lost reports whether a replica has damaged file data that could not be repaired.
func (c *CheckResult) Lost() bool {
	return slices.ContainsFunc(c.Replicas, func(r ReplicaDigest) bool { return r.LostBytes > 0 })
}

// ReplicateRequest asks to move a volume off the storage of its failover group.
type ReplicateRequest struct {
	Copies int `json:"copies"`
}

// ReplicateResult describes a volume that was moved off the storage of its failover group.
type ReplicateResult struct {
	Volume string `json:"volume"`
	Node   string `json:"node"` // holds the first replica
	Kept   string `json:"kept"` // the directory on the group's storage that receives the old files
}

// TransferResult is the outcome of a planned leadership transfer.
type TransferResult struct {
	Volume  string  `json:"volume"`
	From    string  `json:"from"`
	To      string  `json:"to"`
	Seconds float64 `json:"seconds"`
}

// Volume combines a volume's configuration and status.
type Volume struct {
	Spec   config.VolumeSpec `json:"spec"`
	ID     uint32            `json:"id"`
	Status *VolumeStatus     `json:"status,omitempty"`
	// Mounts holds the command that mounts each export, in the order of the exports.
	Mounts []string `json:"mounts,omitempty"`
}

// VolumeOptions control how a volume is read.
type VolumeOptions struct {
	// Wait waits up to a minute until the volume is served as configured and its addresses respond.
	Wait bool `json:"wait,omitempty"`
}

// VolumeRequest creates a volume or replaces its configuration.
type VolumeRequest struct {
	// Spec is the whole configuration. A replacement removes the exports that it does not list.
	Spec config.VolumeSpec `json:"spec"`
	// Base is the revision that a replacement is based on. 0 means any.
	Base uint64 `json:"base,omitempty"`
	// Force skips the checks that some node could serve a new address, and that all can use the
	// repository of a new or changed backup job.
	Force bool `json:"force,omitempty"`
	// TakeOver names a backup job that continues the repository of another job, volume or cluster.
	// It applies only to a replacement.
	TakeOver string `json:"take_over,omitempty"`
	// Confirm lets a job continue a repository that has backups which the job will not keep.
	Confirm bool `json:"confirm,omitempty"`
	// DryRun runs the checks but changes nothing.
	DryRun bool `json:"dry_run,omitempty"`
}

// MoveRequest moves a volume or a failover group.
type MoveRequest struct {
	To string `json:"to,omitempty"` // the node; omitted means the best one
}

// RepairRequest compares a volume's copies and rebuilds the wrong ones.
type RepairRequest struct {
	// Wrong is the node whose copy is wrong. Without it, only unreadable copies are rebuilt.
	Wrong string `json:"wrong,omitempty"`
	// Discard deletes the old copy immediately instead of setting it aside.
	Discard bool `json:"discard,omitempty"`
}

// Repair is the outcome of a RepairRequest.
type Repair struct {
	Steps []string    `json:"steps,omitempty"` // the actions taken
	Check CheckResult `json:"check"`           // the comparison afterward
}

// ReleaseRequest drops clients of a volume along with all their state.
type ReleaseRequest struct {
	// Client is a client's ID, or a machine's name or address for all its clients.
	Client string `json:"client"`
}
