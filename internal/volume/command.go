package volume

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
)

// Command is an administrator's operation on datasets, and the payload of an EntryDataset. Exactly
// one field is set. A command takes effect completely or not at all. If it is repeated after its
// reply was lost, it succeeds again or fails with ErrNotFound. Times are Unix nanoseconds.
type Command struct {
	CreateSnapshot *CreateSnapshot `json:"createSnapshot,omitempty"`
	DeleteSnapshot *DeleteSnapshot `json:"deleteSnapshot,omitempty"`
	LockSnapshot   *LockSnapshot   `json:"lockSnapshot,omitempty"`
	Rollback       *Rollback       `json:"rollback,omitempty"`
	Clone          *Clone          `json:"clone,omitempty"`
	Destroy        *Destroy        `json:"destroy,omitempty"`
	SetMirror      *SetMirror      `json:"setMirror,omitempty"`
	BeginTransfer  *BeginTransfer  `json:"beginTransfer,omitempty"`
	FinishTransfer *FinishTransfer `json:"finishTransfer,omitempty"`
	Graft          *Graft          `json:"graft,omitempty"`
}

// SnapshotSpec holds the properties of a snapshot that its creator chooses.
type SnapshotSpec struct {
	// Name is the snapshot's directory in .snapshot. See CheckSnapshotName.
	Name string `json:"name"`
	// ID identifies the snapshot in all clusters and backups. It must be random, and at most 64
	// bytes.
	ID string `json:"id"`
	// Owner names the schedule, backup or mirror that manages the snapshot, or is empty. Clients
	// see only the snapshots of schedules and those without an owner.
	Owner string `json:"owner,omitempty"`
	// Time is the instant that the snapshot shows. Zero means the time of the entry.
	Time int64 `json:"time,omitempty"`
	// LockedUntil is the time before which the snapshot cannot be deleted.
	LockedUntil int64 `json:"lockedUntil,omitempty"`
}

// CreateSnapshot takes a snapshot of several datasets at one instant.
type CreateSnapshot struct {
	// Paths lists the datasets. If it is empty, they are all exports except mirrors.
	Paths []string `json:"paths,omitempty"`
	SnapshotSpec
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

// Rollback returns a dataset to the state of a snapshot, and keeps all snapshots. The handles of
// all its files become stale. Clients wait until Dataset.Transfer is nil again. A transfer that a
// mirror is receiving is abandoned.
type Rollback struct {
	Path string `json:"path"`
	Name string `json:"name"`
	// Undo is the snapshot of the state before the rollback. Its ID is required, and becomes that
	// of the transfer. If it has no name, it is hidden and deleted at the end.
	Undo SnapshotSpec `json:"undo"`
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
}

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
}

// FinishTransfer ends a transfer. The result is visible when Dataset.Transfer is nil.
type FinishTransfer struct {
	Path string `json:"path"`
	ID   string `json:"id"`
	// Cursor must be that of the last batch, which proves that all batches were applied.
	Cursor []byte `json:"cursor"`
	// Snapshot is taken of the result. A mirror requires it.
	Snapshot *SnapshotSpec `json:"snapshot,omitempty"`
}

// Graft moves an entry from the top of a dataset without export and snapshots to a new path, whose
// directory must exist.
type Graft struct {
	Path string `json:"path"`
	Name string `json:"name"`
	To   string `json:"to"`
}

// Encode returns the payload of an EntryDataset.
func (c *Command) Encode() []byte { return mustMarshal(c) }

// mustMarshal encodes a value that has no type which JSON cannot represent.
func mustMarshal(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return b
}

// The reasons why a Command or a Batch is refused. They are wrapped by errors whose text is meant
// for the administrator.
var (
	ErrBadCommand = errors.New("invalid request")
	ErrNotFound   = errors.New("not found")
	ErrConflict   = errors.New("not possible in this state")
	// ErrBusy means that the same request will succeed once background work is done.
	ErrBusy = errors.New("busy")
	// ErrFull means that a disk, the volume or a quota has no space.
	ErrFull = errors.New("no space")
)

var refusalKinds = [...]error{ErrBadCommand, ErrNotFound, ErrConflict, ErrBusy, ErrFull}

// refusal is an outcome of an entry that all replicas agree on, unlike a failure of the disk.
type refusal struct {
	kind error
	text string
}

func (r *refusal) Error() string { return r.text }
func (r *refusal) Unwrap() error { return r.kind }

func refuse(kind error, format string, args ...any) *refusal {
	return &refusal{kind, fmt.Sprintf(format, args...)}
}

// reply returns the reply to an entry: 0 if r is nil, and otherwise the position of its kind
// counting from 1, and its text.
func (r *refusal) reply() []byte {
	if r == nil {
		return []byte{0}
	}
	return append([]byte{byte(slices.Index(refusalKinds[:], r.kind) + 1)}, r.text...)
}

// Outcome decodes the reply that Apply returns for an EntryDataset or an EntryReceive.
func Outcome(reply []byte) error {
	switch {
	case len(reply) == 0 || int(reply[0]) > len(refusalKinds):
		return fmt.Errorf("volume: malformed outcome %.16x", reply)
	case reply[0] == 0:
		return nil
	}
	return &refusal{refusalKinds[reply[0]-1], string(reply[1:])}
}
