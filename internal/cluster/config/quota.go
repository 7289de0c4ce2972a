package config

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"

	"holdfast/internal/wire/exportfs"
)

// Quota limits what an export, and each user and group in it, may store. Zero means no limit.
type Quota struct {
	// Size is the most data that the whole export may store, such as 500GiB. Snapshots do not
	// count.
	Size Size `json:"size,omitempty" min:"64KiB" zero:"no limit" flag:"quota"`
	// Files is the largest number of files and directories in the whole export.
	Files uint64 `json:"files,omitempty" zero:"no limit"`
	// EachUser is the limit of every user other than root that is not listed.
	EachUser Limit `json:"each_user,omitzero" flow:"true"`
	// EachGroup is the limit of every Unix group other than 0 that is not listed.
	EachGroup Limit `json:"each_group,omitzero" flow:"true"`
	// Users are the limits of single users.
	Users []OwnerLimit `json:"users,omitempty" flow:"true"`
	// Groups are the limits of single Unix groups.
	Groups []OwnerLimit `json:"groups,omitempty" flow:"true"`
}

// Limit is a number of bytes and of files. Zero means no limit.
type Limit struct {
	// Size is the most data.
	Size Size `json:"size,omitempty" min:"64KiB" zero:"no limit"`
	// Files is the largest number of files and directories.
	Files uint64 `json:"files,omitempty" zero:"no limit"`
}

// OwnerLimit is the limit of one user or Unix group. An entry without limits exempts the ID from
// the default.
type OwnerLimit struct {
	// ID is the numeric ID of the user or group.
	ID uint32 `json:"id" required:"true"`
	// Size is the most data.
	Size Size `json:"size,omitempty" min:"64KiB" zero:"no limit"`
	// Files is the largest number of files and directories.
	Files uint64 `json:"files,omitempty" zero:"no limit"`
}

// maxOwnerLimits bounds the limits of single users and groups in a volume.
const maxOwnerLimits = 50_000

// Total returns the limit of the whole export.
func (q *Quota) Total() Limit { return Limit{Size: q.Size, Files: q.Files} }

// Limit returns the entry's limit.
func (o OwnerLimit) Limit() Limit { return Limit{Size: o.Size, Files: o.Files} }

// IsZero reports whether the quota has no entries.
func (q Quota) IsZero() bool { return q.Equal(&Quota{}) }

// Equal reports whether two quotas have the same entries in the same order.
func (q *Quota) Equal(other *Quota) bool {
	sameUsers := q.EachUser == other.EachUser && slices.Equal(q.Users, other.Users)
	sameGroups := q.EachGroup == other.EachGroup && slices.Equal(q.Groups, other.Groups)
	return q.Total() == other.Total() && sameUsers && sameGroups
}

// Limits returns the quota in the form that a volume enforces.
func (q *Quota) Limits() exportfs.Quota {
	return exportfs.Quota{
		Total:     q.Total().usage(),
		EachUser:  q.EachUser.usage(),
		EachGroup: q.EachGroup.usage(),
		Users:     limitsByID(q.Users),
		Groups:    limitsByID(q.Groups),
	}
}

// limitsByID returns the limits of users or groups as a map, which is nil if there are none.
func limitsByID(owners []OwnerLimit) map[uint32]exportfs.Usage {
	if len(owners) == 0 {
		return nil
	}

	limits := make(map[uint32]exportfs.Usage, len(owners))
	for _, owner := range owners {
		limits[owner.ID] = owner.Limit().usage()
	}
	return limits
}

func (l Limit) usage() exportfs.Usage { return exportfs.Usage{Bytes: uint64(l.Size), Files: l.Files} }

// String describes the limit, or returns "" if there is none.
func (l Limit) String() string {
	var parts []string
	if l.Size != 0 {
		parts = append(parts, l.Size.String())
	}
	if l.Files != 0 {
		parts = append(parts, fmt.Sprintf("%d files", l.Files))
	}
	return join(parts)
}

// hint implements hinter.
func (*Quota) hint(key string) string {
	switch key {
	case "bytes", "limit", "hard":
		return `did you mean "size"?`
	case "inodes":
		return `did you mean "files"?`
	case "soft", "grace":
		return "all limits are hard limits, and an alert is raised before one is reached"
	}
	return ""
}

// short implements shorthand.
func (*Quota) short() string { return "size" }

// short implements shorthand.
func (*Limit) short() string { return "size" }

// checkQuota rejects a user or a group that is listed twice.
func (d *decoder) checkQuota(quota *Quota, key string) {
	if !d.has(key) {
		return
	}

	checkOwners := func(list []OwnerLimit, listKey string) {
		seen := map[uint32]string{}
		for i, owner := range list {
			checkUnique(d, seen, fmt.Sprintf("%s[%d].id", listKey, i), owner.ID, "the ID")
		}
	}
	checkOwners(quota.Users, key+".users")
	checkOwners(quota.Groups, key+".groups")
}

// compareQuota compares two quotas, with one change for each limit.
func (d *differ) compareQuota(key string, old, next *Quota) {
	compare := func(key string, before, after Limit) {
		d.compareValue(key, before.String(), after.String(), limitWarning(before, after))
	}
	compare(key, old.Total(), next.Total())
	compare(key+".each_user", old.EachUser, next.EachUser)
	compare(key+".each_group", old.EachGroup, next.EachGroup)

	d.compareOwnerLimits(key+".users", old.Users, next.Users, old.EachUser, next.EachUser)
	d.compareOwnerLimits(key+".groups", old.Groups, next.Groups, old.EachGroup, next.EachGroup)
}

// compareOwnerLimits compares the limits of single users or groups. oldEach and nextEach apply to
// those that are not listed.
func (d *differ) compareOwnerLimits(key string, old, next []OwnerLimit, oldEach, nextEach Limit) {
	inEffect := func(entry *OwnerLimit, each Limit) (limit Limit, text string) {
		if entry == nil {
			return each, ""
		}
		return entry.Limit(), cmp.Or(entry.Limit().String(), "no limit")
	}

	for _, owner := range byName(old, next, func(o *OwnerLimit) string { return fmt.Sprint(o.ID) }) {
		before, beforeText := inEffect(owner.old, oldEach)
		after, afterText := inEffect(owner.next, nextEach)
		d.compareValue(key+"["+owner.name+"]", beforeText, afterText, limitWarning(before, after))
	}
}

// limitWarning returns a warning if a limit becomes stricter, and otherwise "".
func limitWarning(before, after Limit) string {
	if before.looserThan(after) {
		return "writes will fail where more than this is stored"
	}
	return ""
}

// ExportsDigest identifies a set of export paths with their quotas and traits.
type ExportsDigest uint64

// The kinds of parts that an ExportsDigest sums up. Their numbers are hashed.
const (
	digestTotal     = 0
	digestEachUser  = 1
	digestEachGroup = 2
	digestUser      = 3
	digestGroup     = 4
	digestReferral  = 5
	digestTraits    = 6
)

// Add adds an export to the set. refers says whether the export is a referral. The referral's
// target is left out of the digest, because it depends on other volumes.
func (d *ExportsDigest) Add(path string, quota *exportfs.Quota, traits exportfs.Traits, refers bool) {
	// The sum of the parts' hashes does not depend on their order. FNV-1a is unrolled because it
	// runs for every export in every status.
	const offset, prime = 14695981039346656037, 1099511628211
	pathHash := uint64(offset)
	for i := range len(path) {
		pathHash = (pathHash ^ uint64(path[i])) * prime
	}

	addPart := func(kind uint64, id uint32, limit exportfs.Usage) {
		sum := pathHash
		for _, word := range [...]uint64{kind, uint64(id), limit.Bytes, limit.Files} {
			// A multiplication only carries bits upward, so the rotation brings the high ones back
			// down.
			sum = bits.RotateLeft64((sum^word)*prime, 29)
		}
		*d += ExportsDigest(sum * prime)
	}

	const noID = 0
	addPart(digestTotal, noID, quota.Total)
	if refers {
		addPart(digestReferral, noID, exportfs.Usage{})
	}

	// The traits are two numbers, which take the places of an ID and a limit.
	addPart(digestTraits, traits.MaxIOBytes, exportfs.Usage{Files: uint64(traits.Audit)})

	addPart(digestEachUser, noID, quota.EachUser)
	addPart(digestEachGroup, noID, quota.EachGroup)
	for id, limit := range quota.Users {
		addPart(digestUser, id, limit)
	}
	for id, limit := range quota.Groups {
		addPart(digestGroup, id, limit)
	}
}
