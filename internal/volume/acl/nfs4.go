package acl

import (
	"cmp"
	"slices"
)

// ACE is an entry of an NFSv4 ACL (RFC 8881 section 6.2.1).
type ACE struct {
	Type, Flags, Access uint32
	// Tag is Owner for OWNER@, OwningGroup for GROUP@, Other for EVERYONE@, or User or Group.
	Tag Tag
	ID  uint32
}

// The types of an ACE.
const (
	Allow = 0
	Deny  = 1
)

// The flags of an ACE.
const (
	FileInherit      = 0x01
	DirectoryInherit = 0x02
	InheritOnly      = 0x08
	IdentifierGroup  = 0x40

	inherit = FileInherit | DirectoryInherit
)

// The bits of ACE.Access.
const (
	readData        = 0x000001
	writeData       = 0x000002
	appendData      = 0x000004
	execute         = 0x000020
	deleteChild     = 0x000040
	readAttributes  = 0x000080
	writeAttributes = 0x000100
	readACL         = 0x020000
	writeACL        = 0x040000
	synchronize     = 0x100000

	// No POSIX ACL can take these rights from anyone, or from the owner.
	anyoneRights = readAttributes | readACL | synchronize
	ownerRights  = writeAttributes | writeACL
)

// MaxACEs bounds the result of ToNFS4, and the argument of FromNFS4.
const MaxACEs = 4 * MaxEntries

// rights returns the bits of ACE.Access that p stands for.
func (p Perm) rights(dir bool) (access uint32) {
	if p&Read != 0 {
		access |= readData
	}
	if p&Write != 0 {
		access |= writeData | appendData
		if dir {
			access |= deleteChild
		}
	}
	if p&Execute != 0 {
		access |= execute
	}
	return access
}

// permOf returns the permissions all of whose rights are in access.
func permOf(access uint32, dir bool) (p Perm) {
	for _, bit := range [...]Perm{Read, Write, Execute} {
		if bit.rights(dir)&^access == 0 {
			p |= bit
		}
	}
	return p
}

// ToNFS4 translates a file's access ACL, which must not be empty, and its default ACL.
func ToNFS4(access, defaults ACL, dir bool) []ACE {
	aces := access.appendACEs(nil, 0, dir)
	if defaults != "" {
		aces = defaults.appendACEs(aces, inherit|InheritOnly, dir)
	}
	return aces
}

// appendACEs appends the ACEs for one ACL. A POSIX check ends at the first class that matches,
// while an NFSv4 check goes on, so each class is denied what only a later class would give it.
func (a ACL) appendACEs(aces []ACE, flags uint32, dir bool) []ACE {
	var entries []Entry
	mask := Perm(a.Mode()>>3) & all
	for e := range a.All() {
		if e.Tag != Owner && e.Tag != Other {
			e.Perm &= mask
		}
		if hidden := e.Tag == User && e.compare(entries[len(entries)-1]) == 0; !hidden && e.Tag != Mask {
			entries = append(entries, e)
		}
	}
	add := func(typ uint32, e Entry, access uint32) {
		ace := ACE{Type: typ, Flags: flags, Access: access, Tag: e.Tag, ID: e.ID}
		if e.Tag == Group {
			ace.Flags |= IdentifierGroup
		}
		if access != 0 {
			aces = append(aces, ace)
		}
	}
	union := func(entries []Entry) (p Perm) {
		for _, e := range entries {
			p |= e.Perm
		}
		return p
	}
	firstGroup := slices.IndexFunc(entries, func(e Entry) bool { return e.Tag == OwningGroup })
	owner := entries[0]
	users := entries[1:firstGroup]
	groups := entries[firstGroup : len(entries)-1]
	other := entries[len(entries)-1]

	add(Deny, owner, (union(entries) &^ owner.Perm).rights(dir))
	add(Allow, owner, owner.Perm.rights(dir)|anyoneRights|ownerRights)
	later := union(groups) | other.Perm
	for _, e := range users {
		add(Deny, e, (later &^ e.Perm).rights(dir))
		add(Allow, e, e.Perm.rights(dir)|anyoneRights)
	}
	// A user may be in several groups, so all of them allow before any denies.
	for _, e := range groups {
		add(Allow, e, e.Perm.rights(dir)|anyoneRights)
	}
	for _, e := range groups {
		add(Deny, e, (other.Perm &^ e.Perm).rights(dir))
	}
	add(Allow, other, other.Perm.rights(dir)|anyoneRights)
	return aces
}

// FromNFS4 translates an NFSv4 ACL to an access ACL and a default ACL, which may be empty. Whatever
// groups a user is in, they allow no reading, writing or executing that the ACEs do not.
func FromNFS4(aces []ACE, dir bool) (access, defaults ACL, err error) {
	if len(aces) > MaxACEs {
		return "", "", ErrTooLong
	}
	var own, inherited []ACE
	for _, ace := range aces {
		inherits := ace.Flags & inherit
		switch {
		case ace.Type != Allow && ace.Type != Deny,
			ace.Flags&^(inherit|InheritOnly|IdentifierGroup) != 0,
			inherits != 0 && !dir,
			inherits == 0 && ace.Flags&InheritOnly != 0,
			// A default ACL applies to files and directories alike. Only a denial may be widened.
			inherits != 0 && inherits != inherit && ace.Type == Allow:
			return "", "", ErrUnsupported
		case inherits != 0:
			inherited = append(inherited, ace)
		}
		if ace.Flags&InheritOnly == 0 {
			own = append(own, ace)
		}
	}
	if access, err = translate(own, dir); err != nil || inherited == nil {
		return access, "", err
	}
	// Users would be locked out of their own new files. An owner could change the ACL anyway.
	if !slices.ContainsFunc(inherited, func(ace ACE) bool { return ace.Tag == Owner }) {
		inherited = append(inherited, ACE{Type: Allow, Access: access.at(0).Perm.rights(dir), Tag: Owner})
	}
	// The mode of a new file, such as 0644, must not leave an empty mask and something for others.
	defaults, err = translate(inherited, dir)
	if defaults.Extended() {
		defaults = defaults.WithMode(defaults.Mode() | defaults.Mode()&0o007<<3)
	}
	return access, defaults, err
}

// verdict holds the rights on which ACEs have decided so far. The first decision stands.
type verdict struct{ allowed, denied uint32 }

func (v *verdict) apply(typ, access uint32) {
	if typ == Allow {
		v.allowed |= access &^ v.denied
	} else {
		v.denied |= access &^ v.allowed
	}
}

// translate gives each entry the rights that all of its users have. An ACE therefore allows only if
// it is certain to match them, and denies if it may match one of them.
func translate(aces []ACE, dir bool) (ACL, error) {
	entries := []Entry{{Tag: Owner}, {Tag: OwningGroup}, {Tag: Other}}
	for _, ace := range aces {
		if ace.Tag.Named() {
			entries = append(entries, Entry{Tag: ace.Tag, ID: ace.ID})
		}
	}
	slices.SortFunc(entries, Entry.compare)
	entries = slices.Compact(entries)
	if len(entries) >= MaxEntries { // the mask is still missing
		return "", ErrTooLong
	}
	verdicts := make([]verdict, len(entries))
	for _, ace := range aces {
		at, _ := slices.BinarySearchFunc(entries, Entry{Tag: ace.Tag, ID: ace.ID}, Entry.compare)
		verdicts[at].apply(ace.Type, ace.Access)
		// These are the entries whose users the ACE concerns too, and the rights in question.
		others := verdicts[:0]
		access := verdicts[at].denied
		switch {
		case ace.Tag == Other:
			others, access = verdicts, ace.Access
		case ace.Type == Allow, ace.Tag == Owner:
		case ace.Tag == User:
			others = verdicts[:1] // the owner
		default:
			others = verdicts[:len(verdicts)-1] // all but Other, whose users are in none of the groups
		}
		for i := range others {
			others[i].apply(ace.Type, access)
		}
	}
	var mask Perm
	for i := range entries {
		e := &entries[i]
		e.Perm = permOf(verdicts[i].allowed, dir)
		if e.Tag != Owner && e.Tag != Other {
			mask |= e.Perm
		}
	}
	if len(entries) > minimal {
		// An empty mask turns the ACL off, and its named users would then count as others.
		entries = append(entries, Entry{Tag: Mask, Perm: cmp.Or(mask, entries[len(entries)-1].Perm)})
	}
	return New(entries)
}
