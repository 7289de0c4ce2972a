package namespace

import (
	"cmp"
	"strings"

	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/schema"
	"holdfast/internal/volume/txn"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
)

// XattrMode specifies whether an extended attribute may, must or must not already exist when it is
// set. It has the values of setxattr_option4 (RFC 8276 section 8.4.3).
type XattrMode uint32

// The values of XattrMode.
const (
	XattrEither  XattrMode = 0
	XattrCreate  XattrMode = 1
	XattrReplace XattrMode = 2
)

// checkXattrAccess checks that the caller has the permissions in want on the extended attributes of
// n, and returns the current version of n. As in Linux, only files and directories have extended
// attributes. On a sticky directory, which many users may write to, only the owner may set them.
func (t *Tree) checkXattrAccess(c *schema.Cred, n *schema.Inode, want acl.Perm) (*schema.Inode, nfsstatus.Status) {
	n, errno := t.tx.Current(n)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	writes := want == schema.PermWrite
	switch {
	case n.Type != schema.TypeFile && n.Type != schema.TypeDir && writes,
		n.Type == schema.TypeDir && writes && n.Mode&schema.ModeSticky != 0 && !owns(c, n):
		return nil, nfsstatus.ErrPerm
	case n.Type != schema.TypeFile && n.Type != schema.TypeDir:
		return nil, nfsstatus.ErrNoXattr
	}
	return n, checkPerm(c, n, want)
}

// Xattr returns an extended attribute.
func (t *Tree) Xattr(c *schema.Cred, n *schema.Inode, name string) ([]byte, nfsstatus.Status) {
	n, errno := t.checkXattrAccess(c, n, schema.PermRead)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	value, found, errno := t.tx.Xattr(n, name)
	if errno == nfsstatus.OK && !found {
		errno = nfsstatus.ErrNoXattr
	}
	return value, errno
}

// Xattrs returns the names of a file's extended attributes, in order.
func (t *Tree) Xattrs(c *schema.Cred, n *schema.Inode) ([]string, nfsstatus.Status) {
	n, errno := t.checkXattrAccess(c, n, schema.PermRead)
	switch errno {
	case nfsstatus.OK:
		return t.tx.XattrNames(n)
	case nfsstatus.ErrNoXattr:
		return nil, nfsstatus.OK
	}
	return nil, errno
}

// SetXattr sets an extended attribute.
func (t *Tree) SetXattr(c *schema.Cred, n *schema.Inode, name string, value []byte, mode XattrMode) (*schema.Inode, nfsstatus.Status) {
	if errno := t.tx.CheckWritable(n); errno != nfsstatus.OK {
		return nil, errno
	}
	n, errno := t.checkXattrAccess(c, n, schema.PermWrite)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case name == "" || strings.Contains(name, "\x00"):
		return nil, nfsstatus.ErrInval
	case len(name) > schema.MaxXattrNameBytes:
		return nil, nfsstatus.ErrNameTooLong
	case len(value) > schema.MaxXattrBytes:
		return nil, nfsstatus.ErrXattrTooBig
	}
	old, found, errno := t.tx.Xattr(n, name)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case found && mode == XattrCreate:
		return nil, nfsstatus.ErrExist
	case !found && mode == XattrReplace:
		return nil, nfsstatus.ErrNoXattr
	}
	m := *n
	if found {
		m.Xattrs.Remove(name, old)
	}
	m.Xattrs.Add(name, value)
	more := uint64(max(m.Xattrs.Bytes, n.Xattrs.Bytes) - n.Xattrs.Bytes)
	if more > 0 && (m.Xattrs.Bytes > schema.MaxXattrsBytes || m.Xattrs.List > schema.MaxXattrList) {
		return nil, nfsstatus.ErrXattrTooBig
	}
	if errno := cmp.Or(t.tx.Space.Admit(more, n), t.tx.Space.CheckQuota(txn.Charge{N: n, Usage: exportfs.Usage{Bytes: more}})); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := t.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	t.tx.Xattrs[txn.XattrID{Ino: n.Ino, Name: name}] = append([]byte{}, value...)
	t.tx.Touch(&m)
	return &m, nfsstatus.OK
}

// RemoveXattr removes an extended attribute.
func (t *Tree) RemoveXattr(c *schema.Cred, n *schema.Inode, name string) (*schema.Inode, nfsstatus.Status) {
	if errno := t.tx.CheckWritable(n); errno != nfsstatus.OK {
		return nil, errno
	}
	n, errno := t.checkXattrAccess(c, n, schema.PermWrite)
	if errno != nfsstatus.OK {
		return nil, errno
	}
	old, found, errno := t.tx.Xattr(n, name)
	switch {
	case errno != nfsstatus.OK:
		return nil, errno
	case !found:
		return nil, nfsstatus.ErrNoXattr
	}
	if errno := t.tx.Space.AdmitTrim(0, n); errno != nfsstatus.OK {
		return nil, errno
	}
	if errno := t.tx.Clients.BreakDelegations(n); errno != nfsstatus.OK {
		return nil, errno
	}
	m := *n
	m.Xattrs.Remove(name, old)
	t.tx.Xattrs[txn.XattrID{Ino: n.Ino, Name: name}] = nil
	t.tx.Touch(&m)
	return &m, nfsstatus.OK
}
