package volume

// Permission bits of a mode.
const (
	modeSetUID = 0o4000
	modeSetGID = 0o2000
	modeSticky = 0o1000
	modeGroupX = 0o010
	modeBits   = 0o7777

	permRead  = 4
	permWrite = 2
	permExec  = 1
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

// perms returns the permissions (permRead...) that the caller has.
func perms(c *Cred, n *Inode) uint32 {
	switch {
	case c == nil:
		return permRead | permWrite | permExec
	case c.UID == 0:
		// The superuser may do anything, but may execute a file only if an execute bit is set.
		if n.Type == TypeDir || n.Mode&0o111 != 0 {
			return permRead | permWrite | permExec
		}
		return permRead | permWrite
	case c.UID == n.UID:
		return n.Mode >> 6 & 7
	case c.InGroup(n.GID):
		return n.Mode >> 3 & 7
	}
	return n.Mode & 7
}

func checkPerm(c *Cred, n *Inode, want uint32) Errno {
	if perms(c, n)&want != want {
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
		p &^= permWrite
	}
	var have uint32
	if p&permRead != 0 {
		have |= AccessRead | AccessXattrRead | AccessXattrList
	}
	if p&permWrite != 0 {
		have |= AccessXattrWrite
	}
	if n.Type == TypeDir {
		if p&permExec != 0 {
			have |= AccessLookup
			if p&permWrite != 0 {
				have |= AccessModify | AccessExtend | AccessDelete
			}
		}
	} else {
		if p&permWrite != 0 {
			have |= AccessModify | AccessExtend
		}
		if p&permExec != 0 {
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
	if read && p&(permRead|permExec) == 0 || write && p&permWrite == 0 {
		return ErrAccess
	}
	return OK
}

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
// It clears setuid, and clears setgid if the file is group-executable.
func withoutPrivileges(mode uint32) uint32 {
	mode &^= modeSetUID
	if mode&modeGroupX != 0 {
		mode &^= modeSetGID
	}
	return mode
}
