package acl

import "slices"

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

	inheritFlags = FileInherit | DirectoryInherit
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

// rights returns the bits of ACE.Access that p stands for. dir says that the file is a directory,
// where writing includes the removal of entries.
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
	aces := access.appendACEs(nil, 0 /* flags */, dir)
	if defaults != "" {
		aces = defaults.appendACEs(aces, inheritFlags|InheritOnly, dir)
	}
	return aces
}

// effectiveEntries returns the entries with the mask applied. It leaves out the mask itself, and a
// user's further entries, which no check reaches.
func (a ACL) effectiveEntries() []Entry {
	var entries []Entry
	mask := Perm(a.Mode()>>3) & allPerms // the group bits of the mode are the mask
	for entry := range a.All() {
		// The owner's entry comes first, so a user's entry always has one before it.
		repeatedUser := entry.Tag == User && entry.compare(entries[len(entries)-1]) == 0
		if repeatedUser || entry.Tag == Mask {
			continue
		}

		if entry.Tag != Owner && entry.Tag != Other {
			entry.Perm &= mask
		}
		entries = append(entries, entry)
	}
	return entries
}

// union returns the permissions that any of the entries has.
func union(entries []Entry) Perm {
	var perm Perm
	for _, entry := range entries {
		perm |= entry.Perm
	}
	return perm
}

// appendACEs appends the ACEs for one ACL. A POSIX check ends at the first class that matches,
// while an NFSv4 check goes on, so each class is denied what only a later class would give it. Each
// ACE gets flags, and dir says that the ACL belongs to a directory.
func (a ACL) appendACEs(aces []ACE, flags uint32, dir bool) []ACE {
	add := func(typ uint32, entry Entry, access uint32) {
		ace := ACE{Type: typ, Flags: flags, Access: access, Tag: entry.Tag, ID: entry.ID}
		if entry.Tag == Group {
			ace.Flags |= IdentifierGroup
		}
		if access != 0 {
			aces = append(aces, ace)
		}
	}

	entries := a.effectiveEntries()
	firstGroup := slices.IndexFunc(entries, func(entry Entry) bool { return entry.Tag == OwningGroup })
	owner := entries[0]
	users := entries[1:firstGroup]
	groups := entries[firstGroup : len(entries)-1]
	other := entries[len(entries)-1]

	add(Deny, owner, (union(entries) &^ owner.Perm).rights(dir))
	add(Allow, owner, owner.Perm.rights(dir)|anyoneRights|ownerRights)

	later := union(groups) | other.Perm
	for _, entry := range users {
		add(Deny, entry, (later &^ entry.Perm).rights(dir))
		add(Allow, entry, entry.Perm.rights(dir)|anyoneRights)
	}

	// A user may be in several groups, so all of them allow before any denies.
	for _, entry := range groups {
		add(Allow, entry, entry.Perm.rights(dir)|anyoneRights)
	}
	for _, entry := range groups {
		add(Deny, entry, (other.Perm &^ entry.Perm).rights(dir))
	}

	add(Allow, other, other.Perm.rights(dir)|anyoneRights)
	return aces
}

// FromNFS4 translates an NFSv4 ACL to an access ACL and a default ACL, which may be empty. Whatever
// groups a user is in, the two ACLs allow no reading, writing or executing that the ACEs do not,
// except to the owner in the default ACL.
func FromNFS4(aces []ACE, dir bool) (access, defaults ACL, err error) {
	if len(aces) > MaxACEs {
		return "", "", ErrTooLong
	}

	var own, inherited []ACE
	for _, ace := range aces {
		if !ace.supported(dir) {
			return "", "", ErrUnsupported
		}
		if ace.Flags&inheritFlags != 0 {
			inherited = append(inherited, ace)
		}
		if ace.Flags&InheritOnly == 0 {
			own = append(own, ace)
		}
	}

	access, err = translate(own, dir)
	if err != nil || inherited == nil {
		return access, "", err
	}

	// Without an inherited ACE for the owner, users would be locked out of their own new files.
	// Adding one is safe, because an owner could change the ACL anyway.
	if !slices.ContainsFunc(inherited, func(ace ACE) bool { return ace.Tag == Owner }) {
		owner := access.at(0)
		inherited = append(inherited, ACE{Type: Allow, Access: owner.Perm.rights(dir), Tag: Owner})
	}
	defaults, err = translate(inherited, dir)

	// The mask gets the permissions of others too. Otherwise the mode of a new file, such as 0644,
	// could leave something for others and an empty mask, which turns the ACL off.
	if defaults.Extended() {
		otherBits := defaults.Mode() & 0o007
		defaults = defaults.WithMode(defaults.Mode() | (otherBits << 3))
	}
	return access, defaults, err
}

// supported reports whether a POSIX ACL can express the type and the flags of the ACE.
func (ace ACE) supported(dir bool) bool {
	const knownFlags = inheritFlags | InheritOnly | IdentifierGroup
	knownType := ace.Type == Allow || ace.Type == Deny
	if !knownType || ace.Flags&^knownFlags != 0 {
		return false
	}

	switch ace.Flags & inheritFlags {
	case 0:
		// An ACE that is only for inheritance, but is not inherited, would apply to nothing.
		return ace.Flags&InheritOnly == 0
	case inheritFlags:
		// Only a directory has a default ACL.
		return dir
	default:
		// A default ACL applies to files and directories alike. An ACE that only one of the two
		// inherits would be extended to the other, which is safe only for a denial.
		return dir && ace.Type == Deny
	}
}

// verdict holds the rights on which ACEs have decided so far. The first decision stands.
type verdict struct{ allowed, denied uint32 }

// apply allows or denies those of the rights in access that are still undecided.
func (v *verdict) apply(typ, access uint32) {
	if typ == Allow {
		v.allowed |= access &^ v.denied
	} else {
		v.denied |= access &^ v.allowed
	}
}

// translate turns ACEs into a POSIX ACL, in which each entry has only the rights that the ACEs give
// to all users of that entry. An Allow therefore counts for an entry only if it is certain to match
// all those users, and a Deny counts if it may match any of them.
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
		applyACE(ace, entries, verdicts)
	}

	var mask Perm
	for i := range entries {
		entry := &entries[i]
		entry.Perm = permOf(verdicts[i].allowed, dir)
		if entry.Tag != Owner && entry.Tag != Other {
			mask |= entry.Perm
		}
	}
	if len(entries) > minimalEntries {
		// An empty mask turns the ACL off, and its named users would then count as others.
		if mask == 0 {
			other := entries[len(entries)-1]
			mask = other.Perm
		}
		entries = append(entries, Entry{Tag: Mask, Perm: mask})
	}
	return New(entries)
}

// applyACE applies an ACE to the verdict of its own entry, and to those of the other entries whose
// users it concerns. entries is sorted, and verdicts has the same order.
func applyACE(ace ACE, entries []Entry, verdicts []verdict) {
	if ace.Tag == Other { // EVERYONE@ matches all users
		for i := range verdicts {
			verdicts[i].apply(ace.Type, ace.Access)
		}
		return
	}

	own, _ := slices.BinarySearchFunc(entries, Entry{Tag: ace.Tag, ID: ace.ID}, Entry.compare)
	verdicts[own].apply(ace.Type, ace.Access)

	// An allowance is not certain to match the users of another entry. And the owner is checked
	// against no other entry, so its denials concern none.
	if ace.Type == Allow || ace.Tag == Owner {
		return
	}

	// A named user may be the owner, whose entry is the first. A group may have the users of any
	// entry but the last, which is for those in none of the groups.
	overlapping := verdicts[:len(verdicts)-1]
	if ace.Tag == User {
		overlapping = verdicts[:1]
	}
	denied := verdicts[own].denied
	for i := range overlapping {
		overlapping[i].apply(ace.Type, denied)
	}
}
