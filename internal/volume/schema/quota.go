package schema

import (
	"encoding/binary"
	"maps"
	"slices"

	"holdfast/internal/storage/store"
	"holdfast/internal/wire/exportfs"
)

// appendQuota appends q as uvarints: the three general limits, and for users and for groups a
// count followed by each ID and its limit.
func appendQuota(b []byte, q *exportfs.Quota) []byte {
	b = AppendUvarints(b, q.Total.Bytes, q.Total.Files, q.EachUser.Bytes, q.EachUser.Files, q.EachGroup.Bytes, q.EachGroup.Files)
	for _, limits := range [...]map[uint32]exportfs.Usage{q.Users, q.Groups} {
		b = AppendUvarints(b, uint64(len(limits)))
		if len(limits) == 0 {
			continue // sorting nothing allocates, for each of thousands of exports
		}
		for _, id := range slices.Sorted(maps.Keys(limits)) {
			b = AppendUvarints(b, uint64(id), limits[id].Bytes, limits[id].Files)
		}
	}
	return b
}

// cut is the inverse of append, and returns the rest of b.
func cutQuota(b []byte, q *exportfs.Quota) (rest []byte, ok bool) {
	b, ok = CutUvarints(b, &q.Total.Bytes, &q.Total.Files, &q.EachUser.Bytes, &q.EachUser.Files, &q.EachGroup.Bytes, &q.EachGroup.Files)
	for _, limits := range [...]*map[uint32]exportfs.Usage{&q.Users, &q.Groups} {
		var count uint64
		if ok {
			b, ok = CutUvarints(b, &count)
		}
		if count > 0 {
			*limits = map[uint32]exportfs.Usage{}
		}
		for ; ok && count > 0; count-- {
			var id uint64
			var limit exportfs.Usage
			b, ok = CutUvarints(b, &id, &limit.Bytes, &limit.Files)
			(*limits)[uint32(id)] = limit
		}
	}
	return b, ok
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
	CountUser  CounterKind = 1 // id is the UID
	CountGroup CounterKind = 2 // id is the GID
	// CountHeld counts the versions that the snapshots from oldest to id see, and no other state.
	// If oldest is 0, they are left from the deleted snapshot id. Its Files are the bytes of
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
	b := binary.BigEndian.AppendUint64(append(make([]byte, 0, 26), PrefixCounter), uint64(k.Dataset))
	return AppendNumbers(append(b, byte(k.Kind)), k.ID, k.Oldest)
}

// Set stores the value of the counter.
func (k CounterKey) Set(b *store.Batch, u exportfs.Usage) {
	if u == (exportfs.Usage{}) {
		b.Delete(k.Encode())
	} else {
		b.Set(k.Encode(), AppendUvarints(make([]byte, 0, 12), u.Bytes, u.Files))
	}
}

// OwnerKey returns the counter of a user or a group in a dataset.
func OwnerKey(dataset Ino, kind OwnerKind, id uint32) CounterKey {
	return CounterKey{Dataset: dataset, Kind: CounterKind(kind), ID: uint64(id)}
}

// CountersOf returns the counters that include an inode.
func CountersOf(n *Inode) [3]CounterKey {
	return [...]CounterKey{{Dataset: n.Dataset}, OwnerKey(n.Dataset, User, n.UID), OwnerKey(n.Dataset, Group, n.GID)}
}

// LimitOf returns the limit on a counter of usage. q may be nil.
func LimitOf(q *exportfs.Quota, key CounterKey) exportfs.Usage {
	if q == nil {
		return exportfs.Usage{}
	}
	own, each := q.Users, q.EachUser
	switch key.Kind {
	case countTotal:
		return q.Total
	case CountGroup:
		own, each = q.Groups, q.EachGroup
	}
	if limit, ok := own[uint32(key.ID)]; ok || key.ID == 0 {
		return limit
	}
	return each
}
