package config

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"strings"

	"holdfast/internal/wire/exportfs"
)

// Quota limits what an export, and each user and group in it, may store. Zero means no limit.
type Quota struct {
	// Size and Files limit the whole export. Snapshots do not count.
	Size  Size   `yaml:"size" json:"size,omitempty"`
	Files uint64 `yaml:"files" json:"files,omitempty"`
	// EachUser and EachGroup apply to every ID other than 0 that Users or Groups does not list.
	EachUser  Limit        `yaml:"each_user" json:"each_user,omitzero"`
	EachGroup Limit        `yaml:"each_group" json:"each_group,omitzero"`
	Users     []OwnerLimit `yaml:"users" json:"users,omitempty"`
	Groups    []OwnerLimit `yaml:"groups" json:"groups,omitempty"`
}

// Limit is a number of bytes and of files. Zero means no limit.
type Limit struct {
	Size  Size   `yaml:"size" json:"size,omitempty"`
	Files uint64 `yaml:"files" json:"files,omitempty"`
}

// OwnerLimit is the limit of one user or Unix group. An entry without limits exempts the ID from
// the default.
type OwnerLimit struct {
	ID    uint32 `yaml:"id" json:"id"`
	Size  Size   `yaml:"size" json:"size,omitempty"`
	Files uint64 `yaml:"files" json:"files,omitempty"`
}

const (
	// minQuotaBytes catches sizes that were mistakenly written without a unit.
	minQuotaBytes Size = 64 << 10
	// maxOwnerLimits bounds the limits of single users and groups in a volume.
	maxOwnerLimits = 50_000
)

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
	size := func(s Size, key string) {
		if key += ".size"; d.usable(key) && s != 0 && s < minQuotaBytes {
			d.failAt(key, "%v is too small for a quota; the minimum is %v. Write a size with a unit, such as 50GiB", s, minQuotaBytes)
		}
	}
	size(q.Size, key)
	size(q.EachUser.Size, key+".each_user")
	size(q.EachGroup.Size, key+".each_group")
	owners := func(list []OwnerLimit, key string) {
		seen := map[uint32]string{}
		for i, o := range list {
			at := fmt.Sprintf("%s[%d]", key, i)
			if d.required(at + ".id") {
				unique(d, seen, at+".id", o.ID, "the ID")
			}
			size(o.Size, at)
		}
	}
	owners(q.Users, key+".users")
	owners(q.Groups, key+".groups")
}

func (w *yamlWriter) quota(q *Quota) {
	if q.IsZero() {
		return
	}
	flow := func(l Limit, parts ...string) string {
		if l.Size != 0 {
			parts = append(parts, "size: "+l.Size.String())
		}
		if l.Files != 0 {
			parts = append(parts, fmt.Sprint("files: ", l.Files))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	w.line(4, "quota:")
	writeNonDefault(w, 0, q.Size, 5, "size", "%v")
	writeNonDefault(w, 0, q.Files, 5, "files", "%d")
	writeNonDefault(w, "{}", flow(q.EachUser), 5, "each_user", "%s")
	writeNonDefault(w, "{}", flow(q.EachGroup), 5, "each_group", "%s")
	owners := func(key string, list []OwnerLimit) {
		if len(list) > 0 {
			w.line(5, "%s:", key)
		}
		for _, o := range list {
			w.line(6, "- %s", flow(o.Limit(), fmt.Sprint("id: ", o.ID)))
		}
	}
	owners("users", q.Users)
	owners("groups", q.Groups)
}

func (d *differ) quota(key string, old, next *Quota) {
	danger := func(was, is Limit) string {
		if is.Size != 0 && (was.Size == 0 || is.Size < was.Size) || is.Files != 0 && (was.Files == 0 || is.Files < was.Files) {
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

// ExportsDigest identifies a set of export paths with their quotas.
type ExportsDigest uint64

// Add adds an export to the set.
func (d *ExportsDigest) Add(path string, q *exportfs.Quota) {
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
	part(1, 0, q.EachUser)
	part(2, 0, q.EachGroup)
	for id, limit := range q.Users {
		part(3, id, limit)
	}
	for id, limit := range q.Groups {
		part(4, id, limit)
	}
}
