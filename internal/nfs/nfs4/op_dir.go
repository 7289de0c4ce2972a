package nfs4

import (
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// changeInfo appends a change_info4 (RFC 8881 section 3.3.3). It is always atomic, because a
// compound in apply has exclusive access to the volume.
func (c *compound) changeInfo(before *schema.Inode) {
	after := before
	if n, st := c.tx.Inode(before.Ino, before.Gen); st == nfsstatus.OK {
		after = n
	}
	c.e.Bool(true)
	c.e.Uint64(c.tx.ChangeAttr(before))
	c.e.Uint64(c.tx.ChangeAttr(after))
}

// opCreate is CREATE (RFC 8881 section 18.4), which creates all types except regular files.
func opCreate(c *compound) nfsstatus.Status {
	dir, st := c.writableDir(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	typ, ok := createType(c.a.typ)
	if !ok {
		return nfsstatus.ErrBadType
	}
	if st := checkName(c.a.name); st != nfsstatus.OK {
		return st
	}
	if typ == schema.TypeSymlink {
		if st := checkTarget(c.a.link); st != nfsstatus.OK {
			return st
		}
	}
	if st := c.set.decode(&c.notes.Owners, c.a.attrs, c.minor, attrsCreatable, typ); st != nfsstatus.OK {
		return st
	}
	if c.set.mask.has(attrSize) {
		return nfsstatus.ErrInval
	}
	if typ == schema.TypeSymlink { // it has no ACL, and the result says that none was set
		c.set.mask = c.set.mask.without(bitmapOf(attrACL))
	}
	cred := c.cred(c.cur.rule)
	var n *schema.Inode
	if typ == schema.TypeDir {
		n, st = c.tx.Tree.Mkdir(cred, dir, string(c.a.name), c.set.toSetAttr(0))
	} else {
		n, st = c.tx.Tree.Create(cred, dir, string(c.a.name), typ, namespace.CreateAttr{SetAttr: c.set.toSetAttr(0), Rdev: c.a.rdev, Target: string(c.a.link)})
	}
	if st != nfsstatus.OK {
		return st
	}
	c.changeInfo(dir)
	c.set.mask.encode(c.e)
	c.setCurrent(c.atInode(n, c.cur.rule))
	return nfsstatus.OK
}

func createType(t uint32) (schema.FileType, bool) {
	switch typ := schema.FileType(t); typ {
	case schema.TypeDir, schema.TypeBlock, schema.TypeChar, schema.TypeSymlink, schema.TypeSocket, schema.TypeFIFO:
		return typ, t < 256
	}
	return 0, false
}

// checkTarget validates a symbolic link's target. The target is opaque to the server, except that
// NUL is rejected because no client could use it.
func checkTarget(b []byte) nfsstatus.Status {
	switch {
	case len(b) == 0:
		return nfsstatus.ErrInval
	case len(b) > schema.MaxSymlinkBytes:
		return nfsstatus.ErrNameTooLong
	}
	for _, ch := range b {
		if ch == 0 {
			return nfsstatus.ErrBadChar
		}
	}
	return nfsstatus.OK
}

// opRemove is REMOVE (RFC 8881 section 18.25).
func opRemove(c *compound) nfsstatus.Status {
	dir, st := c.writableDir(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	if st := checkName(c.a.name); st != nfsstatus.OK {
		return st
	}
	if st := c.tx.Tree.Remove(c.cred(c.cur.rule), dir, string(c.a.name), namespace.RemoveAny); st != nfsstatus.OK {
		return st
	}
	c.changeInfo(dir)
	return nfsstatus.OK
}

// opRename is RENAME (RFC 8881 section 18.26): from the saved directory to the current one.
func opRename(c *compound) nfsstatus.Status {
	if !c.saved.set || !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	from, st := c.writableDir(&c.saved)
	if st != nfsstatus.OK {
		return st
	}
	to, st := c.writableDir(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	if c.saved.h.Export != c.cur.h.Export {
		return nfsstatus.ErrXDev
	}
	if st := checkName(c.a.name); st != nfsstatus.OK {
		return st
	}
	if st := checkName(c.a.newName); st != nfsstatus.OK {
		return st
	}
	if st := c.tx.Tree.Rename(c.cred(c.cur.rule), from, string(c.a.name), to, string(c.a.newName)); st != nfsstatus.OK {
		return st
	}
	c.changeInfo(from)
	c.changeInfo(to)
	return nfsstatus.OK
}

// opLink is LINK (RFC 8881 section 18.9): the saved object gets a name in the current directory.
func opLink(c *compound) nfsstatus.Status {
	if !c.saved.set || !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	dir, st := c.writableDir(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	if c.saved.h.Export != c.cur.h.Export {
		return nfsstatus.ErrXDev
	}
	n, st := c.node(&c.saved)
	if st != nfsstatus.OK {
		return st
	}
	if n.Type == schema.TypeDir {
		return nfsstatus.ErrIsDir
	}
	if st := checkName(c.a.name); st != nfsstatus.OK {
		return st
	}
	if st := c.tx.Tree.Link(c.cred(c.cur.rule), n, dir, string(c.a.name)); st != nfsstatus.OK {
		return st
	}
	c.changeInfo(dir)
	return nfsstatus.OK
}
