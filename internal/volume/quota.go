package volume

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"holdfast/internal/storage/store"
)

// appendQuota appends q as uvarints: the three general limits, and for users and for groups a
// count followed by each ID and its limit.
func appendQuota(b []byte, q *Quota) []byte {
	b = appendUvarints(b, q.Total.Bytes, q.Total.Files, q.EachUser.Bytes, q.EachUser.Files, q.EachGroup.Bytes, q.EachGroup.Files)
	for _, limits := range [...]map[uint32]Usage{q.Users, q.Groups} {
		if b = appendUvarints(b, uint64(len(limits))); len(limits) == 0 {
			continue // sorting nothing allocates, for each of thousands of exports
		}
		for _, id := range slices.Sorted(maps.Keys(limits)) {
			b = appendUvarints(b, uint64(id), limits[id].Bytes, limits[id].Files)
		}
	}
	return b
}

// cut is the inverse of append, and returns the rest of b.
func cutQuota(b []byte, q *Quota) (rest []byte, ok bool) {
	b, ok = cutUvarints(b, &q.Total.Bytes, &q.Total.Files, &q.EachUser.Bytes, &q.EachUser.Files, &q.EachGroup.Bytes, &q.EachGroup.Files)
	for _, limits := range [...]*map[uint32]Usage{&q.Users, &q.Groups} {
		var count uint64
		if ok {
			b, ok = cutUvarints(b, &count)
		}
		if count > 0 {
			*limits = map[uint32]Usage{}
		}
		for ; ok && count > 0; count-- {
			var id uint64
			var limit Usage
			b, ok = cutUvarints(b, &id, &limit.Bytes, &limit.Files)
			(*limits)[uint32(id)] = limit
		}
	}
	return b, ok
}

// OwnerKind says whether an ID is a user's or a group's.
type OwnerKind uint8

// The values of OwnerKind.
const (
	User  = OwnerKind(countUser)
	Group = OwnerKind(countGroup)
)

// OwnerUsage is the usage and the limit of one user or group in a dataset.
type OwnerUsage struct {
	Kind         OwnerKind
	ID           uint32
	Usage, Limit Usage
}

type counterKind uint8

const (
	countTotal counterKind = 0
	countUser  counterKind = 1 // id is the UID
	countGroup counterKind = 2 // id is the GID
	// countHeld counts the versions that the snapshots from oldest to id see, and no other state.
	// If oldest is 0, they are left from the deleted snapshot id. Its Files are the bytes of
	// the records alone, without file data.
	countHeld    counterKind = 3
	countAllHeld counterKind = 4 // the sum of countHeld
)

// counterKey identifies a counter. A counter at zero has no record.
type counterKey struct {
	dataset    Ino
	kind       counterKind
	id, oldest uint64
}

func (k counterKey) encode() []byte {
	b := binary.BigEndian.AppendUint64(append(make([]byte, 0, 26), prefixCounter), uint64(k.dataset))
	return appendNumbers(append(b, byte(k.kind)), k.id, k.oldest)
}

func (k counterKey) set(b *store.Batch, u Usage) {
	if u == (Usage{}) {
		b.Delete(k.encode())
	} else {
		b.Set(k.encode(), appendUvarints(make([]byte, 0, 12), u.Bytes, u.Files))
	}
}

func ownerKey(dataset Ino, kind OwnerKind, id uint32) counterKey {
	return counterKey{dataset: dataset, kind: counterKind(kind), id: uint64(id)}
}

// countersOf returns the counters that include an inode.
func countersOf(n *Inode) [3]counterKey {
	return [...]counterKey{{dataset: n.dataset}, ownerKey(n.dataset, User, n.UID), ownerKey(n.dataset, Group, n.GID)}
}

// counter returns the value of a counter. Disk errors are in tx.err.
func (tx *Tx) counter(key counterKey) (u Usage) {
	if u, ok := tx.counters[key]; ok {
		return u
	}
	if u, ok := tx.v.counters[key]; ok {
		return u
	}
	if b := tx.records.Get(key.encode()); b != nil {
		if _, ok := cutUvarints(b, &u.Bytes, &u.Files); !ok {
			tx.corrupt("a counter", key.encode())
		}
	}
	return u
}

// scanCounters calls fn for the published counters in [lo, hi), until it returns false.
func (tx *Tx) scanCounters(lo, hi counterKey, fn func(key counterKey, u Usage) bool) {
	tx.records.Scan(lo.encode(), hi.encode(), func(key, value []byte) bool {
		var k counterKey
		var u Usage
		if _, ok := cutUvarints(value, &u.Bytes, &u.Files); !ok || len(key) < 10 || !readNumbers(key[10:], &k.id, &k.oldest) {
			return tx.corrupt("a counter", key) == OK
		}
		k.dataset, k.kind = inoOfKey(key), counterKind(key[9])
		return fn(k, u)
	})
}

// maxCachedCounters bounds the cache, because clients can invent any number of owners.
const maxCachedCounters = 1 << 14

// cacheCounters keeps the counters that an entry has changed, since the next one is likely to
// change them too. mu must be held.
func (v *Volume) cacheCounters(changed map[counterKey]Usage) {
	if len(v.counters)+len(changed) > maxCachedCounters {
		clear(v.counters)
	}
	maps.Copy(v.counters, changed)
}

// quota returns the quota that limits the growth of n, or nil.
func (tx *Tx) quota(n *Inode) *Quota {
	if tx.internal {
		return nil
	}
	return tx.Handles().quotas[n.dataset]
}

// exceeds reports whether a counter may not grow by more. What does not grow is never refused, even
// if the limit has been lowered below it.
func (tx *Tx) exceeds(q *Quota, key counterKey, more Usage) bool {
	limit := limitOf(q, key)
	if limit == (Usage{}) {
		return false
	}
	used := tx.counter(key)
	return !within(limit.Bytes, used.Bytes, more.Bytes) || !within(limit.Files, used.Files, more.Files)
}

// checkTotal checks a mirror's or a restore's change of usage against the export's own limit.
func (tx *Tx) checkTotal(ds *dataset, from, to Usage) *refusal {
	if ds == nil || limitOf(tx.Handles().quotas[ds.Root], counterKey{dataset: ds.Root}).Allows(from, to) {
		return nil
	}
	return refuse(ErrFull, "the files exceed the quota of %s: raise it with `holdfast quota set`", ds.Path)
}

// charge is the growth of an inode.
type charge struct {
	n *Inode
	Usage
}

// checkQuota checks charges in one dataset against its quota. As for a project quota in XFS, the
// export's own limit gives ErrNoSpace.
func (tx *Tx) checkQuota(charges ...charge) Errno {
	q := tx.quota(charges[0].n)
	if q == nil {
		return OK
	}
	for i, errno := range [...]Errno{ErrNoSpace, ErrDQuot, ErrDQuot} {
		for _, c := range charges {
			key, sum := countersOf(c.n)[i], Usage{}
			for _, other := range charges {
				if countersOf(other.n)[i] == key {
					sum = sum.Plus(other.Usage)
				}
			}
			if tx.exceeds(q, key, sum) {
				return errno
			}
		}
	}
	return OK
}

// OwnerUsage returns the usage and the limit of one user or group in an export.
func (tx *Tx) OwnerUsage(x Export, kind OwnerKind, id uint32) OwnerUsage {
	key := ownerKey(x.Root, kind, id)
	return OwnerUsage{kind, id, tx.counter(key), limitOf(&x.Quota, key)}
}

// ExportStat is like FSStat, but takes the quota of an export into account.
func (tx *Tx) ExportStat(export uint32) FSStat {
	s := tx.FSStat()
	x, ok := tx.Handles().Export(export)
	if !ok || x.Quota.Total == (Usage{}) {
		return s
	}
	limit, used := x.Quota.Total, tx.counter(counterKey{dataset: x.Root})
	s = (&state{used: used.Bytes, limit: limit.Bytes}).applyLimit(s)
	if limit.Files > 0 {
		s.TotalFiles, s.FreeFiles = limit.Files, min(s.FreeFiles, limit.Files-min(used.Files, limit.Files))
	}
	return s
}

// SpaceFor is like ExportStat, but counts as available only what the caller's quotas allow for new
// files in the directory h. Root and machines get the figures of the export even if they are
// squashed, because monitoring runs as them.
func (tx *Tx) SpaceFor(req *Request, h Handle) FSStat {
	s := tx.ExportStat(h.Export)
	x, exists := tx.Handles().Export(h.Export)
	rule, admitted := req.Rule(h.Export)
	if a := &req.Call.Auth; !exists || !admitted || !a.HasUser() || a.UID == 0 {
		return s
	}
	c := req.Cred(rule)
	if dir, errno := tx.Inode(h.Ino, h.Gen); errno == OK && dir.Mode&modeSetGID != 0 {
		c.GID = dir.GID
	}
	for _, u := range [...]OwnerUsage{tx.OwnerUsage(x, User, c.UID), tx.OwnerUsage(x, Group, c.GID)} {
		if limit := u.Limit.Bytes; limit > 0 {
			s.AvailBytes = min(s.AvailBytes, limit-min(limit, u.Usage.Bytes))
		}
		if limit := u.Limit.Files; limit > 0 { // df takes all files that are not free for used
			free := min(s.FreeFiles, limit-min(limit, u.Usage.Files))
			s.TotalFiles, s.FreeFiles = s.TotalFiles-s.FreeFiles+free, free
		}
	}
	return s
}

// listPage is the number of items that a listing reads while it holds off Apply.
const listPage = 128

// Owners calls fn for the users, and then the groups, that own files in a dataset, in order of ID,
// until it returns false.
func (v *Volume) Owners(path string, fn func(u OwnerUsage) bool) error {
	for from := (counterKey{kind: countUser}); ; {
		var page []OwnerUsage
		err := v.inspect(func(tx *Tx) error {
			ds, r := tx.datasetAt(path)
			if r != nil {
				return r
			}
			from.dataset = ds.Root
			q := tx.Handles().quotas[ds.Root]
			tx.scanCounters(from, counterKey{ds.Root, countGroup, math.MaxUint64, 0}, func(key counterKey, u Usage) bool {
				page = append(page, OwnerUsage{OwnerKind(key.kind), uint32(key.id), u, limitOf(q, key)})
				from.kind, from.id = key.kind, key.id+1
				return len(page) < listPage
			})
			return nil
		})
		if err != nil || slices.ContainsFunc(page, func(u OwnerUsage) bool { return !fn(u) }) || len(page) < listPage {
			return err
		}
	}
}

// limitOf returns the limit on a counter of usage. q may be nil.
func limitOf(q *Quota, key counterKey) Usage {
	if q == nil {
		return Usage{}
	}
	own, each := q.Users, q.EachUser
	switch key.kind {
	case countTotal:
		return q.Total
	case countGroup:
		own, each = q.Groups, q.EachGroup
	}
	if limit, ok := own[uint32(key.id)]; ok || key.id == 0 {
		return limit
	}
	return each
}
