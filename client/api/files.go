package api

import (
	"errors"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"holdfast/internal/cluster/right"
)

var (
	// OpFiles lists a page of a directory as it is now, in a snapshot or in a backup.
	OpFiles = public[FileListOptions, FileList]("GET /v1/volumes/{volume}/files", right.Files, Costly, Newer)
	// OpFileVersions lists the earlier versions of a file or a directory, and finds its removal.
	OpFileVersions = public[FileVersionOptions, FileVersions]("GET /v1/volumes/{volume}/files/versions",
		right.Files, Costly, Newer)
	// OpRestoreFile restores a file or a directory from a snapshot or a backup, in its place or
	// beside it. It deletes nothing. It goes on if the request ends, and an equal request joins it.
	OpRestoreFile = public[FileRestoreRequest, RestoredFile]("POST /v1/volumes/{volume}/files/restore",
		right.Files, Once, Newer, WithoutMajority)
	// OpRestores lists the running and the recent restores of a volume, newest first.
	OpRestores = public[None, []Restore]("GET /v1/volumes/{volume}/restores", right.Files, Newer)
	// OpCancelRestore stops a restore, and returns it once it has ended. It needs the right with
	// which that restore was started.
	OpCancelRestore = public[CancelRestoreRequest, Restore]("POST /v1/volumes/{volume}/restores/cancel",
		right.Files, Newer, WithoutMajority)
)

// The default and the maximum of FileListOptions.Limit.
const (
	DefaultFileEntries = 1000
	MaxFileEntries     = 10_000
)

// The values of FileEntry.Kind.
const (
	FileRegular   = "file"
	FileDirectory = "directory"
	FileSymlink   = "symlink"
	FileOther     = "other"
)

// QuotePath returns a path in a form that JSON can hold. As in the audit log, one that is not valid
// UTF-8 becomes a quoted string with \x escapes.
func QuotePath(path string) string {
	if utf8.ValidString(path) {
		return path
	}
	return strconv.Quote(path)
}

// UnquotePath is the inverse of QuotePath for an absolute path.
func UnquotePath(text string) string {
	if path, err := strconv.Unquote(text); err == nil && strings.HasPrefix(text, `"`) {
		return path
	}
	return text
}

// FileListOptions select a page of a directory. By default, it has the current files.
type FileListOptions struct {
	// Path is the directory's path in the volume, which starts with that of its export.
	Path string `json:"path,omitzero"`
	// Snapshot is the name of a snapshot to look in.
	Snapshot string `json:"snapshot,omitzero"`
	// Job is a backup job to look in. With a backup, it may be omitted if the volume has only one.
	Job string `json:"job,omitzero"`
	// Backup is the name of one of the job's backups. The default is the newest.
	Backup string `json:"backup,omitzero"`
	// Deleted adds to the current files the names that only snapshots have.
	Deleted bool `json:"deleted,omitzero"`
	// Match selects the names that contain this text, in upper or lower case.
	Match string `json:"match,omitzero"`
	// After is the value of "next" in the previous page.
	After string `json:"after,omitzero"`
	// Limit is the number of entries in a page: 1,000 by default, and at most 10,000.
	Limit uint64 `json:"limit,omitzero"`
}

// FileList is a page of a directory.
type FileList struct {
	Path   string `json:"path"`
	Export string `json:"export"`
	// Parent is absent for the top directory of the export.
	Parent string `json:"parent,omitzero"`
	// Entries is sorted by name, but a later page may have earlier names.
	Entries []FileEntry `json:"entries"`
	// Next is set if there may be more entries, even if this page is short or empty.
	Next string `json:"next,omitzero"`
}

// FileEntry describes a file. Clients choose its name, which must be escaped for display.
type FileEntry struct {
	// Name is only for display. Bytes that are not valid UTF-8 are replaced.
	Name string `json:"name"`
	// Path identifies the file in requests. If it is not valid UTF-8, it is a quoted string with \x
	// escapes.
	Path string `json:"path"`
	// Kind is file, directory, symlink or other.
	Kind     string    `json:"kind"`
	Size     uint64    `json:"size"`
	Modified time.Time `json:"modified"`
	UID      uint32    `json:"uid"`
	GID      uint32    `json:"gid"`
	Mode     uint32    `json:"mode"`
	// Deleted means that only snapshots have the name. Snapshot is then the newest of them.
	Deleted  bool   `json:"deleted,omitzero"`
	Snapshot string `json:"snapshot,omitzero"`
}

// FileVersionOptions select a file or a directory.
type FileVersionOptions struct {
	// Path is its path in the volume, which starts with that of its export.
	Path string `json:"path,omitzero"`
	// Backups also searches the backups of the volume's jobs, which takes longer.
	Backups bool `json:"backups,omitzero"`
}

// FileVersions is the history of a path.
type FileVersions struct {
	Path   string `json:"path"`
	Export string `json:"export"`
	// Current is absent if nothing has the path now.
	Current *FileEntry `json:"current,omitzero"`
	// Versions starts with the newest. A directory has one for each snapshot and backup.
	Versions []FileVersion `json:"versions"`
	// Removal is the record of the operation that has taken the path away, if it is known.
	Removal *AuditRecord `json:"removal,omitzero"`
	// Audited means that the export has an audit log.
	Audited bool `json:"audited"`
	// Warnings says what could not be searched.
	Warnings []string `json:"warnings"`
}

// FileSource is a snapshot, or a backup of a job.
type FileSource struct {
	// Snapshot is the name of a snapshot of the file's export.
	Snapshot string `json:"snapshot,omitzero"`
	// Job is a backup job. With a backup, it may be omitted if the volume has only one.
	Job string `json:"job,omitzero"`
	// Backup is the name of one of the job's backups.
	Backup string `json:"backup,omitzero"`
}

// Title returns words such as "snapshot monday".
func (s FileSource) Title() string {
	switch {
	case s.Snapshot != "":
		return "snapshot " + s.Snapshot
	case s.Backup != "":
		return "backup " + s.Backup + " of job " + s.Job
	}
	return "the current files"
}

// FileVersion is an earlier state of a file, with the newest snapshot or backup that has it.
type FileVersion struct {
	FileSource
	// Time is that of the snapshot or the backup.
	Time     time.Time `json:"time"`
	Kind     string    `json:"kind"`
	Size     uint64    `json:"size"`
	Modified time.Time `json:"modified"`
	// Same means that the current file is known to be equal. It is never set for a directory.
	Same bool `json:"same"`
}

// FileRestoreRequest asks for an earlier version of a file or a directory. Without a snapshot or a
// backup, that is the newest version that differs from the present one. An existing directory is
// restored in place without one only if it has just one earlier version.
type FileRestoreRequest struct {
	// Path is the path in the volume, which starts with that of the export.
	Path string `json:"path,omitzero"`
	FileSource
	// Beside restores it under a new name in the same directory.
	Beside bool `json:"beside,omitzero"`
	// Replace makes the path what it was. Directories that exist stay, and so do unchanged files.
	// Changed and newer files are set aside.
	Replace bool `json:"replace,omitzero"`
	// Only is like Replace, but leaves newer files alone. With "missing", it restores only what is
	// missing, and with "changed" also what has changed.
	Only string `json:"only,omitzero"`
	// DryRun only says what would be done.
	DryRun bool `json:"dry_run,omitzero"`
}

// The values of FileRestoreRequest.Only.
const (
	OnlyMissing = "missing"
	OnlyChanged = "changed"
)

// RestoredFile is the result of restoring a file or a directory.
type RestoredFile struct {
	// Path is where it is. Something incomplete from a damaged backup never gets its own name.
	Path string `json:"path"`
	// Kind is as in a FileEntry.
	Kind string `json:"kind,omitzero"`
	// Kept is the new path of what was replaced. For a directory, the displaced files are below it.
	Kept string `json:"kept,omitzero"`
	FileSource
	// Files includes directories, and Bytes leaves out holes.
	Files uint64 `json:"files"`
	Bytes uint64 `json:"bytes"`
	// Unchanged counts the files that were left as they are, and SetAside those that have lost
	// their names. Skipped counts the paths that could not be restored, which have warnings.
	Unchanged uint64 `json:"unchanged,omitzero"`
	SetAside  uint64 `json:"set_aside,omitzero"`
	Skipped   uint64 `json:"skipped,omitzero"`
	BackupLosses
	Warnings []string `json:"warnings"`
}

// Err returns an error if the restore is incomplete.
func (r *RestoredFile) Err() error {
	switch {
	case !r.Complete:
		return errors.New("the restore is incomplete: `holdfast backup verify` shows whether another backup is intact")
	case r.Skipped > 0:
		return errors.New("the restore is incomplete: its warnings say which paths were left out, and what to do")
	}
	return nil
}

// The values of Restore.Kind.
const (
	RestoreOfFile   = "file"      // OpRestoreFile
	RestoreOfBackup = "backup"    // OpRestoreBackup
	RestoreOfVolume = "take-over" // OpTakeOver
)

// The values of Restore.State.
const (
	RestoreRunning  = "running"
	RestoreDone     = "done"
	RestoreFailed   = "failed"
	RestoreCanceled = "canceled"
)

// Restore is a restore that is running or has ended. Its long texts and lists are shortened.
type Restore struct {
	ID     string `json:"id"`
	Volume string `json:"volume"`
	// Kind is file, backup or take-over.
	Kind string `json:"kind"`
	// Path is what is being restored.
	Path string `json:"path"`
	// By is the user that has started it.
	By string `json:"by"`
	// State is running, done, failed or canceled.
	State   string    `json:"state"`
	Started time.Time `json:"started"`
	// Ended is absent while it runs, and if a failover has interrupted it.
	Ended time.Time `json:"ended,omitzero"`
	// Progress describes how far a running restore has got.
	Progress string `json:"progress,omitzero"`
	// Error says why it has failed or is incomplete, and what to do.
	Error string `json:"error,omitzero"`
	// File is the result for the kind file, and Backup that for the other kinds.
	File   *RestoredFile   `json:"file,omitzero"`
	Backup *RestoredBackup `json:"backup,omitzero"`
}

// CancelRestoreRequest selects a restore.
type CancelRestoreRequest struct {
	// ID is that in the list of restores.
	ID string `json:"id,omitzero"`
}
