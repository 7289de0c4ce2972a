package api

import (
	"strconv"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpHealth returns a volume's free space and redundancy, as its leader sees them.
	OpHealth = public[None, Health]("GET /v1/volumes/{volume}/health", right.Read, Costly, Provisioning)
	// OpExports lists a volume's exports.
	OpExports = public[None, []config.Export]("GET /v1/volumes/{volume}/exports", right.Read, Provisioning)
	// OpExport returns one export, as a request that would leave it unchanged.
	OpExport = public[PathOptions, ExportRequest]("GET /v1/volumes/{volume}/export", right.Read, Provisioning)
	// OpAddExport exports a directory. Without an audit setting, it gets that of the export in
	// which it lies; "none" declines that.
	OpAddExport = public[config.Export, Change]("POST /v1/volumes/{volume}/exports", right.Change, Provisioning)
	// OpOuterExport says which export a new one would lie in, and which clients it would shut out.
	OpOuterExport = public[OuterExportOptions, OuterExport]("GET /v1/volumes/{volume}/exports/outer", right.Read)
	// OpDeleteExport removes an export. Its files stay in the volume, unless they are to be
	// deleted.
	OpDeleteExport = public[ExportOptions, Change]("DELETE /v1/volumes/{volume}/exports", right.Change, Provisioning)
	// OpUpdateExport replaces an export's configuration: its clients, quotas and snapshot
	// schedule.
	OpUpdateExport = public[ExportRequest, Change]("PUT /v1/volumes/{volume}/exports", right.Change, Provisioning)
	// OpDatasets returns the usage and the quota of each export.
	OpDatasets = public[DatasetOptions, []Dataset]("GET /v1/volumes/{volume}/datasets",
		right.Read, Costly, Provisioning)
	// OpUsage returns the usage and the quota of each user and group in an export.
	OpUsage = public[UsageOptions, []OwnerUsage]("GET /v1/volumes/{volume}/usage", right.Read, Costly)
	// OpSnapshots lists snapshots and the space that they hold, by export and oldest first.
	OpSnapshots = public[SnapshotOptions, []Snapshot]("GET /v1/volumes/{volume}/snapshots",
		right.Read, Costly, Provisioning)
	// OpCreateSnapshot takes a snapshot of an export, or of all exports at one instant.
	OpCreateSnapshot = public[SnapshotRequest, []Snapshot]("POST /v1/volumes/{volume}/snapshots",
		right.Change, Provisioning, WithoutMajority)
	// OpDeleteSnapshots deletes snapshots. Their space is reclaimed in the background.
	OpDeleteSnapshots = public[DeleteSnapshotOptions, []Snapshot]("DELETE /v1/volumes/{volume}/snapshots",
		right.Change, Provisioning, WithoutMajority)
	// OpLockSnapshot protects a snapshot from deletion until a time.
	OpLockSnapshot = public[LockRequest, []Snapshot]("POST /v1/volumes/{volume}/snapshots/lock",
		right.Change, WithoutMajority)
	// OpRollback returns exports to the state of a snapshot, and keeps their previous state as
	// another.
	OpRollback = public[RollbackRequest, Rollback]("POST /v1/volumes/{volume}/snapshots/rollback",
		right.Change, WithoutMajority)
	// OpClone creates a writable export that shares the data of a snapshot.
	OpClone = public[CloneRequest, Change]("POST /v1/volumes/{volume}/snapshots/clone", right.Change, Provisioning)
	// OpDiff lists the paths that differ between a snapshot and another, or the current files.
	OpDiff = public[DiffOptions, Diff]("GET /v1/volumes/{volume}/snapshots/diff", right.Data)
)

// Usage is an amount of space. As a limit, zero means none.
type Usage struct {
	Bytes uint64 `json:"bytes"`
	Files uint64 `json:"files"`
}

// Fraction returns the larger of the fractions of the limit's bytes and files that are used.
func (u Usage) Fraction(limit Usage) float64 {
	return max(fraction(u.Bytes, limit.Bytes), fraction(u.Files, limit.Files))
}

func fraction(used, limit uint64) float64 {
	if limit == 0 {
		return 0
	}
	return float64(used) / float64(limit)
}

// DeletedClaimMark is the name of the snapshot with which a provisioner marks the files of a
// deleted claim, to delete them with the claim's last snapshot. They cannot be exported meanwhile.
const DeletedClaimMark = "csi-claim-deleted"

// Dataset is the files of an export, without those of separate exports nested in it. It remains
// after the export is removed. An export that is only an access rule within another has none.
type Dataset struct {
	Path     string `json:"path"`
	Exported bool   `json:"exported"`
	Used     Usage  `json:"used"` // without snapshots
	Limit    Usage  `json:"limit"`
	// Counting is set while Used is incomplete, because an export was just added or removed.
	Counting  bool `json:"counting,omitempty"`
	Snapshots int  `json:"snapshots"`
	// SnapshotBytes is the space that only snapshots hold.
	SnapshotBytes uint64 `json:"snapshot_bytes"`
	Mirror        bool   `json:"mirror,omitempty"`
	// Problem says why the dataset's extent differs from its export's, and what to do.
	Problem string `json:"problem,omitempty"`
	// Operation is set during a rollback, a clone, a restore or the update of a mirror.
	Operation *DatasetOperation `json:"operation,omitempty"`
	// Receiving is "copy" or "restore" while one is running that writes to the dataset.
	Receiving cause.Transfer `json:"receiving,omitempty"`
}

// DatasetOperation is the progress of a background operation on a dataset.
type DatasetOperation struct {
	Kind string `json:"kind"` // rollback, clone or receive
	ID   string `json:"id"`
	Done Usage  `json:"done"`
	// Stalled says why the operation cannot continue for now.
	Stalled string `json:"stalled,omitempty"`
	// Cause is the cause of Stalled.
	Cause Cause `json:"cause,omitzero"`
}

// DatasetOptions select datasets.
type DatasetOptions struct {
	Path string `json:"path,omitempty"` // omitted means all
	// Below selects all datasets at or below Path, which need not exist.
	Below bool `json:"below,omitempty"`
}

// OwnerUsage is what one user or Unix group stores in an export.
type OwnerUsage struct {
	Kind  string `json:"kind"` // user or group
	ID    uint32 `json:"id"`
	Used  Usage  `json:"used"`
	Limit Usage  `json:"limit"`
	// Omitted is set in the last entry if the export has more than 100,000 owners. It counts those
	// that are left out, which use the least space.
	Omitted int `json:"omitted,omitempty"`
}

// The values of OwnerUsage.Kind.
const (
	OwnerUser  = "user"
	OwnerGroup = "group"
)

// UsageOptions select the export whose users and groups are listed.
type UsageOptions struct {
	Path string `json:"path"`
}

// PathOptions select one export.
type PathOptions struct {
	Path string `json:"path"`
}

// Health is the part of a volume's status that matters to the users of its exports.
type Health struct {
	// AvailableBytes is the space that clients can still use. Quotas reserve none of it.
	AvailableBytes uint64 `json:"available_bytes"`
	// Copies is the configured number of copies, and Complete the number that are in sync.
	Copies   int `json:"copies"`
	Complete int `json:"complete"`
	// Lagging lists the members that do not respond or are not in sync.
	Lagging []string `json:"lagging,omitempty"`
	// LostFiles lists files with blocks that no replica has intact, up to MaxLostFiles.
	LostFiles []LostFile `json:"lost_files,omitempty"`
	// NFS4Root is the export that NFSv4 clients see as /, if any.
	NFS4Root string `json:"nfs4_root,omitempty"`
}

// ExportRequest replaces the configuration of an export.
type ExportRequest struct {
	Export config.Export `json:"export"`
	// Base is the revision that the change is based on. 0 means any.
	Base uint64 `json:"base,omitempty"`
	// DryRun runs the checks and lists the changes, but changes nothing.
	DryRun bool `json:"dry_run,omitzero"`
	// New makes the dry run that of AddExport. It requires DryRun.
	New bool `json:"new,omitzero"`
}

// OuterExportOptions describe an export that is yet to be added.
type OuterExportOptions struct {
	Path string `json:"path"`
	// Clients are the matches of its client list. Invalid ones admit no client.
	Clients []string `json:"client,omitempty"`
}

// OuterExport is the export in which a new one would lie.
type OuterExport struct {
	Path string `json:"path,omitempty"` // omitted if there is none
	// ShutOut has the entries of its client list that the new export's list does not cover.
	ShutOut []config.Client `json:"shut_out,omitempty"`
}

// Snapshot is a read-only state of an export.
type Snapshot struct {
	Path string    `json:"path"`
	Name string    `json:"name"`
	Time time.Time `json:"time"`
	// Owner names the schedule, backup or mirror that manages the snapshot.
	Owner       string    `json:"owner,omitempty"`
	LockedUntil time.Time `json:"locked_until,omitzero"`
	Used        Usage     `json:"used"` // by the export at that time
	// UniqueBytes is the space that deleting this snapshot alone would free, and CumulativeBytes
	// the space that deleting it and all older ones would free. Both include data that clones
	// share.
	UniqueBytes     uint64 `json:"unique_bytes"`
	CumulativeBytes uint64 `json:"cumulative_bytes"`
	// Warning lists what remote callers may have set up before a lock. Only the first snapshot in
	// the response to a request that locks has it.
	Warning string `json:"warning,omitempty"`
}

// SnapshotOptions select snapshots.
type SnapshotOptions struct {
	Path string `json:"path,omitempty"` // omitted means all exports
	Name string `json:"name,omitempty"` // omitted means all snapshots
}

// SnapshotRequest takes a snapshot.
type SnapshotRequest struct {
	Path        string    `json:"path,omitempty"` // omitted means all exports, at one instant
	Name        string    `json:"name,omitempty"` // the default is the time in UTC
	LockedUntil time.Time `json:"locked_until,omitzero"`
	// ForClone marks a snapshot that a program takes only to clone it. Clients cannot see it.
	ForClone bool `json:"for_clone,omitempty"`
}

// DeleteSnapshotOptions select the snapshots to delete.
type DeleteSnapshotOptions struct {
	Path string `json:"path,omitempty"` // omitted means all exports that have the snapshot
	Name string `json:"name"`
	// Older also deletes all older snapshots of the same exports.
	Older bool `json:"older,omitempty"`
}

// LockRequest protects a snapshot from deletion. A lock can be extended, but not shortened.
type LockRequest struct {
	Path  string    `json:"path,omitempty"` // omitted means all exports that have the snapshot
	Name  string    `json:"name"`
	Until time.Time `json:"until"`
}

// RollbackRequest returns exports to the state of a snapshot.
type RollbackRequest struct {
	Path string `json:"path,omitempty"` // omitted means all exports that have the snapshot
	Name string `json:"name"`
}

// Rollback is the outcome of a RollbackRequest.
type Rollback struct {
	Paths []string `json:"paths"`
	// Undo names the snapshot of the state before the rollback.
	Undo string `json:"undo"`
}

// CloneRequest creates a writable export from a snapshot.
type CloneRequest struct {
	Path string `json:"path"`
	Name string `json:"name"`
	To   string `json:"to"` // the new export's path, in the same volume
	// Clients is the new export's client list. The default is that of the export at Path.
	Clients []config.Client `json:"clients,omitempty"`
	// Quota, Limit, Audit and Claim are those of the new export. Without an audit setting, it
	// gets that of its source or of the export in which it lies; "none" declines that.
	Quota config.Quota     `json:"quota,omitzero"`
	Limit config.RateLimit `json:"limit,omitzero"`
	Audit string           `json:"audit,omitempty"`
	Claim config.Claim     `json:"claim,omitzero"`
}

// DiffOptions select two states of an export.
type DiffOptions struct {
	Path string `json:"path"`
	From string `json:"from"`         // a snapshot's name
	To   string `json:"to,omitempty"` // omitted means the current files
	// Limit is the maximum number of differences: 10,000 by default, and 1,000,000 at most.
	Limit uint64 `json:"limit,omitempty"`
}

// Diff lists the differences between two states of an export, sorted by path.
type Diff struct {
	Differences []Difference `json:"differences"`
	More        bool         `json:"more,omitempty"` // others were omitted
}

// Difference is a path that differs between two states of an export.
type Difference struct {
	Kind      string `json:"kind"` // added, removed, modified or renamed
	Path      string `json:"path"` // relative to the export
	OldPath   string `json:"old_path,omitempty"`
	Directory bool   `json:"directory,omitempty"`
}

// DatasetSummary is the part of a volume's status that describes its exports' contents. It is a few
// seconds old, and its lists have at most MaxSummarized entries.
type DatasetSummary struct {
	Snapshots int `json:"snapshots"`
	// SnapshotBytes is the space that only snapshots hold.
	SnapshotBytes uint64 `json:"snapshot_bytes"`
	// Largest lists the exports that store the most.
	Largest []QuotaUse `json:"largest,omitempty"`
	// LargestUsers lists the users who store the most in those exports, while space is short.
	LargestUsers []QuotaUse `json:"largest_users,omitempty"`
	// ExportQuotas and OwnerQuotas list the quotas that are fullest. NearLimit counts all that are
	// used to QuotaWarning or more.
	ExportQuotas []QuotaUse `json:"export_quotas,omitempty"`
	OwnerQuotas  []QuotaUse `json:"owner_quotas,omitempty"`
	NearLimit    int        `json:"near_limit,omitempty"`
	// Problems, Stalled and Unscheduled list the exports with a Dataset.Problem, with a stalled
	// operation, and whose scheduled snapshots fail.
	Problems    []ExportTrouble `json:"problems,omitempty"`
	Stalled     []ExportTrouble `json:"stalled,omitempty"`
	Unscheduled []ExportTrouble `json:"unscheduled,omitempty"`
	// CopyingFrom is the old server, while a pass of `holdfast switch copy` is running.
	CopyingFrom string `json:"copying_from,omitempty"`
	// Reclaim names snapshots whose deletion ends the alert about space, or else eases the
	// shortage.
	Reclaim *Reclaim `json:"reclaim,omitempty"`
}

const (
	// MaxSummarized limits the lists of a DatasetSummary.
	MaxSummarized = 10
	// MaxStatusExports limits VolumeStatus.Exports.
	MaxStatusExports = 100
	// QuotaWarning is the fraction of a limit from which an alert is raised.
	QuotaWarning = 0.9
)

// OverWarning returns the bytes by which used must fall to be below QuotaWarning of a limit, or 0.
func OverWarning(used, limit uint64) uint64 {
	threshold := uint64(QuotaWarning * float64(limit))
	if limit == 0 || used < threshold {
		return 0
	}

	// Usage right at the threshold still raises the alert, so one more byte has to go.
	return used - threshold + 1
}

// QuotaUse is the usage and the limit of an export, or of a user or group in it.
type QuotaUse struct {
	Path  string `json:"path"`
	Claim string `json:"claim,omitempty"` // the export's claim; only in ExportQuotas
	Kind  string `json:"kind,omitempty"`  // user or group; omitted for the whole export
	ID    uint32 `json:"id,omitempty"`
	Name  string `json:"name,omitzero"` // the owner's, if the responding node knows it
	Used  Usage  `json:"used"`
	Limit Usage  `json:"limit"`
}

// Owner returns words such as "user 1000", or "user alice" if the name is known.
func (q *QuotaUse) Owner() string {
	if q.Name != "" {
		return q.Kind + " " + Printable(q.Name)
	}
	return q.Kind + " " + strconv.FormatUint(uint64(q.ID), 10)
}

// ExportTrouble is something that fails in an export.
type ExportTrouble struct {
	Path   string `json:"path"`
	Detail string `json:"detail"`
	Cause
}

// Reclaim names a snapshot whose deletion frees space.
type Reclaim struct {
	Path string `json:"path"`
	Name string `json:"name"`
	// Older is the number of older snapshots that must be deleted with it.
	Older int    `json:"older,omitempty"`
	Bytes uint64 `json:"bytes"`
}

// ExportOptions control the removal of an export.
type ExportOptions struct {
	Path string `json:"path"`
	// DeleteData also deletes the files and snapshots at and below Path. The export may have been
	// removed earlier.
	DeleteData bool `json:"delete_data,omitempty"`
}
