package adopt

import (
	"encoding/binary"
	"slices"
)

// The format of a POSIX ACL in an extended attribute: a version, and then entries of a tag,
// permissions and an ID, all in little-endian order (acl(5), linux/posix_acl_xattr.h).
const (
	aclHeaderBytes = 4
	aclEntryBytes  = 8

	aclUser        = 0x02
	aclOwningGroup = 0x04
	aclGroup       = 0x08
)

// foreignACLs are the attributes of ACLs that are not POSIX ACLs, as on ZFS.
var foreignACLs = []string{"system.nfs4_acl", "system.nfs4_acl_xdr", "system.nfs4acl", "system.richacl"}

// permissions returns the mode that the file gets in a volume, which has no ACLs. It is the widest
// mode that gives no user an access that the ACL denies.
func (f *file) permissions(a *attributes) uint32 {
	mode := uint32(f.mode) & 0o7777
	if slices.ContainsFunc(a.other, func(name string) bool { return slices.Contains(foreignACLs, name) }) {
		return mode &^ 0o077
	}
	// With an ACL, the group bits of the mode are the mask, which limits all entries below.
	mask := mode >> 3 & 7
	group, other := mask, mode&7
	for at := aclHeaderBytes; at+aclEntryBytes <= len(a.acl); at += aclEntryBytes {
		entry := a.acl[at:]
		allowed := uint32(binary.LittleEndian.Uint16(entry[2:])) & mask
		switch binary.LittleEndian.Uint16(entry) {
		case aclOwningGroup:
			group &= allowed
		case aclUser: // without the entry, the user counts as a member of the group, or as other
			if binary.LittleEndian.Uint32(entry[4:]) != f.uid {
				group, other = group&allowed, other&allowed
			}
		case aclGroup: // members who are also in the owning group have that group's access anyway
			other &= allowed
		}
	}
	return mode&^0o077 | group<<3 | other
}
