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

	all = Read | Write | Execute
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
	// minimal is the number of entries of an ACL that says no more than a mode.
	minimal = 3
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

func pack(entries []Entry) ACL {
	b := make([]byte, 0, len(entries)*entryBytes)
	for _, e := range entries {
		b = binary.BigEndian.AppendUint32(append(b, byte(e.Tag), byte(e.Perm)), e.ID)
	}
	return ACL(b)
}

// FromMode returns the ACL that is equivalent to a mode.
func FromMode(mode uint32) ACL {
	return pack([]Entry{{Tag: Owner, Perm: Perm(mode>>6) & all}, {Tag: OwningGroup, Perm: Perm(mode>>3) & all}, {Tag: Other, Perm: Perm(mode) & all}})
}

// Valid reports whether a is empty or well-formed. Like Linux, it allows an ID to be named twice.
func (a ACL) Valid() bool {
	if len(a)%entryBytes != 0 || len(a) > MaxBytes {
		return false
	}
	var seen Tag
	var last Entry
	for e := range a.All() {
		known := e.Tag != 0 && e.Tag <= Other && e.Tag&(e.Tag-1) == 0 && e.Perm <= all
		if !known || e.compare(last) < 0 || e.ID == math.MaxUint32 || (!e.Tag.Named() && (e.ID != 0 || seen&e.Tag != 0)) {
			return false
		}
		seen, last = seen|e.Tag, e
	}
	const required = Owner | OwningGroup | Other
	return a == "" || (seen&required == required && (seen&(User|Group) == 0 || seen&Mask != 0))
}

// Len returns the number of entries.
func (a ACL) Len() int { return len(a) / entryBytes }

func (a ACL) at(i int) Entry {
	b := a[i*entryBytes:][:entryBytes]
	return Entry{Tag(b[0]), Perm(b[1]), uint32(b[2])<<24 | uint32(b[3])<<16 | uint32(b[4])<<8 | uint32(b[5])}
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
func (a ACL) Extended() bool { return a.Len() > minimal }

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
	b := []byte(a)
	for class, i := range a.classes() {
		b[i*entryBytes+1] = byte(Perm(mode>>(6-3*class)) & all)
	}
	return ACL(b)
}

// String returns the short text form of acl(5).
func (a ACL) String() string {
	names := map[Tag]string{Owner: "u", User: "u", OwningGroup: "g", Group: "g", Mask: "m", Other: "o"}
	var parts []string
	for e := range a.All() {
		id := ""
		if e.Tag.Named() {
			id = fmt.Sprint(e.ID)
		}
		parts = append(parts, fmt.Sprintf("%s:%s:%c%c%c", names[e.Tag], id, "-r"[e.Perm>>2&1], "-w"[e.Perm>>1&1], "-x"[e.Perm&1]))
	}
	return strings.Join(parts, ",")
}

// Grants is the set of requests that a user is granted, with one bit for each value of Perm. A Perm
// cannot express that: a member of one group that may read and of another that may write is granted
// either request, but not one for both.
type Grants uint8

// Granting returns the requests that one entry grants, which are the subsets of its permissions.
func Granting(p Perm) Grants { return Grants("\x01\x03\x05\x0f\x11\x33\x55\xff"[p&all]) }

// Has reports whether a request for all of want is granted.
func (g Grants) Has(want Perm) bool { return g>>want&1 != 0 }

// Grants returns what the ACL, which must not be empty, grants to a user other than the owner of a
// file with the group gid.
func (a ACL) Grants(uid, gid uint32, inGroup func(gid uint32) bool) Grants {
	mode := a.Mode()
	mask := Perm(mode>>3) & all
	var g Grants
	for e := range a.All() {
		switch {
		case e.Tag == User && e.ID == uid:
			return Granting(e.Perm & mask)
		case e.Tag == OwningGroup && inGroup(gid), e.Tag == Group && inGroup(e.ID):
			g |= Granting(e.Perm & mask)
		}
	}
	return cmp.Or(g, Granting(Perm(mode)))
}
