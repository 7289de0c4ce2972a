package schema

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"holdfast/internal/base/cause"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/xdr"
)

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
	// LockedUntil, if not 0, keeps the snapshot from being deleted. It is the time from which an
	// Unlock command clears it.
	LockedUntil int64 `json:"lockedUntil,omitempty"`
}

const (
	// MaxSnapshots is the number of snapshots that a dataset can have. Reading an old snapshot of a
	// file takes a lookup for each later snapshot after which the file has changed.
	MaxSnapshots = 4096

	// MirrorOwner is the SnapshotSpec.Owner of the snapshots from which a mirror's transfers start.
	MirrorOwner = "mirror"
	// ScheduleOwner starts the SnapshotSpec.Owner of the snapshots that a schedule takes.
	ScheduleOwner = "schedule:"

	// MaxIDBytes is the length of the longest ID of a snapshot or a transfer.
	MaxIDBytes = 64

	maxSnapshotNameBytes = 128
	maxOwnerBytes        = MaxSymlinkBytes
)

// Snapshot is the state of a dataset after the entry at Index. It is immutable.
type Snapshot struct {
	SnapshotSpec
	Index  uint64
	Number uint32 // part of the inode numbers in .snapshot
	Usage  exportfs.Usage
	// Nested counts, for each directory, the subdirectories that the snapshot lacks because they
	// were other exports.
	Nested map[Ino]uint32
}

// DecodeSnapshot is the inverse of Snapshot.Encode. root is that of the dataset.
func DecodeSnapshot(key, value []byte) (root Ino, snapshot *Snapshot, ok bool) {
	decoder := xdr.NewDecoder(value)
	snapshot = &Snapshot{Number: decoder.Uint32()}
	snapshot.Time = decoder.Int64()
	snapshot.LockedUntil = decoder.Int64()
	snapshot.Usage.Bytes = decoder.Uint64()
	snapshot.Usage.Files = decoder.Uint64()
	snapshot.Name = decoder.String(maxSnapshotNameBytes)
	snapshot.ID = decoder.String(MaxIDBytes)
	snapshot.Owner = decoder.String(maxOwnerBytes)

	snapshot.Nested = map[Ino]uint32{}
	for decoder.Err() == nil && decoder.Remaining() > 0 {
		dir := Ino(decoder.Uint64())
		snapshot.Nested[dir] = decoder.Uint32()
	}

	ok = ReadNumbers(key[1:], (*uint64)(&root), &snapshot.Index)
	return root, snapshot, ok && decoder.Err() == nil
}

// CheckSnapshotName returns an error unless name has 1 to 128 letters, digits and "._-+:@", and
// starts with a letter or a digit.
func CheckSnapshotName(name string) error {
	const alphanumeric = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

	validStart := name != "" && strings.Contains(alphanumeric, name[:1])
	validCharacters := strings.Trim(name, alphanumeric+"._-+:@") == ""
	if !validStart || !validCharacters || len(name) > maxSnapshotNameBytes {
		return fmt.Errorf("%.200q is not a valid snapshot name: use up to %d letters, digits and ._-+:@, "+
			"starting with a letter or a digit", name, maxSnapshotNameBytes)
	}
	return nil
}

// CheckID checks the ID of a snapshot or a transfer.
func CheckID(id string) *cause.Error {
	if id == "" || len(id) > MaxIDBytes {
		return Refuse(cause.Invalid, "an ID must have 1 to %d bytes", MaxIDBytes)
	}
	return nil
}

// Public reports whether clients see the snapshot. One that a job takes for itself would give them
// access that has been revoked since, although no administrator asked for a snapshot.
func (s *Snapshot) Public() bool {
	if s.Hidden() {
		return false
	}
	return s.Owner == "" || strings.HasPrefix(s.Owner, ScheduleOwner)
}

// Hidden reports whether the snapshot exists only for a transfer.
func (s *Snapshot) Hidden() bool { return s.Name == "" }

// Encode returns the record of the snapshot.
func (s *Snapshot) Encode() []byte {
	var encoder xdr.Encoder
	encoder.Uint32(s.Number)
	encoder.Raw(AppendNumbers(nil, uint64(s.Time), uint64(s.LockedUntil), s.Usage.Bytes, s.Usage.Files))
	encoder.String(s.Name)
	encoder.String(s.ID)
	encoder.String(s.Owner)

	for _, dir := range slices.Sorted(maps.Keys(s.Nested)) {
		encoder.Uint64(uint64(dir))
		encoder.Uint32(s.Nested[dir])
	}
	return encoder.Bytes()
}

// Check checks the name, the owner and the ID.
func (s *SnapshotSpec) Check() *cause.Error {
	if err := CheckSnapshotName(s.Name); err != nil {
		return Refuse(cause.Invalid, "%v", err)
	}
	if len(s.Owner) > maxOwnerBytes {
		return Refuse(cause.Invalid, "the owner of the snapshot is too long")
	}
	return CheckID(s.ID)
}

// Ino returns the number under which the snapshot shows an inode.
func (s *Snapshot) Ino(ino Ino) Ino {
	if s.Number == 0 {
		// A snapshot without a number is not in SnapshotDir, and shows the real inode numbers.
		return ino
	}
	return VirtualIno(s.Number, ino)
}
