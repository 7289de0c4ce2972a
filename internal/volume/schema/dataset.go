package schema

import (
	"cmp"
	"slices"

	"holdfast/internal/base/cause"
	"holdfast/internal/wire/exportfs"
)

// linkState says whether a dataset may have entries for the files of another.
//
// Files that existed before their exports may have hard links in several of them. Such a file
// belongs to one dataset, and the snapshots of the others would lack it.
type linkState uint8

// The values of Dataset.Links.
const (
	LinksOwn      linkState = 0 // all entries name inodes of the dataset, or nested datasets
	LinksSuspect  linkState = 1 // an entry may name a file of another dataset
	LinksChecking linkState = 2 // a JobLinks is looking for such an entry
)

// ForeignLink is an entry that names a file of another dataset.
type ForeignLink struct {
	Dir  Ino    `json:"dir"`
	Name []byte `json:"name"`
}

// Dataset is the record of a dataset, in JSON. A published one is immutable. A dataset without a
// record, such as that of the files outside all exports, has only counters.
type Dataset struct {
	Root Ino    `json:"root"`
	Path string `json:"path"`
	// Salt is added to an inode's number to give its FileID.
	Salt    uint64 `json:"salt"`
	Created uint64 `json:"created"` // log index of the dataset's creation
	// The snapshots with indexes in [MergedFrom, Merged) may lack the files of a nested dataset
	// that this one has taken over since.
	MergedFrom uint64 `json:"mergedFrom,omitempty"`
	Merged     uint64 `json:"merged,omitempty"`
	// Detached keeps a dataset without an export out of an enclosing one, because it is about to be
	// exported, grafted or destroyed.
	Detached bool    `json:"detached,omitempty"`
	Problem  Problem `json:"problem,omitzero"`

	// Number is that of the last snapshot taken. Listed and ListChange are the time and the index
	// of the last change to .snapshot.
	Number     uint32 `json:"number,omitempty"`
	Listed     int64  `json:"listed,omitempty"`
	ListChange uint64 `json:"listChange,omitempty"`

	Links   linkState    `json:"links,omitempty"`
	Foreign *ForeignLink `json:"foreign,omitempty"`

	Mirror       bool            `json:"mirror,omitempty"`
	Matches      uint64          `json:"matches,omitempty"` // Index of the snapshot a mirror is at
	Transfer     *TransferRecord `json:"transfer,omitempty"`
	LastTransfer string          `json:"lastTransfer,omitempty"` // ID of the last ended transfer

	Snapshots []*Snapshot `json:"-"` // sorted by index
}

// OriginKey returns the key that maps the ID of a transferred file to its inode.
func OriginKey(dataset Ino, id FileID) []byte {
	return KeyOf(PrefixOrigin, uint64(dataset), uint64(id))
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
	Kind   TransferKind `json:"kind"`
	ID     string       `json:"id"`
	Cursor []byte       `json:"cursor,omitempty"` // of the last Batch
	// Files and Bytes count what has been applied so far.
	Files uint64 `json:"files,omitempty"`
	Bytes uint64 `json:"bytes,omitempty"`
	// Finishing means that all changes have been applied.
	Finishing bool `json:"finishing,omitempty"`
	// Stalled says why a rollback or a clone cannot continue for now.
	Stalled string `json:"stalled,omitempty"`
}

// TransferRecord is the record of a Transfer.
type TransferRecord struct {
	Transfer
	// A rollback or a clone applies the changes between the snapshots with the indexes Base and
	// Target of the dataset Source.
	Source Ino    `json:"source,omitempty"`
	Base   uint64 `json:"base,omitempty"`
	Target uint64 `json:"target,omitempty"`
	// Part, if not 0, is the only file or directory that a clone takes.
	Part Ino `json:"part,omitzero"`
	// Snapshot is taken at the end.
	Snapshot *SnapshotSpec `json:"snapshot,omitempty"`
}

// FileID returns the ID of an inode of the dataset.
func (ds *Dataset) FileID(inode *Inode) FileID {
	switch {
	case inode.Ino.Real() == ds.Root:
		return RootID
	case inode.Origin != 0:
		// A transfer has created the inode, which keeps the ID that it has at the source.
		return inode.Origin
	}
	return FileID(ds.Salt + uint64(inode.Ino.Real()))
}

// BaseUsage returns the usage of a mirror before its current transfer.
func (ds *Dataset) BaseUsage() exportfs.Usage {
	if base := ds.SnapshotByIndex(ds.Matches); base != nil {
		return base.Usage
	}
	return exportfs.Usage{}
}

// HasPublic reports whether clients see any snapshot. ds may be nil.
func (ds *Dataset) HasPublic() bool { return ds.Find((*Snapshot).Public) != nil }

// LatestSnapshotIndex returns the log index of the newest snapshot, or 0 if there is none. ds may
// be nil.
func (ds *Dataset) LatestSnapshotIndex() uint64 {
	if ds == nil || len(ds.Snapshots) == 0 {
		return 0
	}
	return ds.Snapshots[len(ds.Snapshots)-1].Index
}

// HasSnapshots reports whether the dataset has any snapshot. ds may be nil.
func (ds *Dataset) HasSnapshots() bool { return ds.LatestSnapshotIndex() != 0 }

// SnapshotSees reports whether any snapshot includes a current record that was written at the log
// index born. Such a record must be kept as a version before it changes. ds may be nil.
func (ds *Dataset) SnapshotSees(born uint64) bool {
	latest := ds.LatestSnapshotIndex()
	return latest != 0 && born <= latest
}

// Position returns the position in ds.Snapshots of the oldest snapshot that was taken at or after a
// log index, or len(ds.Snapshots) if there is none.
func (ds *Dataset) Position(index uint64) int {
	i, _ := slices.BinarySearchFunc(ds.Snapshots, index, func(s *Snapshot, index uint64) int {
		return cmp.Compare(s.Index, index)
	})
	return i
}

// SnapshotIndexBefore returns the index of the newest snapshot that is older than index, or 0. ds
// may be nil.
func (ds *Dataset) SnapshotIndexBefore(index uint64) uint64 {
	if ds == nil {
		return 0
	}

	position := ds.Position(index)
	if position == 0 {
		return 0
	}
	return ds.Snapshots[position-1].Index
}

// Find returns the oldest snapshot that matches, or nil. ds may be nil.
func (ds *Dataset) Find(match func(s *Snapshot) bool) *Snapshot {
	if ds == nil {
		return nil
	}
	if i := slices.IndexFunc(ds.Snapshots, match); i >= 0 {
		return ds.Snapshots[i]
	}
	return nil
}

// SnapshotByIndex returns the snapshot that was taken at a log index, or nil.
func (ds *Dataset) SnapshotByIndex(index uint64) *Snapshot {
	return ds.Find(func(s *Snapshot) bool { return s.Index == index })
}

// SnapshotByID returns the snapshot with an ID, or nil.
func (ds *Dataset) SnapshotByID(id string) *Snapshot {
	return ds.Find(func(s *Snapshot) bool { return s.ID == id })
}

// SnapshotNamed returns the snapshot with a name, or nil.
func (ds *Dataset) SnapshotNamed(name string) *Snapshot {
	return ds.Find(func(s *Snapshot) bool { return s.Name == name && !s.Hidden() })
}

// CheckNewSnapshot returns a refusal if the snapshot spec cannot be added, because its name or ID
// is taken or the dataset has MaxSnapshots. A hidden snapshot, which has no name, may exceed that
// number.
func (ds *Dataset) CheckNewSnapshot(spec *SnapshotSpec) *cause.Error {
	switch {
	case ds.SnapshotNamed(spec.Name) != nil || ds.SnapshotByID(spec.ID) != nil:
		return Refuse(cause.Conflict, "%s already has a snapshot %q: choose another name, or delete that one",
			ds.Path, spec.Name)
	case spec.Name != "" && len(ds.Snapshots) >= MaxSnapshots:
		return Refuse(cause.Conflict, "%s has %d snapshots, which is the limit: delete some",
			ds.Path, len(ds.Snapshots))
	}
	return nil
}

// CheckIdle returns a refusal with the code Busy if a transfer is changing the dataset, and
// otherwise nil.
func (ds *Dataset) CheckIdle() *cause.Error {
	if ds.Transfer == nil {
		return nil
	}

	var activity string
	switch ds.Transfer.Kind {
	case TransferRollback:
		activity = "being rolled back"
	case TransferClone:
		activity = "being cloned"
	case TransferReceive:
		activity = "receiving data"
	}
	return Refuse(cause.Busy, "%s is %s", ds.Path, activity)
}

// KnowsTransfer reports whether the transfer with the given ID is running or was the last to end.
// ds may be nil.
func (ds *Dataset) KnowsTransfer(id string) bool {
	if ds == nil {
		return false
	}
	running := ds.Transfer != nil && ds.Transfer.ID == id
	return running || ds.LastTransfer == id
}

// Receiving reports whether the dataset is in the middle of a stream of changes.
func (ds *Dataset) Receiving() bool {
	return ds.Transfer != nil && ds.Transfer.Kind == TransferReceive && !ds.Transfer.Finishing
}

// The values of Transfer.Stalled. Records hold no messages, because replicas of two releases must
// stay equal if one is reworded.
const (
	StalledFull    = "full"
	StalledRefused = "refused"
)

// Problem says which export keeps a dataset from matching the export table.
type Problem struct {
	Contains string `json:"contains,omitempty"` // the dataset's snapshots contain this export
	Within   string `json:"within,omitempty"`   // its snapshots keep it from joining this export
}

// Exists reports whether p is not zero.
func (p Problem) Exists() bool { return p != Problem{} }
