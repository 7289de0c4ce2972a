package volume

import (
	"context"
	"errors"
	"maps"
)

// This file declares what the files that replace it implement.

const maxIDBytes = 64

// Usage is an amount of space, or a limit on it in which 0 means none. Bytes are counted as for the
// volume's limit, but without snapshots, and shared data counts for each file.
type Usage struct{ Bytes, Files uint64 }

// Quota holds the limits of an export. EachUser and EachGroup apply to the IDs other than 0 that
// have no limit of their own.
type Quota struct {
	Total, EachUser, EachGroup Usage
	Users, Groups              map[uint32]Usage
}

// Equal reports whether two quotas have the same limits.
func (q *Quota) Equal(o *Quota) bool {
	return q.Total == o.Total && q.EachUser == o.EachUser && q.EachGroup == o.EachGroup && maps.Equal(q.Users, o.Users) && maps.Equal(q.Groups, o.Groups)
}

// OwnerKind says whether an ID is a user's or a group's.
type OwnerKind uint8

// The values of OwnerKind.
const (
	User  OwnerKind = 1
	Group OwnerKind = 2
)

// OwnerUsage is the usage and the limit of one user or group in a dataset.
type OwnerUsage struct {
	Kind         OwnerKind
	ID           uint32
	Usage, Limit Usage
}

// Owners calls fn for the users, and then the groups, that own files in a dataset, in order of ID,
// until it returns false.
func (v *Volume) Owners(path string, fn func(u OwnerUsage) bool) error { return nil }

// OwnerUsage returns the usage and the limit of one user or group in an export.
func (tx *Tx) OwnerUsage(x Export, kind OwnerKind, id uint32) OwnerUsage { return OwnerUsage{} }

// Dataset is a directory tree with its own usage, quotas and snapshots. Every export is one, without
// the exports that are nested in it. A dataset outlives its export unless it lies in another export.
type Dataset struct {
	Path     string
	Exported bool
	Usage    Usage
	Limit    Usage // Quota.Total
	// Counting means that files are still being assigned to the dataset, or taken from it, because an
	// export was added to or removed from existing files. Usage is incomplete meanwhile.
	Counting bool
	// Problem says why the dataset's extent differs from its export's, and what to do. It is usually empty.
	Problem string
	// Snapshots is the number of snapshots. SnapshotBytes is the space that only snapshots hold,
	// including deleted ones whose space has not been reclaimed yet.
	Snapshots     int
	SnapshotBytes uint64
	Mirror        bool
	// Matches is the ID of the snapshot that a mirror's files are equal to, if any.
	Matches  string
	Transfer *Transfer
}

// TransferKind says where the changes of a Transfer come from.
type TransferKind string

// The values of TransferKind.
const (
	TransferRollback TransferKind = "rollback"
	TransferClone    TransferKind = "clone"
	TransferReceive  TransferKind = "receive"
)

// Transfer is a rollback, a clone or a stream of changes that is being applied to a dataset.
type Transfer struct {
	Kind   TransferKind
	ID     string
	Cursor []byte // of the last Batch
	// Files and Bytes count what has been applied so far.
	Files, Bytes uint64
	// Finishing means that all changes have been applied.
	Finishing bool
	// Stalled says why a rollback or a clone cannot continue for now, such as a lack of space.
	Stalled string
}

// Datasets returns all datasets, sorted by path. Like all methods that describe datasets, it may
// wait for the disk.
func (v *Volume) Datasets() ([]Dataset, error) { return nil, nil }

// Dataset returns one dataset, or an error that wraps ErrNotFound.
func (v *Volume) Dataset(path string) (Dataset, error) { return Dataset{}, ErrNotFound }

// CheckDatasets returns an error that wraps ErrConflict if an export table with these paths would
// leave a dataset with a Problem.
func (v *Volume) CheckDatasets(exports []string) error { return nil }

// Snapshot describes a snapshot of a dataset.
type Snapshot struct {
	SnapshotSpec
	// Usage is that of the dataset at the time.
	Usage Usage
	// UniqueBytes is the space that deleting this snapshot alone would free, and CumulativeBytes
	// the space that deleting it and all older ones would free. Both include data that clones share.
	UniqueBytes, CumulativeBytes uint64
}

// Snapshots returns the snapshots of a dataset, oldest first.
func (v *Volume) Snapshots(path string) ([]Snapshot, error) { return nil, nil }

// CheckSnapshotName returns an error unless name has 1 to 128 letters, digits and "._-+:@", and
// starts with a letter or a digit.
func CheckSnapshotName(name string) error { return nil }

// HasWork reports whether an EntryWork would do anything. It never waits for the disk.
func (v *Volume) HasWork() bool { return false }

// SendOptions are the arguments of Volume.Send.
type SendOptions struct {
	Path string
	// Base and Target are the IDs of two snapshots, in any order of age. Without a Base, the changes
	// start from nothing.
	Base, Target string
	// Cursor is that of an earlier batch for the same snapshots, from any replica, or nil.
	Cursor []byte
	// Repair is called for blocks that this replica cannot deliver. If it returns nil, they are read
	// again.
	Repair func(ctx context.Context, e *BlockError) error
}

// Send yields the changes between two snapshots in batches, each with the cursor that follows it. It
// yields at least one batch, which may be empty. A batch is valid only during the call. The work is
// proportional to the changed files and directories. If a snapshot is deleted meanwhile, the error
// wraps ErrNotFound.
//
// The ChangeInode of a file precedes its data and its new names. Without a Base, the order is depth
// first, and a file with several names may be sent again after a resumption.
func (v *Volume) Send(ctx context.Context, o SendOptions, yield func(changes []Change, cursor []byte) error) error {
	return errors.ErrUnsupported
}

// DiffKind is the type of a Difference.
type DiffKind string

// The values of DiffKind.
const (
	DiffAdded    DiffKind = "added"
	DiffRemoved  DiffKind = "removed"
	DiffModified DiffKind = "modified"
	DiffRenamed  DiffKind = "renamed"
)

// Difference is a path that differs between two states of a dataset. Paths are relative to the
// dataset, and start with a slash.
type Difference struct {
	Kind    DiffKind
	Type    FileType
	Path    string
	OldPath string // DiffRenamed only
}

// Diff returns up to limit differences between two snapshots, given by name, sorted by path. If to is
// empty, it stands for the current files. more reports whether others were left out.
func (v *Volume) Diff(ctx context.Context, path, from, to string, limit int) (found []Difference, more bool, err error) {
	return nil, false, nil
}
