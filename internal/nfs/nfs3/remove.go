package nfs3

import (
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
)

// remove is NFSPROC3_REMOVE (RFC 1813 section 3.3.12).
func (c *call) remove() bool { return c.removeKind(namespace.RemoveFile) }

// rmdir is NFSPROC3_RMDIR (RFC 1813 section 3.3.13).
func (c *call) rmdir() bool { return c.removeKind(namespace.RemoveDir) }

// removeKind executes REMOVE or RMDIR.
func (c *call) removeKind(kind namespace.RemoveKind) bool {
	arg := c.dirOp()
	if c.args.Err() != nil {
		return false
	}

	var dir object
	if st := c.resolveDirForChange(arg.handle, &dir); st != stOK {
		return c.failWcc(st, &dir)
	}
	if st := checkRemoveName(arg.name, kind); st != stOK {
		return c.failWcc(st, &dir)
	}

	errno := c.tx.Tree.Remove(&dir.cred, dir.inode, string(arg.name), kind)
	c.reply.Uint32(uint32(statusOf(errno)))
	c.wcc(&dir)
	return true
}

// checkRemoveName is like checkName, but returns the statuses that RFC 1813 section 3.3.13 requires
// for "." and "..".
func checkRemoveName(name []byte, kind namespace.RemoveKind) status {
	switch {
	case !isDots(name):
		return checkName(name)
	case kind == namespace.RemoveFile:
		return stIsDir
	case string(name) == ".":
		return stInval
	}
	return stExist
}

// rename is NFSPROC3_RENAME (RFC 1813 section 3.3.14).
func (c *call) rename() bool {
	oldArg := c.dirOp()
	newArg := c.dirOp()
	if c.args.Err() != nil {
		return false
	}

	var from, to object
	st := c.tryRename(oldArg, newArg, &from, &to)

	c.reply.Uint32(uint32(st))
	c.wcc(&from)
	c.wcc(&to)
	return true
}

// tryRename resolves the directories into from and to, and renames the entry.
func (c *call) tryRename(oldArg, newArg dirOp, from, to *object) status {
	// Both are resolved first, because even an error reply has the attributes of both.
	fromStatus := c.resolveDirForChange(oldArg.handle, from)
	toStatus := c.resolveDirForChange(newArg.handle, to)
	if fromStatus != stOK {
		return fromStatus
	}
	if toStatus != stOK {
		return toStatus
	}

	if st := checkRename(from, to, oldArg.name, newArg.name); st != stOK {
		return st
	}

	errno := c.tx.Tree.Rename(&from.cred, from.inode, string(oldArg.name), to.inode, string(newArg.name))
	return statusOf(errno)
}

// checkRename rejects renames that are invalid regardless of the directories' contents. That
// includes renames between exports, which clients see as separate file systems.
func checkRename(from, to *object, oldName, newName []byte) status {
	if from.handle.Export != to.handle.Export {
		return stXDev
	}
	if isDots(oldName) || isDots(newName) {
		return stInval
	}
	if st := checkName(oldName); st != stOK {
		return st
	}
	return checkName(newName)
}

// link is NFSPROC3_LINK (RFC 1813 section 3.3.15).
func (c *call) link() bool {
	handle := c.decodeHandle()
	arg := c.dirOp()
	if c.args.Err() != nil {
		return false
	}

	var file, dir object
	st := c.tryLink(handle, arg, &file, &dir)

	c.reply.Uint32(uint32(st))
	var after *schema.Inode
	if file.inode != nil {
		after = c.latest(file.inode)
	}
	c.postOp(&file, after)
	c.wcc(&dir)
	return true
}

// tryLink resolves the handles into file and dir, and creates the link.
func (c *call) tryLink(handle []byte, arg dirOp, file, dir *object) status {
	// Both are resolved first, because even an error reply has the attributes of both.
	fileStatus := c.resolveForChange(handle, file)
	dirStatus := c.resolveDirForChange(arg.handle, dir)
	if fileStatus != stOK {
		return fileStatus
	}
	if dirStatus != stOK {
		return dirStatus
	}

	if file.handle.Export != dir.handle.Export {
		return stXDev
	}
	if st := checkNewName(arg.name); st != stOK {
		return st
	}

	errno := c.tx.Tree.Link(&dir.cred, file.inode, dir.inode, string(arg.name))
	return statusOf(errno)
}
