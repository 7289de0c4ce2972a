package namespace

import (
	"cmp"
	"math"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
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
func (t *Tree) SetAttr(c *schema.Cred, n *schema.Inode, attr SetAttr, canWrite bool) (*schema.Inode, nfsstatus.Status) {
	if errno := t.tx.CheckWritable(n); errno != nfsstatus.OK {
		return nil, errno
	}
	n, errno := t.tx.Current(n)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	attr.dropNoOwner()
	if attr.empty() {
		return n, nfsstatus.OK
	}
	if errno := t.maySetAttr(c, n, &attr, canWrite); errno != nfsstatus.OK {
		return nil, errno
	}
	var grows uint64
	if attr.Size != nil {
		grows = filedata.Growth(n, filedata.UsedAfterResize(n, *attr.Size))
	}
	switch {
	case attr.Size != nil && *attr.Size <= n.Size:
		errno = t.tx.Space.AdmitTrim(0, n)
	case attr.Size != nil && t.tx.Space.Room.Full && spills(n, *attr.Size):
		errno = t.tx.Space.Refuse(grows)
	default:
		errno = t.tx.Space.Admit(grows, n)
	}
	if errno := cmp.Or(errno, t.checkACLSpace(n, &attr, grows), t.checkSetAttrQuota(c, n, &attr)); errno != nfsstatus.OK {
		return nil, errno
	}
	if attr.Size != nil && t.files.MayExtend(n, *attr.Size) != nfsstatus.OK {
		return nil, nfsstatus.ErrDelay
	}
	if errno := t.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	m := *n
	m.HasVerifier = false
	m.Verifier = [8]byte{}
	m.Mode = modeAfter(c, n, &attr)
	m.ACL = m.ACL.WithMode(m.Mode)
	attr.setACLs(&m)
	if attr.UID != nil {
		m.UID = *attr.UID
	}
	if attr.GID != nil {
		m.GID = *attr.GID
	}
	if attr.Size != nil {
		t.files.Resize(&m, *attr.Size)
		m.Mtime = t.tx.Now
	}
	switch {
	case attr.Atime != nil:
		m.Atime = *attr.Atime
	case attr.AtimeNow:
		m.Atime = t.tx.Now
	}
	switch {
	case attr.Mtime != nil:
		m.Mtime = *attr.Mtime
	case attr.MtimeNow:
		m.Mtime = t.tx.Now
	}
	if attr.Btime != nil {
		m.Btime = *attr.Btime
	}
	if attr.Atime != nil || attr.AtimeNow {
		t.tx.Base.PendingAtimes.Forget(n.Ino)
	}
	t.tx.Touch(&m)
	t.notePermissions(c, n, &m)
	return &m, nfsstatus.OK
}

// dropNoOwner treats an owner or group of -1 as not set.
func (attr *SetAttr) dropNoOwner() {
	if attr.UID != nil && *attr.UID == math.MaxUint32 {
		attr.UID = nil
	}
	if attr.GID != nil && *attr.GID == math.MaxUint32 {
		attr.GID = nil
	}
}

// spills reports whether a new size moves the content to an object, which takes space and an inode
// on the host.
func spills(n *schema.Inode, size uint64) bool {
	return n.Inline && n.Size > 0 && size > schema.InlineBytes
}

func (t *Tree) maySetAttr(c *schema.Cred, n *schema.Inode, a *SetAttr, canWrite bool) nfsstatus.Status {
	owner := owns(c, n)
	root := c == nil || c.UID == 0
	if a.Size != nil {
		switch {
		case n.Type == schema.TypeDir:
			return nfsstatus.ErrIsDir
		case n.Type != schema.TypeFile:
			return nfsstatus.ErrInval
		case *a.Size > max(t.files.MaxFile(), n.Size):
			return nfsstatus.ErrFBig
		}
		if !canWrite {
			if errno := t.MayOpen(c, n, false, true); errno != nfsstatus.OK {
				return errno
			}
		}
	}
	if errno := a.checkACLs(n); errno != nfsstatus.OK {
		return errno
	}
	switch {
	case (a.Mode != nil || a.ACL != nil || a.DefaultACL != nil) && !owner,
		a.UID != nil && !root && !(owner && *a.UID == n.UID),
		a.GID != nil && !root && !(owner && (*a.GID == n.GID || c.InGroup(*a.GID))),
		(a.Atime != nil || a.Mtime != nil || a.Btime != nil) && !owner:
		return nfsstatus.ErrPerm
	}
	if (a.AtimeNow || a.MtimeNow) && !owner && !canWrite {
		return checkPerm(c, n, schema.PermWrite)
	}
	return nfsstatus.OK
}

// modeAfter applies chmod, and the effects of chown, truncate and a new ACL on the setuid and
// setgid bits. As in Linux, chown clears them for all users including the superuser, since NFS
// clients leave that to the server. truncate clears them for all users except the superuser.
func modeAfter(c *schema.Cred, n *schema.Inode, a *SetAttr) uint32 {
	root := c == nil || c.UID == 0
	mode := n.Mode
	if a.Mode != nil {
		mode = *a.Mode & schema.ModeBits
	}
	if (a.Mode != nil || (a.ACL != nil && *a.ACL != "")) && !root && !c.InGroup(n.GID) {
		mode &^= schema.ModeSetGID
	}
	if n.Type == schema.TypeDir {
		return mode
	}
	if a.UID != nil || a.GID != nil || (a.Size != nil && !root) {
		mode = schema.WithoutPrivileges(c, mode, n.GID)
	}
	return mode
}

// checkSetAttrQuota checks a new size and a new group. As in Linux, the superuser may give a file
// to a user or a group that has no space for it.
func (t *Tree) checkSetAttrQuota(c *schema.Cred, n *schema.Inode, a *SetAttr) nfsstatus.Status {
	if a.GID != nil && *a.GID != n.GID && c != nil && c.UID != 0 {
		if q := t.tx.Space.Quota(n); q != nil {
			if errno := t.tx.Space.CheckCounter(q, schema.OwnerKey(n.Dataset, schema.Group, *a.GID), n.Usage(), nfsstatus.ErrDQuot); errno != nfsstatus.OK {
				return errno
			}
		}
	}
	if a.Size == nil {
		return nfsstatus.OK
	}
	return t.tx.Space.CheckQuota(txn.Charge{N: n, Usage: exportfs.Usage{Bytes: filedata.Growth(n, filedata.UsedAfterResize(n, *a.Size))}})
}

// setACLs applies the ACLs in attr to an unpublished inode.
func (attr *SetAttr) setACLs(n *schema.Inode) {
	if attr.ACL != nil {
		n.SetACL(*attr.ACL)
	}
	if attr.DefaultACL != nil && n.Type == schema.TypeDir {
		n.DefaultACL = *attr.DefaultACL
	}
}

// checkACLs checks that n can have the ACLs in attr.
func (attr *SetAttr) checkACLs(n *schema.Inode) nfsstatus.Status {
	switch {
	case n.Type == schema.TypeSymlink && cmp.Or(attr.ACL, attr.DefaultACL) != nil:
		return nfsstatus.ErrNotSupp
	case n.Type != schema.TypeDir && attr.DefaultACL != nil && *attr.DefaultACL != "":
		return nfsstatus.ErrAccess // as in Linux
	}
	return nfsstatus.OK
}

// checkACLSpace checks that there is space for the ACLs in attr, and for grows more bytes.
func (t *Tree) checkACLSpace(n *schema.Inode, attr *SetAttr, grows uint64) nfsstatus.Status {
	if attr.ACL == nil && attr.DefaultACL == nil {
		return nfsstatus.OK
	}
	m := *n
	attr.setACLs(&m)
	if m.ACLBytes() <= n.ACLBytes() {
		return nfsstatus.OK
	}
	grows += m.ACLBytes() - n.ACLBytes()
	return cmp.Or(t.tx.Space.Admit(grows, n), t.tx.Space.CheckQuota(txn.Charge{N: n, Usage: exportfs.Usage{Bytes: grows}}))
}
