package namespace

import (
	"math"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/filedata"
	"holdfast/internal/volume/schema"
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

func (attr *SetAttr) empty() bool { return *attr == SetAttr{} }

// SetAttr changes attributes, with the permission checks of POSIX chmod, chown, truncate, utimensat
// and setfacl. canWrite means that an open stateid has already proved write access (for truncate).
// The change is atomic.
func (t *Tree) SetAttr(
	cred *schema.Cred, inode *schema.Inode, attr SetAttr, canWrite bool,
) (*schema.Inode, nfsstatus.Status) {
	if status := t.tx.CheckWritable(inode); status != nfsstatus.OK {
		return nil, status
	}
	inode, status := t.tx.Current(inode)
	if status != nfsstatus.OK {
		return nil, status
	}

	attr.dropNoOwner()
	if attr.empty() {
		return inode, nfsstatus.OK
	}

	if status := t.checkSetAttr(cred, inode, &attr, canWrite); status != nfsstatus.OK {
		return nil, status
	}
	if status := t.admitSetAttr(cred, inode, &attr); status != nfsstatus.OK {
		return nil, status
	}
	// A file cannot grow into the extents that a job is still dropping after a truncation.
	if attr.Size != nil && t.files.CheckExtend(inode, *attr.Size) != nfsstatus.OK {
		return nil, nfsstatus.ErrDelay
	}
	if status := t.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	// The verifier only serves to recognize a retry of the exclusive create that made the file.
	updated := *inode
	updated.HasVerifier = false
	updated.Verifier = [8]byte{}

	updated.Mode = modeAfter(cred, inode, &attr)
	updated.ACL = updated.ACL.WithMode(updated.Mode)
	attr.setACLs(&updated)
	if attr.UID != nil {
		updated.UID = *attr.UID
	}
	if attr.GID != nil {
		updated.GID = *attr.GID
	}
	if attr.Size != nil {
		t.files.Resize(&updated, *attr.Size)
		updated.Mtime = t.tx.Now
	}
	attr.setTimes(&updated, t.tx.Now)

	// The time of an earlier read must not overwrite the one that was just set.
	if attr.Atime != nil || attr.AtimeNow {
		t.tx.Base.PendingAtimes.Forget(inode.Ino)
	}
	t.tx.Touch(&updated)
	t.auditPermissions(cred, inode, &updated)
	return &updated, nfsstatus.OK
}

// admitSetAttr checks that the volume and the quotas have space for a new size, ACL or group. All
// three checks run. The volume's space for the size is reported first, then the space for the ACLs,
// and then the quotas.
func (t *Tree) admitSetAttr(cred *schema.Cred, inode *schema.Inode, attr *SetAttr) nfsstatus.Status {
	var addedBytes uint64
	if attr.Size != nil {
		addedBytes = filedata.Growth(inode, filedata.UsedAfterResize(inode, *attr.Size))
	}

	var spaceStatus nfsstatus.Status
	switch {
	case attr.Size != nil && *attr.Size <= inode.Size:
		spaceStatus = t.tx.Space.AdmitTruncation(inode)
	case attr.Size != nil && t.tx.Space.Room.Full && spills(inode, *attr.Size):
		// Moving the content out of the metadata takes disk space even if the usage does not grow.
		spaceStatus = t.tx.Space.Refuse(addedBytes)
	default:
		spaceStatus = t.tx.Space.Admit(addedBytes, inode)
	}
	aclStatus := t.checkACLSpace(inode, attr, addedBytes)
	quotaStatus := t.checkSetAttrQuota(cred, inode, attr)

	if spaceStatus != nfsstatus.OK {
		return spaceStatus
	}
	if aclStatus != nfsstatus.OK {
		return aclStatus
	}
	return quotaStatus
}

// setTimes applies the times in attr to an unpublished inode.
func (attr *SetAttr) setTimes(inode *schema.Inode, now int64) {
	switch {
	case attr.Atime != nil:
		inode.Atime = *attr.Atime
	case attr.AtimeNow:
		inode.Atime = now
	}

	switch {
	case attr.Mtime != nil:
		inode.Mtime = *attr.Mtime
	case attr.MtimeNow:
		inode.Mtime = now
	}

	if attr.Btime != nil {
		inode.Btime = *attr.Btime
	}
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

// spills reports whether a new size moves a small file's content out of the metadata and into an
// object of the store, which takes space and an inode on the host.
func spills(inode *schema.Inode, size uint64) bool {
	return inode.Inline && inode.Size > 0 && size > schema.InlineBytes
}

// checkSetAttr checks that inode can have the attributes, and that the caller may set them.
// canWrite means that an open stateid has already proved write access.
func (t *Tree) checkSetAttr(cred *schema.Cred, inode *schema.Inode, attr *SetAttr, canWrite bool) nfsstatus.Status {
	if attr.Size != nil {
		if status := t.checkResize(cred, inode, *attr.Size, canWrite); status != nfsstatus.OK {
			return status
		}
	}
	if status := attr.checkACLs(inode); status != nfsstatus.OK {
		return status
	}

	if isPrivileged(cred) {
		return nfsstatus.OK
	}
	if owns(cred, inode) {
		givesAway := attr.UID != nil && *attr.UID != inode.UID
		setsForeignGroup := attr.GID != nil && *attr.GID != inode.GID && !cred.InGroup(*attr.GID)
		if givesAway || setsForeignGroup {
			return nfsstatus.ErrPerm
		}
		return nfsstatus.OK
	}

	// Apart from the size, other users may only set the times to the present.
	setsPermissions := attr.Mode != nil || attr.ACL != nil || attr.DefaultACL != nil
	setsOwner := attr.UID != nil || attr.GID != nil
	setsExplicitTime := attr.Atime != nil || attr.Mtime != nil || attr.Btime != nil
	if setsPermissions || setsOwner || setsExplicitTime {
		return nfsstatus.ErrPerm
	}
	touches := attr.AtimeNow || attr.MtimeNow
	if touches && !canWrite {
		return checkPerm(cred, inode, schema.PermWrite)
	}
	return nfsstatus.OK
}

// checkResize checks that inode can have the given size, and that the caller may write to it.
// canWrite skips the check of permissions, because an open stateid has already proved write access.
func (t *Tree) checkResize(cred *schema.Cred, inode *schema.Inode, size uint64, canWrite bool) nfsstatus.Status {
	switch {
	case inode.Type == schema.TypeDir:
		return nfsstatus.ErrIsDir
	case inode.Type != schema.TypeFile:
		return nfsstatus.ErrInval
	case size > max(t.files.MaxFile(), inode.Size):
		// A file that is already above the limit may still shrink.
		return nfsstatus.ErrFBig
	}

	if canWrite {
		return nfsstatus.OK
	}
	return t.MayOpen(cred, inode, false /* read */, true /* write */)
}

// modeAfter applies chmod, and the effects of chown, truncate and a new ACL on the setuid and
// setgid bits. As in Linux, chown clears them for all users including the superuser, since NFS
// clients leave that to the server. truncate clears them for all users except the superuser.
func modeAfter(cred *schema.Cred, inode *schema.Inode, attr *SetAttr) uint32 {
	mode := inode.Mode
	if attr.Mode != nil {
		mode = *attr.Mode & schema.ModeBits
	}

	setsACL := attr.ACL != nil && *attr.ACL != ""
	setsPermissions := attr.Mode != nil || setsACL
	if setsPermissions && !mayUseGroup(cred, inode.GID) {
		mode &^= schema.ModeSetGID
	}

	if inode.Type == schema.TypeDir {
		return mode
	}
	setsOwner := attr.UID != nil || attr.GID != nil
	unprivilegedTruncate := attr.Size != nil && !isPrivileged(cred)
	if setsOwner || unprivilegedTruncate {
		mode = schema.WithoutPrivileges(cred, mode, inode.GID)
	}
	return mode
}

// checkSetAttrQuota checks that the quota of a new group has space for the whole file, and that the
// file's present quotas have space for a new size. As in Linux, the superuser may give a file to a
// user or a group that has no space for it.
func (t *Tree) checkSetAttrQuota(cred *schema.Cred, inode *schema.Inode, attr *SetAttr) nfsstatus.Status {
	changesGroup := attr.GID != nil && *attr.GID != inode.GID
	if changesGroup && !isPrivileged(cred) {
		if quota := t.tx.Space.Quota(inode); quota != nil {
			newGroup := schema.OwnerKey(inode.Dataset, schema.Group, *attr.GID)
			status := t.tx.Space.CheckCounter(quota, newGroup, inode.Usage(), nfsstatus.ErrDQuot)
			if status != nfsstatus.OK {
				return status
			}
		}
	}

	if attr.Size == nil {
		return nfsstatus.OK
	}
	addedBytes := filedata.Growth(inode, filedata.UsedAfterResize(inode, *attr.Size))
	return t.tx.Space.CheckQuota(chargeBytes(inode, addedBytes))
}

// setACLs applies the ACLs in attr to an unpublished inode.
func (attr *SetAttr) setACLs(inode *schema.Inode) {
	if attr.ACL != nil {
		inode.SetACL(*attr.ACL)
	}
	if attr.DefaultACL != nil && inode.Type == schema.TypeDir {
		inode.DefaultACL = *attr.DefaultACL
	}
}

// checkACLs checks that inode can have the ACLs in attr.
func (attr *SetAttr) checkACLs(inode *schema.Inode) nfsstatus.Status {
	setsACL := attr.ACL != nil || attr.DefaultACL != nil
	addsDefault := attr.DefaultACL != nil && *attr.DefaultACL != ""
	switch {
	case inode.Type == schema.TypeSymlink && setsACL:
		return nfsstatus.ErrNotSupp
	case inode.Type != schema.TypeDir && addsDefault:
		return nfsstatus.ErrAccess // as in Linux
	}
	return nfsstatus.OK
}

// checkACLSpace checks that there is space for the growth of the ACLs in attr together with grows,
// the bytes that a new size adds in the same request. If the ACLs do not grow, it checks nothing.
func (t *Tree) checkACLSpace(inode *schema.Inode, attr *SetAttr, grows uint64) nfsstatus.Status {
	if attr.ACL == nil && attr.DefaultACL == nil {
		return nfsstatus.OK
	}

	updated := *inode
	attr.setACLs(&updated)
	if updated.ACLBytes() <= inode.ACLBytes() {
		return nfsstatus.OK
	}

	grows += updated.ACLBytes() - inode.ACLBytes()
	return t.admitGrowth(inode, grows, inode)
}
