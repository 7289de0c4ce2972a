package volume

import (
	"cmp"
	"math"

	"holdfast/internal/volume/acl"
)

// SetAttr specifies the attributes to change. A nil pointer or false leaves an attribute unchanged.
type SetAttr struct {
	Mode, UID, GID      *uint32
	Size                *uint64
	Atime, Mtime, Btime *int64 // explicit times
	AtimeNow            bool   // server time
	MtimeNow            bool
	// ACL is applied after Mode, and replaces its permission bits. The empty ACL removes one.
	ACL, DefaultACL *acl.ACL
	// Umask is removed from the mode of a new file, unless the file inherits an ACL.
	Umask uint32
}

func (a *SetAttr) empty() bool { return *a == SetAttr{} }

// SetAttr changes attributes, with the permission checks of POSIX chmod, chown, truncate, utimensat
// and setfacl. canWrite means that an open stateid has already proved write access (for truncate).
// The change is atomic.
func (tx *Tx) SetAttr(c *Cred, n *Inode, attr SetAttr, canWrite bool) (*Inode, Errno) {
	if errno := tx.checkWritable(n); errno != OK {
		return nil, errno
	}
	n, errno := tx.current(n)
	if errno != OK {
		return nil, errno
	}
	tx.dropNoOwner(&attr)
	if attr.empty() {
		return n, OK
	}
	if errno := tx.maySetAttr(c, n, &attr, canWrite); errno != OK {
		return nil, errno
	}
	var grows uint64
	if attr.Size != nil {
		grows = more(n, usedAfterResize(n, *attr.Size))
	}
	switch {
	case attr.Size != nil && *attr.Size <= n.Size:
		errno = tx.admitTrim(0, n)
	case attr.Size != nil && tx.room.Full && tx.spills(n, *attr.Size):
		errno = ErrNoSpace
	default:
		errno = tx.admit(grows, n)
	}
	if errno := cmp.Or(errno, tx.checkACLSpace(n, &attr, grows), tx.checkSetAttrQuota(c, n, &attr)); errno != OK {
		return nil, errno
	}
	if attr.Size != nil && *attr.Size > n.Size && n.trimming {
		return nil, ErrDelay
	}
	if errno := tx.BreakDelegations(n); errno != OK {
		return nil, errno
	}
	m := *n
	m.HasVerifier, m.Verifier = false, [8]byte{}
	m.Mode = modeAfter(c, n, &attr)
	m.ACL = m.ACL.WithMode(m.Mode)
	m.setACLs(&attr)
	if attr.UID != nil {
		m.UID = *attr.UID
	}
	if attr.GID != nil {
		m.GID = *attr.GID
	}
	if attr.Size != nil {
		tx.resize(&m, *attr.Size)
		m.Mtime = tx.now
	}
	switch {
	case attr.Atime != nil:
		m.Atime = *attr.Atime
	case attr.AtimeNow:
		m.Atime = tx.now
	}
	switch {
	case attr.Mtime != nil:
		m.Mtime = *attr.Mtime
	case attr.MtimeNow:
		m.Mtime = tx.now
	}
	if attr.Btime != nil {
		m.Btime = *attr.Btime
	}
	if attr.Atime != nil || attr.AtimeNow {
		tx.v.pendingAtimes.forget(n.Ino)
	}
	tx.touch(&m)
	return &m, OK
}

// dropNoOwner treats an owner or group of -1 as not set.
func (tx *Tx) dropNoOwner(attr *SetAttr) {
	if attr.UID != nil && *attr.UID == math.MaxUint32 {
		attr.UID = nil
	}
	if attr.GID != nil && *attr.GID == math.MaxUint32 {
		attr.GID = nil
	}
}

// spills reports whether a new size moves the content to an object, which takes space and an inode
// on the host.
func (tx *Tx) spills(n *Inode, size uint64) bool {
	return n.Inline && n.Size > 0 && size > InlineBytes
}

func (tx *Tx) maySetAttr(c *Cred, n *Inode, a *SetAttr, canWrite bool) Errno {
	owner, root := owns(c, n), c == nil || c.UID == 0
	if a.Size != nil {
		switch {
		case n.Type == TypeDir:
			return ErrIsDir
		case n.Type != TypeFile:
			return ErrInval
		case *a.Size > max(tx.MaxFile(), n.Size):
			return ErrFBig
		}
		if !canWrite {
			if errno := tx.MayOpen(c, n, false, true); errno != OK {
				return errno
			}
		}
	}
	if errno := a.checkACLs(n); errno != OK {
		return errno
	}
	switch {
	case (a.Mode != nil || a.ACL != nil || a.DefaultACL != nil) && !owner,
		a.UID != nil && !root && !(owner && *a.UID == n.UID),
		a.GID != nil && !root && !(owner && (*a.GID == n.GID || c.InGroup(*a.GID))),
		(a.Atime != nil || a.Mtime != nil || a.Btime != nil) && !owner:
		return ErrPerm
	}
	if (a.AtimeNow || a.MtimeNow) && !owner && !canWrite {
		return checkPerm(c, n, permWrite)
	}
	return OK
}

// modeAfter applies chmod, and the effects of chown, truncate and a new ACL on the setuid and
// setgid bits. As in Linux, chown clears them for all users including the superuser, since NFS
// clients leave that to the server. truncate clears them for all users except the superuser.
func modeAfter(c *Cred, n *Inode, a *SetAttr) uint32 {
	root := c == nil || c.UID == 0
	mode := n.Mode
	if a.Mode != nil {
		mode = *a.Mode & modeBits
	}
	if (a.Mode != nil || a.ACL != nil && *a.ACL != "") && !root && !c.InGroup(n.GID) {
		mode &^= modeSetGID
	}
	if n.Type == TypeDir {
		return mode
	}
	if a.UID != nil || a.GID != nil || a.Size != nil && !root {
		mode = withoutPrivileges(c, mode, n.GID)
	}
	return mode
}

// checkSetAttrQuota checks a new size and a new group. As in Linux, the superuser may give a file
// to a user or a group that has no space for it.
func (tx *Tx) checkSetAttrQuota(c *Cred, n *Inode, a *SetAttr) Errno {
	if a.GID != nil && *a.GID != n.GID && c != nil && c.UID != 0 {
		if q := tx.quota(n); q != nil && tx.exceeds(q, ownerKey(n.dataset, Group, *a.GID), n.usage()) {
			return ErrDQuot
		}
	}
	if a.Size == nil {
		return OK
	}
	return tx.checkQuota(charge{n, Usage{Bytes: more(n, usedAfterResize(n, *a.Size))}})
}
