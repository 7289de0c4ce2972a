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
func (q *Quota) Total() Limit { return Limit{q.Size, q.Files} }

// Limit returns the entry's limit.
func (o OwnerLimit) Limit() Limit { return Limit{o.Size, o.Files} }

// IsZero reports whether the quota has no entries.
func (q Quota) IsZero() bool { return q.Equal(&Quota{}) }

// Equal reports whether two quotas have the same entries in the same order.
func (q *Quota) Equal(o *Quota) bool {
	return q.Total() == o.Total() && q.EachUser == o.EachUser && q.EachGroup == o.EachGroup && slices.Equal(q.Users, o.Users) && slices.Equal(q.Groups, o.Groups)
}

// Limits returns the quota in the form that a volume enforces.
func (q *Quota) Limits() exportfs.Quota {
	byID := func(list []OwnerLimit) (m map[uint32]exportfs.Usage) {
		if len(list) > 0 {
			m = make(map[uint32]exportfs.Usage, len(list))
		}
		for _, o := range list {
			m[o.ID] = o.Limit().usage()
		}
		return m
	}
	return exportfs.Quota{Total: q.Total().usage(), EachUser: q.EachUser.usage(), EachGroup: q.EachGroup.usage(), Users: byID(q.Users), Groups: byID(q.Groups)}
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

func (*Quota) short() string { return "size" }
func (*Limit) short() string { return "size" }

func (d *decoder) quota(q *Quota, key string) {
	if !d.has(key) {
		return
	}
	owners := func(list []OwnerLimit, key string) {
		seen := map[uint32]string{}
		for i, o := range list {
			unique(d, seen, fmt.Sprintf("%s[%d].id", key, i), o.ID, "the ID")
		}
	}
	owners(q.Users, key+".users")
	owners(q.Groups, key+".groups")
}

func (d *differ) quota(key string, old, next *Quota) {
	danger := func(was, is Limit) string {
		if (is.Size != 0 && (was.Size == 0 || is.Size < was.Size)) || (is.Files != 0 && (was.Files == 0 || is.Files < was.Files)) {
			return "writes will fail where more than this is stored"
		}
		return ""
	}
	limit := func(key string, was, is Limit) { d.value(key, was.String(), is.String(), danger(was, is)) }
	limit(key, old.Total(), next.Total())
	limit(key+".each_user", old.EachUser, next.EachUser)
	limit(key+".each_group", old.EachGroup, next.EachGroup)
	owners := func(key string, old, next []OwnerLimit, oldEach, nextEach Limit) {
		inEffect := func(o *OwnerLimit, each Limit) (Limit, string) {
			if o == nil {
				return each, ""
			}
			return o.Limit(), cmp.Or(o.Limit().String(), "no limit")
		}
		for _, p := range byName(old, next, func(o *OwnerLimit) string { return fmt.Sprint(o.ID) }) {
			was, wasText := inEffect(p.old, oldEach)
			is, isText := inEffect(p.next, nextEach)
			d.value(key+"["+p.name+"]", wasText, isText, danger(was, is))
		}
	}
	owners(key+".users", old.Users, next.Users, old.EachUser, next.EachUser)
	owners(key+".groups", old.Groups, next.Groups, old.EachGroup, next.EachGroup)
}

// ExportsDigest identifies a set of export paths with their quotas and traits.
type ExportsDigest uint64

// Add adds an export to the set. Of its referral, only the presence counts, because the rest
// depends on other volumes.
func (d *ExportsDigest) Add(path string, q *exportfs.Quota, t exportfs.Traits, refers bool) {
	// The sum of the parts' hashes does not depend on their order. FNV-1a is unrolled because it
	// runs for every export in every status.
	const offset, prime = 14695981039346656037, 1099511628211
	base := uint64(offset)
	for i := range len(path) {
		base = (base ^ uint64(path[i])) * prime
	}
	part := func(kind uint64, id uint32, limit exportfs.Usage) {
		h := base
		for _, word := range [...]uint64{kind, uint64(id), limit.Bytes, limit.Files} {
			h = bits.RotateLeft64((h^word)*prime, 29)
		}
		*d += ExportsDigest(h * prime)
	}
	part(0, 0, q.Total)
	if refers {
		part(5, 0, exportfs.Usage{})
	}
	part(6, t.MaxIOBytes, exportfs.Usage{Files: uint64(t.Audit)})
	part(1, 0, q.EachUser)
	part(2, 0, q.EachGroup)
	for id, limit := range q.Users {
		part(3, id, limit)
	}
	for id, limit := range q.Groups {
		part(4, id, limit)
	}
}
