package schema

import (
	"encoding/binary"
	"maps"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/wire/exportfs"
)

// appendQuota appends quota as uvarints: the three general limits, and for users and for groups a
// count followed by each ID and its limit.
func appendQuota(buf []byte, quota *exportfs.Quota) []byte {
	buf = AppendUvarints(buf,
		quota.Total.Bytes, quota.Total.Files,
		quota.EachUser.Bytes, quota.EachUser.Files,
		quota.EachGroup.Bytes, quota.EachGroup.Files)

	for _, limits := range [...]map[uint32]exportfs.Usage{quota.Users, quota.Groups} {
		buf = AppendUvarints(buf, uint64(len(limits)))
		if len(limits) == 0 {
			// Even sorting an empty map allocates, and there may be thousands of exports.
			continue
		}
		for _, id := range slices.Sorted(maps.Keys(limits)) {
			buf = AppendUvarints(buf, uint64(id), limits[id].Bytes, limits[id].Files)
		}
	}
	return buf
}

// cutQuota is the inverse of appendQuota, and returns the rest of encoded.
func cutQuota(encoded []byte, quota *exportfs.Quota) (rest []byte, ok bool) {
	rest, ok = CutUvarints(encoded,
		&quota.Total.Bytes, &quota.Total.Files,
		&quota.EachUser.Bytes, &quota.EachUser.Files,
		&quota.EachGroup.Bytes, &quota.EachGroup.Files)
	if !ok {
		return nil, false
	}

	if rest, ok = cutOwnerLimits(rest, &quota.Users); !ok {
		return nil, false
	}
	return cutOwnerLimits(rest, &quota.Groups)
}

// cutOwnerLimits decodes the limits of single users or groups. It makes no map if there are none.
func cutOwnerLimits(encoded []byte, limits *map[uint32]exportfs.Usage) (rest []byte, ok bool) {
	var count uint64
	if rest, ok = CutUvarints(encoded, &count); !ok {
		return nil, false
	}
	if count > 0 {
		*limits = map[uint32]exportfs.Usage{}
	}

	for range count {
		var id uint64
		var limit exportfs.Usage
		if rest, ok = CutUvarints(rest, &id, &limit.Bytes, &limit.Files); !ok {
			return nil, false
		}
		(*limits)[uint32(id)] = limit
	}
	return rest, true
}

// OwnerKind says whether an ID is a user's or a group's.
type OwnerKind uint8

// The values of OwnerKind.
const (
	User  = OwnerKind(CountUser)
	Group = OwnerKind(CountGroup)
)

// OwnerUsage is the usage and the limit of one user or group in a dataset.
type OwnerUsage struct {
	Kind         OwnerKind
	ID           uint32
	Usage, Limit exportfs.Usage
}

// CounterKind says what a counter counts.
type CounterKind uint8

// The values of CounterKind.
const (
	countTotal CounterKind = 0
	CountUser  CounterKind = 1 // ID is the UID
	CountGroup CounterKind = 2 // ID is the GID
	// CountHeld counts the versions that the snapshots from Oldest to ID see, and no other state.
	// If Oldest is 0, they are left from the deleted snapshot ID. Its Files are the bytes of
	// the records alone, without file data.
	CountHeld    CounterKind = 3
	CountAllHeld CounterKind = 4 // the sum of CountHeld
)

// CounterKey identifies a counter. A counter at zero has no record.
type CounterKey struct {
	Dataset    Ino
	Kind       CounterKind
	ID, Oldest uint64
}

// Encode returns the key in the store.
func (k CounterKey) Encode() []byte {
	key := make([]byte, 0, 2+3*8)
	key = append(key, PrefixCounter)
	key = binary.BigEndian.AppendUint64(key, uint64(k.Dataset))
	key = append(key, byte(k.Kind))
	return AppendNumbers(key, k.ID, k.Oldest)
}

// Set stores the value of the counter. A counter at zero has no record.
func (k CounterKey) Set(batch *store.Batch, usage exportfs.Usage) {
	if usage == (exportfs.Usage{}) {
		batch.Delete(k.Encode())
	} else {
		batch.Set(k.Encode(), AppendUvarints(make([]byte, 0, 12), usage.Bytes, usage.Files))
	}
}

// OwnerKey returns the counter of a user or a group in a dataset.
func OwnerKey(dataset Ino, kind OwnerKind, id uint32) CounterKey {
	return CounterKey{Dataset: dataset, Kind: CounterKind(kind), ID: uint64(id)}
}

// CountersOf returns the counters that include an inode: those of its dataset, user and group.
func CountersOf(inode *Inode) [3]CounterKey {
	return [...]CounterKey{
		{Dataset: inode.Dataset, Kind: countTotal},
		OwnerKey(inode.Dataset, User, inode.UID),
		OwnerKey(inode.Dataset, Group, inode.GID),
	}
}

// LimitOf returns the limit that quota sets for the export, user or group whose counter is key. A
// field that is 0 means no limit. quota may be nil.
func LimitOf(quota *exportfs.Quota, key CounterKey) exportfs.Usage {
	if quota == nil {
		return exportfs.Usage{}
	}

	switch key.Kind {
	case countTotal:
		return quota.Total
	case CountGroup:
		return ownerLimit(quota.Groups, quota.EachGroup, key.ID)
	default:
		return ownerLimit(quota.Users, quota.EachUser, key.ID)
	}
}

// ownerLimit returns the limit that is listed for a user or a group, or else the general one, from
// which root is exempt.
func ownerLimit(listed map[uint32]exportfs.Usage, general exportfs.Usage, id uint64) exportfs.Usage {
	if limit, ok := listed[uint32(id)]; ok {
		return limit
	}
	if id == 0 {
		return exportfs.Usage{}
	}
	return general
}
