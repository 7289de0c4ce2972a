package nfs4

import (
	"math"

	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// changeInfo appends a change_info4 (RFC 8881 section 3.3.8). before is the inode as it was before
// the operation, and its current version is looked up. The result is always atomic, because a
// compound in apply has exclusive access to the volume.
func (c *compound) changeInfo(before *schema.Inode) {
	after := before
	if inode, status := c.tx.Inode(before.Ino, before.Gen); status == nfsstatus.OK {
		after = inode
	}

	c.reply.Bool(true) // atomic
	c.reply.Uint64(c.tx.ChangeAttr(before))
	c.reply.Uint64(c.tx.ChangeAttr(after))
}

// opCreate is CREATE (RFC 8881 section 18.4), which creates all types except regular files.
func opCreate(c *compound) nfsstatus.Status {
	dir, status := c.writableDir(&c.cur)
	if status != nfsstatus.OK {
		return status
	}

	typ, ok := createType(c.args.typ)
	if !ok {
		return nfsstatus.ErrBadType
	}
	if status := checkName(c.args.name); status != nfsstatus.OK {
		return status
	}
	if typ == schema.TypeSymlink {
		if status := checkTarget(c.args.linkTarget); status != nfsstatus.OK {
			return status
		}
	}

	status = c.newAttrs.decode(&c.notes.Owners, c.args.attrs, c.minor, attrsCreatable, typ)
	if status != nfsstatus.OK {
		return status
	}
	if c.newAttrs.mask.has(attrSize) {
		return nfsstatus.ErrInval
	}
	if typ == schema.TypeSymlink {
		// A symbolic link has no ACL, and the result says that none was set.
		c.newAttrs.mask = c.newAttrs.mask.without(bitmapOf(attrACL))
	}

	cred := c.cred(c.cur.rule)
	var inode *schema.Inode
	if typ == schema.TypeDir {
		inode, status = c.tx.Tree.Mkdir(cred, dir, string(c.args.name), c.newAttrs.toSetAttr(0 /* mode */))
	} else {
		attr := namespace.CreateAttr{
			SetAttr: c.newAttrs.toSetAttr(0 /* mode */),
			Rdev:    c.args.rdev,
			Target:  string(c.args.linkTarget),
		}
		inode, status = c.tx.Tree.Create(cred, dir, string(c.args.name), typ, attr)
	}
	if status != nfsstatus.OK {
		return status
	}

	c.changeInfo(dir)
	c.newAttrs.mask.encode(c.reply)
	c.setCurrent(c.atInode(inode, c.cur.rule))
	return nfsstatus.OK
}

// createType converts an nfs_ftype4, and reports whether CREATE can make that type.
func createType(wireType uint32) (schema.FileType, bool) {
	switch typ := schema.FileType(wireType); typ {
	case schema.TypeDir, schema.TypeBlock, schema.TypeChar, schema.TypeSymlink, schema.TypeSocket, schema.TypeFIFO:
		// The conversion has dropped all but the lowest byte.
		return typ, wireType <= math.MaxUint8
	}
	return 0, false
}

// checkTarget validates a symbolic link's target. The target is opaque to the server, except that
// NUL is rejected because no client could use it.
func checkTarget(target []byte) nfsstatus.Status {
	switch {
	case len(target) == 0:
		return nfsstatus.ErrInval
	case len(target) > schema.MaxSymlinkBytes:
		return nfsstatus.ErrNameTooLong
	}

	for _, ch := range target {
		if ch == 0 {
			return nfsstatus.ErrBadChar
		}
	}
	return nfsstatus.OK
}

// opRemove is REMOVE (RFC 8881 section 18.25).
func opRemove(c *compound) nfsstatus.Status {
	dir, status := c.writableDir(&c.cur)
	if status != nfsstatus.OK {
		return status
	}
	if status := checkName(c.args.name); status != nfsstatus.OK {
		return status
	}

	status = c.tx.Tree.Remove(c.cred(c.cur.rule), dir, string(c.args.name), namespace.RemoveAny)
	if status != nfsstatus.OK {
		return status
	}
	c.changeInfo(dir)
	return nfsstatus.OK
}

// opRename is RENAME (RFC 8881 section 18.26): from the saved directory to the current one.
func opRename(c *compound) nfsstatus.Status {
	if !c.saved.isSet || !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	oldDir, status := c.writableDir(&c.saved)
	if status != nfsstatus.OK {
		return status
	}
	newDir, status := c.writableDir(&c.cur)
	if status != nfsstatus.OK {
		return status
	}

	if c.saved.handle.Export != c.cur.handle.Export {
		return nfsstatus.ErrXDev
	}
	if status := checkName(c.args.name); status != nfsstatus.OK {
		return status
	}
	if status := checkName(c.args.newName); status != nfsstatus.OK {
		return status
	}

	status = c.tx.Tree.Rename(c.cred(c.cur.rule), oldDir, string(c.args.name), newDir, string(c.args.newName))
	if status != nfsstatus.OK {
		return status
	}
	c.changeInfo(oldDir)
	c.changeInfo(newDir)
	return nfsstatus.OK
}

// opLink is LINK (RFC 8881 section 18.9): the saved object gets a name in the current directory.
func opLink(c *compound) nfsstatus.Status {
	if !c.saved.isSet || !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	dir, status := c.writableDir(&c.cur)
	if status != nfsstatus.OK {
		return status
	}
	if c.saved.handle.Export != c.cur.handle.Export {
		return nfsstatus.ErrXDev
	}

	inode, status := c.inodeOf(&c.saved)
	if status != nfsstatus.OK {
		return status
	}
	if inode.Type == schema.TypeDir {
		return nfsstatus.ErrIsDir
	}
	if status := checkName(c.args.name); status != nfsstatus.OK {
		return status
	}

	if status := c.tx.Tree.Link(c.cred(c.cur.rule), inode, dir, string(c.args.name)); status != nfsstatus.OK {
		return status
	}
	c.changeInfo(dir)
	return nfsstatus.OK
}
