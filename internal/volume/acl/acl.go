// Package acl implements POSIX access control lists (acl(5)), which are the only kind that a volume
// stores, and their translation to and from NFSv4 ACLs (RFC 8881 section 6).
//
// docs/how-to/use-acls.md describes the translation for users.
package acl

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
)

// Perm is a set of permissions, with the bits that they have in a mode.
type Perm uint8

// The permissions.
const (
	Execute Perm = 1 << iota
	Write
	Read

	allPerms = Read | Write | Execute
)

// Tag says which users an entry applies to. Tags have the values of Linux and of NFSACL,
// which are also the order of the entries.
type Tag uint8

// The values of Tag.
const (
	Owner Tag = 1 << iota
	User
	OwningGroup
	Group
	// Mask limits the permissions of the User, OwningGroup and Group entries.
	Mask
	Other
)

// Named reports whether entries with this tag have an ID.
func (t Tag) Named() bool { return t == User || t == Group }

// Entry is one entry of an ACL.
type Entry struct {
	Tag  Tag
	Perm Perm
	ID   uint32 // 0 unless Tag.Named
}

func (e Entry) compare(o Entry) int {
	return cmp.Or(cmp.Compare(e.Tag, o.Tag), cmp.Compare(e.ID, o.ID))
}

// valid reports whether the entry has a known tag, known permissions, and an ID that suits its tag.
func (e Entry) valid() bool {
	if e.Perm > allPerms {
		return false
	}

	switch e.Tag {
	case User, Group:
		return e.ID != math.MaxUint32
	case Owner, OwningGroup, Mask, Other:
		return e.ID == 0
	default:
		return false
	}
}

// ACL is an immutable list of entries. The empty ACL stands for none. Its bytes are a stored
// format: for each entry in order, the tag, the permissions and the ID in big-endian order. An ACL
// that is converted from a string must be checked with Valid before any other use.
type ACL string

const (
	// MaxEntries is the most that the NFSACL protocol can carry.
	MaxEntries = 1024
	// MaxBytes bounds the length of an ACL.
	MaxBytes = MaxEntries * entryBytes

	entryBytes = 6
	// minimalEntries is the number of entries of an ACL that says no more than a mode.
	minimalEntries = 3
)

// The reasons for which an ACL is refused.
var (
	ErrInvalid     = errors.New("acl: invalid list of entries")
	ErrTooLong     = errors.New("acl: too many entries")
	ErrUnsupported = errors.New("acl: no POSIX ACL can express an entry")
)

// New returns the ACL that has the given entries. It sorts them in place.
func New(entries []Entry) (ACL, error) {
	if len(entries) > MaxEntries {
		return "", ErrTooLong
	}

	for i := range entries {
		if !entries[i].Tag.Named() {
			entries[i].ID = 0
		}
	}
	slices.SortStableFunc(entries, Entry.compare)

	if a := pack(entries); a.Valid() {
		return a, nil
	}
	return "", ErrInvalid
}

// pack encodes entries in their given order, without checking them.
func pack(entries []Entry) ACL {
	b := make([]byte, 0, len(entries)*entryBytes)
	for _, entry := range entries {
		b = append(b, byte(entry.Tag), byte(entry.Perm))
		b = binary.BigEndian.AppendUint32(b, entry.ID)
	}
	return ACL(b)
}

// FromMode returns the ACL that is equivalent to a mode.
func FromMode(mode uint32) ACL {
	return pack([]Entry{
		{Tag: Owner, Perm: Perm(mode>>6) & allPerms},
		{Tag: OwningGroup, Perm: Perm(mode>>3) & allPerms},
		{Tag: Other, Perm: Perm(mode) & allPerms},
	})
}

// Valid reports whether a is empty or well-formed. Like Linux, it allows an ID to be named twice.
func (a ACL) Valid() bool {
	if a == "" {
		return true
	}
	if len(a)%entryBytes != 0 || len(a) > MaxBytes {
		return false
	}

	var seen Tag
	var last Entry
	for entry := range a.All() {
		repeated := !entry.Tag.Named() && seen&entry.Tag != 0
		outOfOrder := entry.compare(last) < 0
		if !entry.valid() || repeated || outOfOrder {
			return false
		}
		seen |= entry.Tag
		last = entry
	}

	required := Owner | OwningGroup | Other
	if seen&(User|Group) != 0 {
		// acl(5) requires a mask as soon as a user or a group is named.
		required |= Mask
	}
	return seen&required == required
}

// Len returns the number of entries.
func (a ACL) Len() int { return len(a) / entryBytes }

// at decodes the entry at position i.
func (a ACL) at(i int) Entry {
	b := a[i*entryBytes:][:entryBytes]
	id := uint32(b[2])<<24 | uint32(b[3])<<16 | uint32(b[4])<<8 | uint32(b[5])
	return Entry{Tag: Tag(b[0]), Perm: Perm(b[1]), ID: id}
}

// All yields the entries in order.
func (a ACL) All() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for i := range a.Len() {
			if !yield(a.at(i)) {
				return
			}
		}
	}
}

// Extended reports whether a says more than a mode can.
func (a ACL) Extended() bool { return a.Len() > minimalEntries }

// classes returns the positions of the entries that the three parts of a mode stand for. The last
// entry but one is the mask if there is one, and otherwise that of the owning group.
func (a ACL) classes() [3]int { return [3]int{0, a.Len() - 2, a.Len() - 1} }

// Mode returns the nine permission bits of a file with this ACL, which must not be empty.
func (a ACL) Mode() (mode uint32) {
	for _, i := range a.classes() {
		mode = mode<<3 | uint32(a.at(i).Perm)
	}
	return mode
}

// WithMode returns the ACL after a chmod.
func (a ACL) WithMode(mode uint32) ACL {
	if a == "" || a.Mode() == mode&0o777 {
		return a
	}

	const permOffset = 1 // within an entry
	perms := [3]Perm{Perm(mode >> 6), Perm(mode >> 3), Perm(mode)}
	b := []byte(a)
	for class, i := range a.classes() {
		b[i*entryBytes+permOffset] = byte(perms[class] & allPerms)
	}
	return ACL(b)
}

// String returns the short text form of acl(5).
func (a ACL) String() string {
	names := map[Tag]string{Owner: "u", User: "u", OwningGroup: "g", Group: "g", Mask: "m", Other: "o"}
	perms := [...]string{"---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx"}

	var parts []string
	for entry := range a.All() {
		id := ""
		if entry.Tag.Named() {
			id = fmt.Sprint(entry.ID)
		}
		parts = append(parts, fmt.Sprintf("%s:%s:%s", names[entry.Tag], id, perms[entry.Perm&allPerms]))
	}
	return strings.Join(parts, ",")
}

// Grants is the set of requests that a user is granted, with one bit for each value of Perm. A Perm
// cannot express that: a member of one group that may read and of another that may write is granted
// either request, but not one for both.
type Grants uint8

// subsets has, for each Perm, the bit 1<<request of every request that asks for no more than it.
var subsets = [...]Grants{
	0:               0b0000_0001,
	Execute:         0b0000_0011,
	Write:           0b0000_0101,
	Write | Execute: 0b0000_1111,
	Read:            0b0001_0001,
	Read | Execute:  0b0011_0011,
	Read | Write:    0b0101_0101,
	allPerms:        0b1111_1111,
}

// Granting returns the requests that one entry grants, which are the subsets of its permissions.
func Granting(p Perm) Grants { return subsets[p&allPerms] }

// Has reports whether a request for all of want is granted.
func (g Grants) Has(want Perm) bool { return g&(1<<want) != 0 }

// Grants returns what the ACL, which must not be empty, grants to a user other than the owner of a
// file with the group gid. inGroup reports whether the user uid is a member of a group. An entry
// that names the user decides alone. Otherwise all of the user's groups count, and the entry for
// others only if no group matches.
func (a ACL) Grants(uid, gid uint32, inGroup func(gid uint32) bool) Grants {
	// The group bits of the mode are the mask, and its lowest bits are the permissions of others.
	mode := a.Mode()
	mask := Perm(mode>>3) & allPerms

	var fromGroups Grants
	for entry := range a.All() {
		switch {
		case entry.Tag == User && entry.ID == uid:
			return Granting(entry.Perm & mask)
		case entry.Tag == OwningGroup && inGroup(gid):
			fromGroups |= Granting(entry.Perm & mask)
		case entry.Tag == Group && inGroup(entry.ID):
			fromGroups |= Granting(entry.Perm & mask)
		}
	}

	// Even a group without permissions grants the empty request, so its members do not count as
	// others.
	if fromGroups != 0 {
		return fromGroups
	}
	return Granting(Perm(mode))
}
