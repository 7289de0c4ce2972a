package namespace

import (
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// The bits of ACCESS (RFC 8881 section 18.1.1, RFC 1813 section 3.3.4).
const (
	AccessRead    = 1
	AccessLookup  = 2
	AccessModify  = 4
	AccessExtend  = 8
	AccessDelete  = 16
	AccessExecute = 32
	// Bits for extended attributes (RFC 8276 section 8.5).
	AccessXattrRead  = 64
	AccessXattrWrite = 128
	AccessXattrList  = 256
)

// perms returns the combinations of permissions that the caller has on inode. Only the first class
// that the caller belongs to counts, even if a later one would grant more. A nil cred stands for
// the volume itself.
func perms(cred *schema.Cred, inode *schema.Inode) acl.Grants {
	switch {
	case cred == nil:
		return acl.Granting(schema.PermRead | schema.PermWrite | schema.PermExec)
	case cred.UID == 0:
		// The superuser may do anything, but may execute a file only if an execute bit is set.
		if inode.Type == schema.TypeDir || inode.Mode&0o111 != 0 {
			return acl.Granting(schema.PermRead | schema.PermWrite | schema.PermExec)
		}
		return acl.Granting(schema.PermRead | schema.PermWrite)
	case cred.UID == inode.UID:
		return acl.Granting(acl.Perm(inode.Mode >> 6))
	case inode.ACL != "" && inode.Mode&schema.ModeGroup != 0: // Linux, too, ignores an ACL whose mask is empty
		return inode.ACL.Grants(cred.UID, inode.GID, cred.InGroup)
	case cred.InGroup(inode.GID):
		return acl.Granting(acl.Perm(inode.Mode >> 3))
	}
	return acl.Granting(acl.Perm(inode.Mode))
}

// checkPerm returns ErrAccess unless the caller has all the permissions in want.
func checkPerm(cred *schema.Cred, inode *schema.Inode, want acl.Perm) nfsstatus.Status {
	if !perms(cred, inode).Has(want) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// isPrivileged reports whether the caller is the superuser, or the volume itself, which has no
// credentials.
func isPrivileged(cred *schema.Cred) bool { return cred == nil || cred.UID == 0 }

// owns reports whether the caller has the owner's privileges.
func owns(cred *schema.Cred, inode *schema.Inode) bool {
	return isPrivileged(cred) || cred.UID == inode.UID
}

// AccessSupported returns the ACCESS bits that mean something for a type: DELETE and LOOKUP only
// for directories, EXECUTE only for the others.
func AccessSupported(t schema.FileType) uint32 {
	if t == schema.TypeDir {
		return AccessRead | AccessLookup | AccessModify | AccessExtend | AccessDelete
	}
	return AccessRead | AccessModify | AccessExtend | AccessExecute
}

// Access returns the subset of the ACCESS4_* bits in want that the caller is granted. See RFC 8881
// section 18.1 and the constants AccessRead, AccessLookup and so on.
func (t *Tree) Access(cred *schema.Cred, inode *schema.Inode, want uint32) uint32 {
	grants := perms(cred, inode)
	if t.tx.Immutable(inode) {
		grants &= acl.Granting(schema.PermRead | schema.PermExec)
	}

	var have uint32
	if grants.Has(schema.PermRead) {
		have |= AccessRead | AccessXattrRead | AccessXattrList
	}
	if grants.Has(schema.PermWrite) {
		have |= AccessXattrWrite
	}

	if inode.Type == schema.TypeDir {
		if grants.Has(schema.PermExec) {
			have |= AccessLookup
			if grants.Has(schema.PermWrite | schema.PermExec) {
				have |= AccessModify | AccessExtend | AccessDelete
			}
		}
	} else {
		if grants.Has(schema.PermWrite) {
			have |= AccessModify | AccessExtend
		}
		if grants.Has(schema.PermExec) {
			have |= AccessExecute
		}
	}
	return have & want
}

// MayOpen checks read and write permission for an open. As is usual for NFS servers, the owner
// always passes, so a file stays usable for its creator after chmod 0. Execute permission implies
// read permission, because a client must read a file to run it.
func (t *Tree) MayOpen(cred *schema.Cred, inode *schema.Inode, read, write bool) nfsstatus.Status {
	if write && t.tx.Immutable(inode) {
		return nfsstatus.ErrROFS
	}
	if owns(cred, inode) {
		return nfsstatus.OK
	}

	grants := perms(cred, inode)
	mayRead := grants.Has(schema.PermRead) || grants.Has(schema.PermExec)
	if read && !mayRead {
		return nfsstatus.ErrAccess
	}
	if write && !grants.Has(schema.PermWrite) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// MayReadAndWrite reports whether the caller is granted both permissions at once. With an ACL, it
// is not enough to have each of them through a different group.
func (t *Tree) MayReadAndWrite(cred *schema.Cred, inode *schema.Inode) bool {
	return perms(cred, inode).Has(schema.PermRead | schema.PermWrite)
}

// MayOpenAtAll reports whether the export rule and the permissions allow the caller to open inode
// for either reading or writing.
func (t *Tree) MayOpenAtAll(cred *schema.Cred, inode *schema.Inode, rule exportfs.Rule) bool {
	if t.MayOpen(cred, inode, true /* read */, false /* write */) == nfsstatus.OK {
		return true
	}
	return !rule.ReadOnly && t.MayOpen(cred, inode, false /* read */, true /* write */) == nfsstatus.OK
}

// checkRemovePerm checks that the caller may remove or rename an entry for inode in dir. That takes
// write and search permission on dir and, if dir is sticky, ownership of dir or of inode.
func checkRemovePerm(cred *schema.Cred, dir, inode *schema.Inode) nfsstatus.Status {
	if status := checkPerm(cred, dir, schema.PermWrite|schema.PermExec); status != nfsstatus.OK {
		return status
	}

	sticky := dir.Mode&schema.ModeSticky != 0
	ownsEither := owns(cred, dir) || owns(cred, inode)
	if sticky && !ownsEither {
		return nfsstatus.ErrPerm
	}
	return nfsstatus.OK
}
