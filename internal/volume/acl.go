package volume

import (
	"cmp"

	"holdfast/internal/volume/acl"
)

// ACLs are part of the inode's record, so a permission check reads nothing else, and whatever keeps
// or copies an inode does the same for its ACLs.

// AccessACL returns the ACL of n, or the one that is equivalent to its mode.
func (n *Inode) AccessACL() acl.ACL {
	if n.ACL == "" {
		return acl.FromMode(n.Mode)
	}
	return n.ACL
}

// aclBytes returns the space that the ACLs of n take.
func (n *Inode) aclBytes() uint64 { return uint64(len(n.ACL) + len(n.DefaultACL)) }

// setACL replaces the access ACL of an unpublished inode, and with it the permission bits. The
// empty ACL leaves those alone.
func (n *Inode) setACL(a acl.ACL) {
	if n.ACL = ""; a != "" {
		n.Mode = n.Mode&^modePerms | a.Mode()
	}
	if a.Extended() {
		n.ACL = a
	}
}

// setACLs applies the ACLs in attr to an unpublished inode.
func (n *Inode) setACLs(attr *SetAttr) {
	if attr.ACL != nil {
		n.setACL(*attr.ACL)
	}
	if attr.DefaultACL != nil && n.Type == TypeDir {
		n.DefaultACL = *attr.DefaultACL
	}
}

// inherit restricts a new inode, which has the mode that its creator asked for, by the default ACL
// of its directory. The umask applies only if there is none.
func (n *Inode) inherit(defaults acl.ACL, umask uint32) {
	if defaults == "" {
		n.Mode &^= umask & modePerms
		return
	}
	if n.setACL(defaults.WithMode(defaults.Mode() & n.Mode)); n.Type == TypeDir {
		n.DefaultACL = defaults
	}
}

// checkACLs checks that n can have the ACLs in attr.
func (attr *SetAttr) checkACLs(n *Inode) Errno {
	switch {
	case n.Type == TypeSymlink && cmp.Or(attr.ACL, attr.DefaultACL) != nil:
		return ErrNotSupp
	case n.Type != TypeDir && attr.DefaultACL != nil && *attr.DefaultACL != "":
		return ErrAccess // as in Linux
	}
	return OK
}

// checkACLSpace checks that there is space for the ACLs in attr, and for grows more bytes.
func (tx *Tx) checkACLSpace(n *Inode, attr *SetAttr, grows uint64) Errno {
	if attr.ACL == nil && attr.DefaultACL == nil {
		return OK
	}
	m := *n
	if m.setACLs(attr); m.aclBytes() <= n.aclBytes() {
		return OK
	}
	if grows += m.aclBytes() - n.aclBytes(); tx.admit(grows, n) != OK {
		return ErrNoSpace
	}
	return tx.checkQuota(charge{n, Usage{Bytes: grows}})
}

// validACLs reports whether the ACLs of n are well-formed, and fit its type and its mode.
func (n *Inode) validACLs() bool {
	return (n.ACL == "" || n.Type != TypeSymlink && n.ACL.Valid() && n.ACL.Extended() && n.ACL.Mode() == n.Mode&modePerms) &&
		(n.DefaultACL == "" || n.Type == TypeDir && n.DefaultACL.Valid())
}
