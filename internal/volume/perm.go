package volume

import "holdfast/internal/volume/acl"

// Permission bits of a mode.
const (
	modeSetUID = 0o4000
	modeSetGID = 0o2000
	modeSticky = 0o1000
	modeGroupX = 0o010
	modeBits   = 0o7777
	modeGroup  = 0o070
	modePerms  = 0o777

	permRead  = acl.Read
	permWrite = acl.Write
	permExec  = acl.Execute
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

// perms returns the requests (permRead...) that the caller is granted.
func perms(c *Cred, n *Inode) acl.Grants {
	switch {
	case c == nil:
		return acl.Granting(permRead | permWrite | permExec)
	case c.UID == 0:
		// The superuser may do anything, but may execute a file only if an execute bit is set.
		if n.Type == TypeDir || n.Mode&0o111 != 0 {
			return acl.Granting(permRead | permWrite | permExec)
		}
		return acl.Granting(permRead | permWrite)
	case c.UID == n.UID:
		return acl.Granting(acl.Perm(n.Mode >> 6))
	case n.ACL != "" && n.Mode&modeGroup != 0: // Linux, too, ignores an ACL whose mask is empty
		return n.ACL.Grants(c.UID, n.GID, c.InGroup)
	case c.InGroup(n.GID):
		return acl.Granting(acl.Perm(n.Mode >> 3))
	}
	return acl.Granting(acl.Perm(n.Mode))
}

func checkPerm(c *Cred, n *Inode, want acl.Perm) Errno {
	if !perms(c, n).Has(want) {
		return ErrAccess
	}
	return OK
}

// owns reports whether the caller has the owner's privileges.
func owns(c *Cred, n *Inode) bool { return c == nil || c.UID == 0 || c.UID == n.UID }

// AccessSupported returns the ACCESS bits that mean something for a type: DELETE and LOOKUP only
// for directories, EXECUTE only for the others.
func AccessSupported(t FileType) uint32 {
	if t == TypeDir {
		return AccessRead | AccessLookup | AccessModify | AccessExtend | AccessDelete
	}
	return AccessRead | AccessModify | AccessExtend | AccessExecute
}

// Access returns the subset of the ACCESS4_* bits in want that the caller is granted. See RFC 8881
// section 18.1 and the constants AccessRead, AccessLookup and so on.
func (tx *Tx) Access(c *Cred, n *Inode, want uint32) uint32 {
	p := perms(c, n)
	if tx.Immutable(n) {
		p &= acl.Granting(permRead | permExec)
	}
	var have uint32
	if p.Has(permRead) {
		have |= AccessRead | AccessXattrRead | AccessXattrList
	}
	if p.Has(permWrite) {
		have |= AccessXattrWrite
	}
	if n.Type == TypeDir {
		if p.Has(permExec) {
			have |= AccessLookup
			if p.Has(permWrite | permExec) {
				have |= AccessModify | AccessExtend | AccessDelete
			}
		}
	} else {
		if p.Has(permWrite) {
			have |= AccessModify | AccessExtend
		}
		if p.Has(permExec) {
			have |= AccessExecute
		}
	}
	return have & want
}

// MayOpen checks read and write permission for an open. As is usual for NFS servers, the owner
// always passes, so a file stays usable for its creator after chmod 0. Execute permission implies
// read permission, because a client must read a file to run it.
func (tx *Tx) MayOpen(c *Cred, n *Inode, read, write bool) Errno {
	if write && tx.Immutable(n) {
		return ErrROFS
	}
	if owns(c, n) {
		return OK
	}
	p := perms(c, n)
	if read && !p.Has(permRead) && !p.Has(permExec) || write && !p.Has(permWrite) {
		return ErrAccess
	}
	return OK
}

// MayReadAndWrite reports whether the caller is granted both permissions at once. With an ACL, it
// is not enough to have each of them through a different group.
func (tx *Tx) MayReadAndWrite(c *Cred, n *Inode) bool { return perms(c, n).Has(permRead | permWrite) }

// MayOpenAtAll reports whether the export rule and the permissions allow the caller to open n for
// either reading or writing.
func (tx *Tx) MayOpenAtAll(c *Cred, n *Inode, rule Rule) bool {
	return tx.MayOpen(c, n, true, false) == OK || !rule.ReadOnly && tx.MayOpen(c, n, false, true) == OK
}

// mayRemove checks the sticky rule: in a sticky directory only the owner of the entry or of the
// directory may remove or rename it.
func mayRemove(c *Cred, dir, n *Inode) Errno {
	if errno := checkPerm(c, dir, permWrite|permExec); errno != OK {
		return errno
	}
	if dir.Mode&modeSticky != 0 && !owns(c, dir) && !owns(c, n) {
		return ErrPerm
	}
	return OK
}

// withoutPrivileges returns the mode after a user other than the superuser has changed the content.
// Like Linux, it clears setuid, and clears setgid if the file is group-executable or the user is
// not in its group.
func withoutPrivileges(c *Cred, mode, gid uint32) uint32 {
	mode &^= modeSetUID
	if mode&modeGroupX != 0 || c != nil && c.UID != 0 && !c.InGroup(gid) {
		mode &^= modeSetGID
	}
	return mode
}
