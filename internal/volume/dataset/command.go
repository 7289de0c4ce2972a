package dataset

import (
	"encoding/json"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/predecessor"
)

// Command is an administrator's operation on datasets, and the payload of an EntryDataset. Exactly
// one field besides By is set. A refused command may still have prepared for a retry, for example
// by starting the check for hard links or by abandoning a transfer. If a command is repeated after
// its reply was lost, it succeeds again or fails with cause.NotFound. Times are Unix nanoseconds.
type Command struct {
	// By is the administrator who has asked for the command, for the audit log.
	By string `json:"by,omitempty"`

	CreateSnapshot *CreateSnapshot `json:"createSnapshot,omitempty"`
	DeleteSnapshot *DeleteSnapshot `json:"deleteSnapshot,omitempty"`
	LockSnapshot   *LockSnapshot   `json:"lockSnapshot,omitempty"`
	Unlock         *Unlock         `json:"unlock,omitempty"`
	Rollback       *Rollback       `json:"rollback,omitempty"`
	Clone          *Clone          `json:"clone,omitempty"`
	Destroy        *Destroy        `json:"destroy,omitempty"`
	SetMirror      *SetMirror      `json:"setMirror,omitempty"`
	BeginTransfer  *BeginTransfer  `json:"beginTransfer,omitempty"`
	FinishTransfer *FinishTransfer `json:"finishTransfer,omitempty"`
	Graft          *Graft          `json:"graft,omitempty"`
	Merge          *Merge          `json:"merge,omitzero"`
	SetPredecessor *SetPredecessor `json:"setPredecessor,omitempty"`
	// SetStage ends the grace period (Switched), retires the old handles (Retired), or gives the
	// clients back unless one has written (Withdrawn).
	SetStage predecessor.Stage `json:"setStage,omitempty"`
	// SetRestores replaces the records of recent restores, which the volume only carries from one
	// leader to the next. It needs clusterversion.RestoresInPlace.
	SetRestores json.RawMessage `json:"setRestores,omitzero"`
	// SetBackups is like SetRestores for the records of the backup jobs' newest backups. It needs
	// clusterversion.RememberedBackups.
	SetBackups json.RawMessage `json:"setBackups,omitzero"`
}

// SetPredecessor records the server whose files are being copied into a new volume.
type SetPredecessor struct {
	Server predecessor.Server `json:"server"`
	// Switch ends the copy, and starts the grace period. The volume must have all its exports.
	Switch bool `json:"switch,omitempty"`
}

// CreateSnapshot takes a snapshot of several datasets at one instant.
type CreateSnapshot struct {
	// Paths lists the datasets. If it is empty, they are all exports except mirrors.
	Paths []string `json:"paths,omitempty"`
	schema.SnapshotSpec
}

// DeleteSnapshot deletes a snapshot. Its space is reclaimed in the background.
type DeleteSnapshot struct {
	Path string `json:"path"`
	Name string `json:"name"`
}

// LockSnapshot extends the lock of a snapshot. A lock cannot be shortened.
type LockSnapshot struct {
	Path  string `json:"path"`
	Name  string `json:"name"`
	Until int64  `json:"until"`
}

// Unlock ends the locks that have expired in some datasets. Nothing else ends a lock.
type Unlock struct {
	Paths []string `json:"paths"`
	// Now is a time that the clocks of a majority of the nodes have reached.
	Now int64 `json:"now"`
}

// Rollback returns a dataset to the state of a snapshot, and keeps all snapshots. The handles of
// all its files become stale. Clients wait until Dataset.Transfer is nil again. A transfer that a
// mirror is receiving is abandoned.
type Rollback struct {
	Path string `json:"path"`
	Name string `json:"name"`
	// Undo is the snapshot of the state before the rollback. Its ID is required, and becomes that
	// of the transfer. If it has no name, it is hidden and deleted at the end.
	Undo schema.SnapshotSpec `json:"undo"`
}

// Clone creates a dataset that shares the data of a snapshot. Clients wait until its
// Dataset.Transfer is nil.
type Clone struct {
	Path string `json:"path"`
	Name string `json:"name"`
	// To must not exist, or be an empty dataset. It need not be exported.
	To string `json:"to"`
	// ID becomes the ID of the transfer.
	ID string `json:"id"`
	// Part, if not 0, is the only file or directory to clone. It becomes the entry PartName of To.
	// It needs clusterversion.FileRestores.
	Part schema.Ino `json:"part,omitzero"`
}

// PartName is the name that Clone.Part has in the clone.
const PartName = "restored"

// Destroy deletes a directory with all its files, datasets and snapshots. No export may lie at or
// below it. The space is reclaimed in the background.
type Destroy struct {
	Path string `json:"path"`
	// Prepare deletes nothing. It keeps the dataset at Path apart from an enclosing export, and
	// closed to its clients, once the dataset's own export has been removed.
	Prepare bool `json:"prepare,omitempty"`
}

// SetMirror makes a dataset read-only, or writable again. A mirror that becomes writable in the
// middle of a transfer is first rolled back to Dataset.Matches.
type SetMirror struct {
	Path   string `json:"path"`
	Mirror bool   `json:"mirror"`
}

// BeginTransfer prepares a dataset for the changes of an EntryReceive. The clients of a mirror
// continue to see its previous state. Other clients wait.
type BeginTransfer struct {
	Path string `json:"path"`
	// ID identifies the transfer. Beginning a transfer that is in progress keeps its progress.
	ID string `json:"id"`
	// Base must be Dataset.Matches. If it is empty, Path must not exist or be an empty dataset. It
	// need not be exported.
	Base string `json:"base,omitempty"`
	// Mirror makes the dataset a mirror.
	Mirror bool `json:"mirror,omitempty"`
	// Copy begins a pass of the copy from the volume's predecessor. Path may then have files.
	Copy bool `json:"copy,omitempty"`
}

// FinishTransfer ends a transfer. The result is visible when Dataset.Transfer is nil.
type FinishTransfer struct {
	Path string `json:"path"`
	ID   string `json:"id"`
	// Cursor must be that of the last batch, which proves that all batches were applied.
	Cursor []byte `json:"cursor"`
	// Snapshot is taken of the result. A mirror requires it.
	Snapshot *schema.SnapshotSpec `json:"snapshot,omitempty"`
}

// Graft moves an entry from the top of a dataset without export and snapshots to a new path, whose
// directory must exist.
type Graft struct {
	Path string `json:"path"`
	Name string `json:"name"`
	To   string `json:"to"`
	// Place, if set, is used instead of To. It needs clusterversion.FileRestores.
	Place *Place `json:"place,omitzero"`
}

// Place is the destination of a Graft in a directory that users may be changing. Its names are
// bytes, because they need not be valid UTF-8.
type Place struct {
	Path []byte `json:"path,omitzero"`
	// Dir must be the directory of Path, so that no user can put another in its place.
	Dir schema.Ino `json:"dir,omitzero"`
	// Aside, if set, is the name that the file at Path gets at the same instant. It must be free.
	Aside []byte `json:"aside,omitzero"`
	// Source names the snapshot or the backup, for the audit log.
	Source string `json:"source,omitzero"`
}

// Destination returns the new path.
func (g *Graft) Destination() string {
	if g.Place != nil {
		return string(g.Place.Path)
	}
	return g.To
}

// Replaces reports whether the graft moves a file aside. g may be nil.
func (g *Graft) Replaces() bool { return g != nil && g.Place != nil && len(g.Place.Aside) > 0 }

// RemovesFiles reports whether the command may take the names of existing files.
func (c *Command) RemovesFiles() bool {
	return c.Rollback != nil || c.Destroy != nil || c.Graft.Replaces() || c.Merge.SetsAside()
}

// Describe returns the path that the command concerns, and what it does to it. The text is empty
// for a step that only prepares another.
func (c *Command) Describe() (path, text string) {
	switch {
	case c.CreateSnapshot != nil && len(c.CreateSnapshot.Paths) == 1:
		return c.CreateSnapshot.Paths[0], "take snapshot " + c.CreateSnapshot.Name
	case c.CreateSnapshot != nil:
		return "/", "take snapshot " + c.CreateSnapshot.Name
	case c.DeleteSnapshot != nil:
		return c.DeleteSnapshot.Path, "delete snapshot " + c.DeleteSnapshot.Name
	case c.LockSnapshot != nil:
		lock := c.LockSnapshot
		return lock.Path, "lock snapshot " + lock.Name + " until " + formatTime(lock.Until)
	case c.Rollback != nil:
		return c.Rollback.Path, "roll back to snapshot " + c.Rollback.Name
	case c.Clone != nil:
		return c.Clone.Path, "clone snapshot " + c.Clone.Name + " to " + c.Clone.To
	case c.Destroy != nil && !c.Destroy.Prepare:
		return c.Destroy.Path, "delete all files and snapshots"
	case c.SetMirror != nil && c.SetMirror.Mirror:
		return c.SetMirror.Path, "make it a mirror"
	case c.SetMirror != nil:
		return c.SetMirror.Path, "promote the mirror"
	case c.BeginTransfer != nil:
		return c.BeginTransfer.Path, "receive files from elsewhere"
	case c.Merge != nil:
		return c.Merge.describe()
	case c.Graft.Replaces():
		place := c.Graft.Place
		return string(place.Path), "restore it from " + place.Source + ", and keep the other as " + string(place.Aside)
	case c.Graft != nil && c.Graft.Place != nil:
		return c.Graft.Destination(), "restore it from " + c.Graft.Place.Source
	case c.Graft != nil:
		return c.Graft.To, "restore it from a backup"
	}
	return "", ""
}

// Encode returns the payload of an EntryDataset.
func (c *Command) Encode() []byte { return schema.MustMarshal(c) }
