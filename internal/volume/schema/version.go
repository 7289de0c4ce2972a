package schema

import "math"

// When a record that a snapshot sees is changed, the old version is kept under the inode's number
// and the index of the newest snapshot. DESIGN.md explains how snapshots are read and deleted.

// VersionKind says which of an inode's records a version is of.
type VersionKind uint8

// The values of VersionKind.
const (
	VersionInode  VersionKind = 0 // N is 0: the inode record, inline content and extended attributes
	VersionDirent VersionKind = 1 // N is the cookie
	VersionExtent VersionKind = 2 // N is the end block
	VersionShare  VersionKind = 3 // N is the end block in the storage; only in LiveEra
)

// LiveEra is the era of the current extents and shares.
const LiveEra = math.MaxUint64

// VersionKey is the key of a version. Every value starts with the uvarint index at which the
// version was born.
type VersionKey struct {
	Ino Ino
	// Era is the index of the newest snapshot that sees the version.
	Era  uint64
	Kind VersionKind
	N    uint64
}

// ChangedKey returns the key that marks an inode as changed in an era.
func ChangedKey(dataset Ino, era uint64, ino Ino) []byte {
	return KeyOf(PrefixChanged, uint64(dataset), era, uint64(ino))
}

// Present is the value of a record that has only a key.
var Present = []byte{1}

// VersionCost returns the bytes charged to the volume for the version of an inode or an entry.
func VersionCost(body []byte) uint64 { return ExtentCost + uint64(len(body)) }

// Encode returns the key in the store.
func (k VersionKey) Encode() []byte {
	key := make([]byte, 0, 2+3*8)
	key = append(key, PrefixVersion)
	key = AppendNumbers(key, uint64(k.Ino), k.Era)
	key = append(key, byte(k.Kind))
	return AppendNumbers(key, k.N)
}
