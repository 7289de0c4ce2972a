package schema

import "holdfast/internal/volume/acl"

// ACLs are part of the inode's record, so a permission check reads nothing else, and whatever keeps
// or copies an inode does the same for its ACLs.

// AccessACL returns the ACL of n, or the one that is equivalent to its mode.
func (n *Inode) AccessACL() acl.ACL {
	if n.ACL == "" {
		return acl.FromMode(n.Mode)
	}
	return n.ACL
}

// ACLBytes returns the space that the ACLs of n take.
func (n *Inode) ACLBytes() uint64 { return uint64(len(n.ACL) + len(n.DefaultACL)) }

// SetACL replaces the access ACL of an unpublished inode, and with it the permission bits. The
// empty ACL leaves those alone.
func (n *Inode) SetACL(access acl.ACL) {
	n.ACL = ""
	if access != "" {
		n.Mode = n.Mode&^modePerms | access.Mode()
	}
	// An ACL is stored only if it says more than the mode.
	if access.Extended() {
		n.ACL = access
	}
}

// Inherit restricts a new inode, which has the mode that its creator asked for, by defaults, the
// default ACL of its directory. The umask applies only if the directory has no default ACL.
func (n *Inode) Inherit(defaults acl.ACL, umask uint32) {
	if defaults == "" {
		n.Mode &^= umask & modePerms
		return
	}

	n.SetACL(defaults.WithMode(defaults.Mode() & n.Mode))
	if n.Type == TypeDir {
		n.DefaultACL = defaults
	}
}

// validACLs reports whether the ACLs of n are well-formed, and fit its type and its mode.
func (n *Inode) validACLs() bool {
	if n.ACL != "" {
		wellFormed := n.ACL.Valid() && n.ACL.Extended()
		if n.Type == TypeSymlink || !wellFormed || n.ACL.Mode() != n.Mode&modePerms {
			return false
		}
	}

	if n.DefaultACL == "" {
		return true
	}
	return n.Type == TypeDir && n.DefaultACL.Valid()
}
