package api

import (
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/right"
)

var (
	// OpBackups lists the backups of a job, oldest first.
	OpBackups = public[BackupListOptions, []Backup]("GET /v1/volumes/{volume}/backups", right.Read, Costly)
	// OpRunBackup makes a backup now, and waits until it is complete.
	OpRunBackup = public[BackupRequest, Backup]("POST /v1/volumes/{volume}/backups", right.Change, WithoutMajority)
	// OpVerifyBackup reads and checks a repository, or one backup in it. The result lists any
	// damage.
	OpVerifyBackup = public[BackupSource, Verification]("POST /v1/volumes/{volume}/backups/verify",
		right.Data, WithoutMajority)
	// OpRestoreBackup restores exports, a directory or a file from a backup, without replacing any
	// file. The result lists what damage has cost. It goes on if the request ends.
	OpRestoreBackup = public[BackupRestoreRequest, RestoredBackup]("POST /v1/volumes/{volume}/backups/restore",
		right.Data, WithoutMajority)
	// OpBackUpCopy makes a full backup of the responding node's copy, without a job.
	OpBackUpCopy = public[CopyBackupRequest, CopyBackup]("POST /v1/volumes/{volume}/backups/copy",
		right.Data, WithoutMajority)
	// OpTakeOver creates a volume from a backup, in place of the permanently lost original, whose
	// clients keep their mounts.
	OpTakeOver = public[TakeOverRequest, RestoredBackup]("POST /v1/volumes/{volume}/backups/take-over", right.Data)
	// OpChangeBackupKey replaces the key of a job and its repository, without writing the data
	// again. Repeating it finishes an interrupted change.
	OpChangeBackupKey = public[BackupKeyRequest, ChangedKey]("POST /v1/volumes/{volume}/backups/key", right.Data)
	// OpChangeRepositoryKey has the responding node replace the key of a repository without a job.
	OpChangeRepositoryKey = public[RepositoryKeyRequest, ChangedKey]("POST /v1/backups/key",
		right.Data, WithoutMajority)
	// OpMirror sends a mirror's changes now, or makes this side writable or read-only.
	OpMirror = public[MirrorRequest, MirrorResult]("POST /v1/volumes/{volume}/mirror", right.Change, WithoutMajority)
)

// JobState is what a backup job and a mirror have in common.
type JobState struct {
	// Newest is the time of the snapshot that was last copied completely. It is absent if there is
	// none, or if the other side has not responded since the volume got its leader.
	Newest time.Time `json:"newest,omitzero"`
	// Age is the time since Newest, or else since the job has been trying. MaxAge raises an alert.
	Age    time.Duration `json:"age_ns"`
	MaxAge time.Duration `json:"max_age_ns"`
	// Progress describes the running transfer.
	Progress string `json:"progress,omitempty"`
	// Remaining is the estimated time until the running transfer ends. It is absent in the first
	// seconds, and on the read-only side of a mirror.
	Remaining float64 `json:"remaining_seconds,omitempty"`
	// Error says why the last attempt failed, and FailingFor is the time since the first such
	// attempt.
	Error      string        `json:"error,omitempty"`
	FailingFor time.Duration `json:"failing_ns,omitempty"`
	// Cause is the cause of Error.
	Cause Cause `json:"cause,omitzero"`
	// SentBytes is the file data that this leader has sent or received, before compression.
	SentBytes uint64 `json:"sent_bytes"`
}

// BackupStatus is the state of a backup job.
type BackupStatus struct {
	Name     string `json:"name"`
	Location string `json:"location"`
	// Damaged means that Error is damage in the repository.
	Damaged bool `json:"damaged,omitempty"`
	// LockedUntil is the time up to which the job has locked the newest backup.
	LockedUntil time.Time `json:"locked_until,omitzero"`
	JobState
}

// RestoreStatus is the state of a running restore.
type RestoreStatus struct {
	// Export is the export of the backup that is being read.
	Export string `json:"export"`
	// Progress describes how far the whole restore has got.
	Progress string `json:"progress"`
	// Remaining is the estimated time until it ends. It is absent until its size is known.
	Remaining float64 `json:"remaining_seconds,omitempty"`
}

// MirrorStatus is the state of one side of a mirror. Its Age is the lag.
type MirrorStatus struct {
	Export string `json:"export"`
	// ReadOnly is set on the side that receives changes.
	ReadOnly bool `json:"read_only"`
	JobState
}

// Backup describes a complete backup.
type Backup struct {
	Name string    `json:"name"`
	Time time.Time `json:"time"`
	// Files and Bytes are the usage of its exports. AddedBytes is what it added to the repository.
	Files      uint64 `json:"files"`
	Bytes      uint64 `json:"bytes"`
	AddedBytes uint64 `json:"added_bytes"`
	// Omitted lists the exports that it lacks, although they lie in one of its exports or the job
	// names none: mirrors, exports that were being restored or cloned, and unlisted ones.
	Omitted []string `json:"omitted,omitempty"`
	// Damaged means that its job has found it damaged, and has not verified it as intact since.
	Damaged bool `json:"damaged,omitempty"`
	// AsIs means that it was made from a copy that may have been out of date. It has all data that
	// was acknowledged before Time.
	AsIs bool `json:"as_is,omitempty"`
	// LockedUntil is the time up to which its job has locked all its objects.
	LockedUntil time.Time `json:"locked_until,omitzero"`
}

// CopyBackupRequest asks a node for a backup of its copy.
type CopyBackupRequest struct {
	Repository config.Repository `json:"repository"`
	// AsIs reads the copy without a leader, although it may be out of date.
	AsIs bool `json:"as_is,omitempty"`
	// Kept is the directory of a replaced copy to read instead.
	Kept string `json:"kept,omitempty"`
}

// CopyBackup is the backup of one node's copy.
type CopyBackup struct {
	Backup
	// LostBytes is the file data that was unreadable. A verification lists the files.
	LostBytes uint64 `json:"lost_bytes,omitempty"`
}

// TakeOverRequest asks for a volume that replaces the one in a backup.
type TakeOverRequest struct {
	Repository config.Repository `json:"repository"`
	// Backup is the backup's name. The default is the newest.
	Backup string `json:"backup,omitempty"`
	// Spec replaces the settings in the backup. Backup jobs and mirrors are left out of either.
	Spec *config.VolumeSpec `json:"spec,omitempty"`
	// Force restores even if no node could serve the volume now, or it seems not to fit.
	Force bool `json:"force,omitempty"`
}

// BackupListOptions select a backup job.
type BackupListOptions struct {
	// Job may be omitted if the volume has only one.
	Job string `json:"job,omitempty"`
}

// BackupRequest asks for a backup now.
type BackupRequest struct {
	// Job may be omitted if the volume has only one.
	Job string `json:"job,omitempty"`
	// Full sends everything again, so that the backup shares nothing with earlier ones.
	Full bool `json:"full,omitempty"`
}

// BackupKeyRequest asks for a new key for a backup job.
type BackupKeyRequest struct {
	// Job may be omitted if the volume has only one.
	Job string `json:"job,omitzero"`
	// NewKeyFile is a stored secret (secret:NAME), or a file in /etc/holdfast/secrets on
	// each data node.
	NewKeyFile string `json:"new_key_file,omitzero" stored:"backup-key"`
}

// RepositoryKeyRequest asks for a new key for a repository without a job.
type RepositoryKeyRequest struct {
	// Repository names the old key.
	Repository config.Repository `json:"repository,omitzero"`
	// NewKeyFile is a stored secret (secret:NAME), or a file in /etc/holdfast/secrets on
	// the responding node.
	NewKeyFile string `json:"new_key_file,omitzero" stored:"backup-key"`
	// Force accepts the repository of a job, which can then no longer open it.
	Force bool `json:"force,omitzero"`
}

// ChangedKey is the result of changing a repository's key.
type ChangedKey struct {
	Location string `json:"location,omitzero"`
	KeyFile  string `json:"key_file,omitzero"`
	// Already means that an earlier request has made the change.
	Already bool `json:"already,omitzero"`
	// Warnings names the jobs that still use the old key file, and the nodes that were not checked.
	Warnings []string `json:"warnings,omitzero"`
}

// BackupSource selects a backup.
type BackupSource struct {
	// Job may be omitted if the volume has only one. Repository replaces it for the backups of
	// another volume or cluster.
	Job        string            `json:"job,omitempty"`
	Repository config.Repository `json:"repository,omitzero"`
	// Backup is the backup's name. A restore defaults to the newest, and a verification to all.
	Backup string `json:"backup,omitempty"`
}

// Verification is the result of reading a repository.
type Verification struct {
	// Intact means that Damage is empty.
	Intact bool `json:"intact"`
	// Objects and Bytes count the catalogs, manifests and packs that were read.
	Objects uint64 `json:"objects"`
	Bytes   uint64 `json:"bytes"`
	// Damage describes the damaged objects. One that has an intact spare copy causes no loss.
	Damage  []string         `json:"damage"`
	Backups []VerifiedBackup `json:"backups"`
}

// BackupLoss is a part of a backup that cannot be read.
type BackupLoss struct {
	Path string `json:"path"`
	// Kind is "file" for a file or a whole directory, "entries" for some names in a directory, or
	// "data" for the Bytes at Offset, which are zeros after a restore.
	Kind   string `json:"kind"`
	Offset uint64 `json:"offset,omitempty"`
	Bytes  uint64 `json:"bytes,omitempty"`
}

// BackupLosses lists what damage has cost.
type BackupLosses struct {
	// Complete means that nothing is lost.
	Complete bool `json:"complete"`
	// Lost has up to 100,000 entries in a response, and Unlisted counts the others.
	Lost     []BackupLoss `json:"lost,omitempty"`
	Unlisted uint64       `json:"unlisted,omitempty"`
}

// VerifiedBackup is a backup that was read completely.
type VerifiedBackup struct {
	Backup
	BackupLosses
	Exports []string `json:"exports"`
	// ReadNames and ReadBytes count the names and the file data that a restore would create.
	ReadNames uint64 `json:"read_names"`
	ReadBytes uint64 `json:"read_bytes"`
}

// BackupRestoreRequest asks for files from a backup. Repeating it continues an interrupted restore.
type BackupRestoreRequest struct {
	BackupSource
	// Path is an export, a directory or a file of the backup. The default is all its exports.
	Path string `json:"path,omitempty"`
	// To is where Path is restored; the default is Path. It must not exist, or be an empty export.
	To string `json:"to,omitempty"`
}

// RestoredBackup is the result of a restore.
type RestoredBackup struct {
	Backup
	BackupLosses
	// Paths lists what was restored, and Unexported those of them that lie in no export.
	Paths      []string `json:"paths"`
	Unexported []string `json:"unexported,omitempty"`
	// Missing lists the exports in the destination that the backup lacks.
	Missing []string `json:"missing,omitempty"`
	// Warnings names the protections that the files lack in their new place.
	Warnings []string `json:"warnings,omitempty"`
}

// RepositoryCheck asks a node whether it could run a backup job.
type RepositoryCheck struct {
	Volume string        `json:"volume"`
	Job    config.Backup `json:"job"`
	// Probe identifies an object that the node writes if First is set, and must find otherwise.
	// Remove deletes it again.
	Probe  string `json:"probe"`
	First  bool   `json:"first,omitempty"`
	Remove bool   `json:"remove,omitempty"`
	// TakeOver accepts another job's repository, and with Remove gives it to this job.
	TakeOver bool `json:"take_over,omitempty"`
	// Confirm accepts that existing backups expire.
	Confirm bool `json:"confirm,omitempty"`
	// Create, with First, creates a missing directory where that is safe. Abandon, with Remove,
	// deletes it again.
	Create  bool `json:"create,omitempty"`
	Abandon bool `json:"abandon,omitempty"`
}

// MirrorAction is an operation on a mirror.
type MirrorAction string

// The values of MirrorAction.
const (
	MirrorSync    MirrorAction = "sync"    // send the changes now
	MirrorPromote MirrorAction = "promote" // make the export writable
	MirrorDemote  MirrorAction = "demote"  // make it read-only, and send its last changes
)

// MirrorRequest asks for an operation on a mirror.
type MirrorRequest struct {
	Export string `json:"export"`
	// Action is sync, promote or demote.
	Action MirrorAction `json:"action"`
	// Force promotes although the other side is writable or has newer changes, or demotes although
	// the other side does not respond.
	Force bool `json:"force,omitempty"`
}

// MirrorResult is the result of an operation on a mirror.
type MirrorResult struct {
	MirrorStatus
	// Note says what the operation means for the data.
	Note string `json:"note,omitempty"`
}

// The values of BackupLoss.Kind for a partial loss.
const (
	LostEntries = "entries"
	LostData    = "data"
)
