package namespace

import (
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/nfsstatus"
)

// XattrMode specifies whether an extended attribute may, must or must not already exist when it is
// set. It has the values of setxattr_option4 (RFC 8276 section 8.4.2).
type XattrMode uint32

// The values of XattrMode.
const (
	XattrEither  XattrMode = 0
	XattrCreate  XattrMode = 1
	XattrReplace XattrMode = 2
)

// checkXattrAccess checks that the caller has the permissions in want on the extended attributes of
// inode, and returns the current version of inode. As in Linux, only files and directories have
// extended attributes. On a sticky directory, which many users may write to, only the owner may set
// them.
func (t *Tree) checkXattrAccess(
	cred *schema.Cred, inode *schema.Inode, want acl.Perm,
) (*schema.Inode, nfsstatus.Status) {
	inode, status := t.tx.Current(inode)
	if status != nfsstatus.OK {
		return nil, status
	}

	writes := want == schema.PermWrite
	if inode.Type != schema.TypeFile && inode.Type != schema.TypeDir {
		if writes {
			return nil, nfsstatus.ErrPerm
		}
		return nil, nfsstatus.ErrNoXattr
	}

	stickyDir := inode.Type == schema.TypeDir && inode.Mode&schema.ModeSticky != 0
	if writes && stickyDir && !owns(cred, inode) {
		return nil, nfsstatus.ErrPerm
	}
	return inode, checkPerm(cred, inode, want)
}

// Xattr returns an extended attribute.
func (t *Tree) Xattr(cred *schema.Cred, inode *schema.Inode, name string) ([]byte, nfsstatus.Status) {
	inode, status := t.checkXattrAccess(cred, inode, schema.PermRead)
	if status != nfsstatus.OK {
		return nil, status
	}

	value, found, status := t.tx.Xattr(inode, name)
	if status == nfsstatus.OK && !found {
		status = nfsstatus.ErrNoXattr
	}
	return value, status
}

// Xattrs returns the names of a file's extended attributes, in order.
func (t *Tree) Xattrs(cred *schema.Cred, inode *schema.Inode) ([]string, nfsstatus.Status) {
	inode, status := t.checkXattrAccess(cred, inode, schema.PermRead)
	switch status {
	case nfsstatus.OK:
		return t.tx.XattrNames(inode)
	case nfsstatus.ErrNoXattr:
		// This type of file cannot have any, so its list is empty.
		return nil, nfsstatus.OK
	}
	return nil, status
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(
	cred *schema.Cred, inode *schema.Inode, name string, value []byte, mode XattrMode,
) (*schema.Inode, nfsstatus.Status) {
	if status := t.tx.CheckWritable(inode); status != nfsstatus.OK {
		return nil, status
	}
	inode, status := t.checkXattrAccess(cred, inode, schema.PermWrite)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case name == "" || strings.Contains(name, "\x00"):
		return nil, nfsstatus.ErrInval
	case len(name) > schema.MaxXattrNameBytes:
		return nil, nfsstatus.ErrNameTooLong
	case len(value) > schema.MaxXattrBytes:
		return nil, nfsstatus.ErrXattrTooBig
	}

	old, found, status := t.tx.Xattr(inode, name)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case found && mode == XattrCreate:
		return nil, nfsstatus.ErrExist
	case !found && mode == XattrReplace:
		return nil, nfsstatus.ErrNoXattr
	}

	updated := *inode
	if found {
		updated.Xattrs.Remove(name, old)
	}
	updated.Xattrs.Add(name, value)

	var addedBytes uint64
	if updated.Xattrs.Bytes > inode.Xattrs.Bytes {
		addedBytes = uint64(updated.Xattrs.Bytes - inode.Xattrs.Bytes)
	}
	overLimit := updated.Xattrs.Bytes > schema.MaxXattrsBytes || updated.Xattrs.List > schema.MaxXattrList
	if addedBytes > 0 && overLimit {
		return nil, nfsstatus.ErrXattrTooBig
	}
	if status := t.admitGrowth(inode, addedBytes, inode); status != nfsstatus.OK {
		return nil, status
	}
	if status := t.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	// The copy of an empty value must not be nil, which stands for a removal.
	t.tx.Xattrs[txn.XattrID{Ino: inode.Ino, Name: name}] = append([]byte{}, value...)
	t.tx.Touch(&updated)
	return &updated, nfsstatus.OK
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(cred *schema.Cred, inode *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if status := t.tx.CheckWritable(inode); status != nfsstatus.OK {
		return nil, status
	}
	inode, status := t.checkXattrAccess(cred, inode, schema.PermWrite)
	if status != nfsstatus.OK {
		return nil, status
	}

	old, found, status := t.tx.Xattr(inode, name)
	switch {
	case status != nfsstatus.OK:
		return nil, status
	case !found:
		return nil, nfsstatus.ErrNoXattr
	}

	if status := t.tx.Space.AdmitTruncation(inode); status != nfsstatus.OK {
		return nil, status
	}
	if status := t.tx.Clients.BreakDelegations(inode); status != nfsstatus.OK {
		return nil, status
	}

	updated := *inode
	updated.Xattrs.Remove(name, old)
	t.tx.Xattrs[txn.XattrID{Ino: inode.Ino, Name: name}] = nil // nil stands for a removal
	t.tx.Touch(&updated)
	return &updated, nfsstatus.OK
}
