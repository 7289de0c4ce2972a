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

// perms returns the requests (PermRead...) that the caller is granted.
func perms(c *schema.Cred, n *schema.Inode) acl.Grants {
	switch {
	case c == nil:
		return acl.Granting(schema.PermRead | schema.PermWrite | schema.PermExec)
	case c.UID == 0:
		// The superuser may do anything, but may execute a file only if an execute bit is set.
		if n.Type == schema.TypeDir || n.Mode&0o111 != 0 {
			return acl.Granting(schema.PermRead | schema.PermWrite | schema.PermExec)
		}
		return acl.Granting(schema.PermRead | schema.PermWrite)
	case c.UID == n.UID:
		return acl.Granting(acl.Perm(n.Mode >> 6))
	case n.ACL != "" && n.Mode&schema.ModeGroup != 0: // Linux, too, ignores an ACL whose mask is empty
		return n.ACL.Grants(c.UID, n.GID, c.InGroup)
	case c.InGroup(n.GID):
		return acl.Granting(acl.Perm(n.Mode >> 3))
	}
	return acl.Granting(acl.Perm(n.Mode))
}

func checkPerm(c *schema.Cred, n *schema.Inode, want acl.Perm) nfsstatus.Status {
	if !perms(c, n).Has(want) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// owns reports whether the caller has the owner's privileges.
func owns(c *schema.Cred, n *schema.Inode) bool { return c == nil || c.UID == 0 || c.UID == n.UID }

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
func (t *Tree) Access(c *schema.Cred, n *schema.Inode, want uint32) uint32 {
	p := perms(c, n)
	if t.tx.Immutable(n) {
		p &= acl.Granting(schema.PermRead | schema.PermExec)
	}
	var have uint32
	if p.Has(schema.PermRead) {
		have |= AccessRead | AccessXattrRead | AccessXattrList
	}
	if p.Has(schema.PermWrite) {
		have |= AccessXattrWrite
	}
	if n.Type == schema.TypeDir {
		if p.Has(schema.PermExec) {
			have |= AccessLookup
			if p.Has(schema.PermWrite | schema.PermExec) {
				have |= AccessModify | AccessExtend | AccessDelete
			}
		}
	} else {
		if p.Has(schema.PermWrite) {
			have |= AccessModify | AccessExtend
		}
		if p.Has(schema.PermExec) {
			have |= AccessExecute
		}
	}
	return have & want
}

// MayOpen checks read and write permission for an open. As is usual for NFS servers, the owner
// always passes, so a file stays usable for its creator after chmod 0. Execute permission implies
// read permission, because a client must read a file to run it.
func (t *Tree) MayOpen(c *schema.Cred, n *schema.Inode, read, write bool) nfsstatus.Status {
	if write && t.tx.Immutable(n) {
		return nfsstatus.ErrROFS
	}
	if owns(c, n) {
		return nfsstatus.OK
	}
	p := perms(c, n)
	if (read && !p.Has(schema.PermRead) && !p.Has(schema.PermExec)) || (write && !p.Has(schema.PermWrite)) {
		return nfsstatus.ErrAccess
	}
	return nfsstatus.OK
}

// MayReadAndWrite reports whether the caller is granted both permissions at once. With an ACL, it
// is not enough to have each of them through a different group.
func (t *Tree) MayReadAndWrite(c *schema.Cred, n *schema.Inode) bool {
	return perms(c, n).Has(schema.PermRead | schema.PermWrite)
}

// MayOpenAtAll reports whether the export rule and the permissions allow the caller to open n for
// either reading or writing.
func (t *Tree) MayOpenAtAll(c *schema.Cred, n *schema.Inode, rule exportfs.Rule) bool {
	return t.MayOpen(c, n, true, false) == nfsstatus.OK || (!rule.ReadOnly && t.MayOpen(c, n, false, true) == nfsstatus.OK)
}

// mayRemove checks the sticky rule: in a sticky directory only the owner of the entry or of the
// directory may remove or rename it.
func mayRemove(c *schema.Cred, dir, n *schema.Inode) nfsstatus.Status {
	if errno := checkPerm(c, dir, schema.PermWrite|schema.PermExec); errno != nfsstatus.OK {
		return errno
	}
	if dir.Mode&schema.ModeSticky != 0 && !owns(c, dir) && !owns(c, n) {
		return nfsstatus.ErrPerm
	}
	return nfsstatus.OK
}
