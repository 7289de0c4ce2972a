package nfs3

import (
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// How CREATE treats an existing name (createmode3, RFC 1813 section 3.3.8).
const (
	createUnchecked = 0
	createGuarded   = 1
	createExclusive = 2
)

// Default modes of new objects. The mode of an exclusive CREATE arrives in the following SETATTR;
// until then only the owner can use the file.
const (
	defaultFileMode      = 0o644
	defaultDirMode       = 0o755
	defaultSymlinkMode   = 0o777
	defaultExclusiveMode = 0
)

// setDefaultMode sets the mode of a new object if the client specified none.
func setDefaultMode(a *namespace.SetAttr, mode uint32) {
	if a.Mode == nil {
		a.Mode = &mode
	}
}

// makeObject executes a procedure that creates an object. bad is the status from decoding its
// attributes.
func (c *call) makeObject(arg dirOp, bad status, create func(dir *object, name string) (*schema.Inode, nfsstatus.Status)) bool {
	if c.d.Err() != nil {
		return false
	}
	var dir object
	st := c.resolveDirForChange(arg.handle, &dir)
	if st == stOK {
		st = checkNewName(arg.name)
	}
	if st == stOK {
		st = bad
	}
	if st != stOK {
		return c.failWcc(st, &dir)
	}
	n, errno := create(&dir, string(arg.name))
	if errno != nfsstatus.OK {
		return c.failWcc(statusOf(errno), &dir)
	}
	c.e.Uint32(uint32(stOK))
	c.postHandle(&dir, n)
	c.postOp(&dir, n)
	c.wcc(&dir)
	return true
}

// create is NFSPROC3_CREATE (RFC 1813 section 3.3.8).
func (c *call) create() bool {
	var attr namespace.CreateAttr
	var bad status
	arg := c.dirOp()
	how := c.d.Uint32()
	switch how {
	case createUnchecked, createGuarded:
		bad = c.sattr(&attr.SetAttr)
	case createExclusive:
		attr.Verifier = new([8]byte)
		copy(attr.Verifier[:], c.d.Fixed(8))
	default:
		return false
	}
	return c.makeObject(arg, bad, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.openOrCreate(dir, name, how, attr)
	})
}

// openOrCreate creates a file, or returns the existing file if the create mode allows.
func (c *call) openOrCreate(dir *object, name string, how uint32, attr namespace.CreateAttr) (*schema.Inode, nfsstatus.Status) {
	n, errno := c.tx.Tree.Lookup(&dir.cred, dir.n, name)
	switch {
	case errno == nfsstatus.ErrNoEnt:
		if how == createExclusive {
			setDefaultMode(&attr.SetAttr, defaultExclusiveMode)
		}
		setDefaultMode(&attr.SetAttr, defaultFileMode)
		return c.tx.Tree.Create(&dir.cred, dir.n, name, schema.TypeFile, attr)
	case errno != nfsstatus.OK:
		return nil, errno
	case n.Type != schema.TypeFile:
		return nil, nfsstatus.ErrExist
	case how == createUnchecked && attr.Size != nil:
		// For an existing file only the size applies, as in an open with O_CREAT and O_TRUNC.
		return c.applyAttr(dir, n, namespace.SetAttr{Size: attr.Size})
	case how == createUnchecked:
		return n, nfsstatus.OK
	case how == createExclusive && n.HasVerifier && n.Verifier == *attr.Verifier:
		return n, nfsstatus.OK
	}
	return nil, nfsstatus.ErrExist
}

// mkdir is NFSPROC3_MKDIR (RFC 1813 section 3.3.9).
func (c *call) mkdir() bool {
	var attr namespace.SetAttr
	arg := c.dirOp()
	bad := c.sattr(&attr)
	attr.Size = nil
	setDefaultMode(&attr, defaultDirMode)
	return c.makeObject(arg, bad, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Mkdir(&dir.cred, dir.n, name, attr)
	})
}

// symlink is NFSPROC3_SYMLINK (RFC 1813 section 3.3.10).
func (c *call) symlink() bool {
	var attr namespace.CreateAttr
	arg := c.dirOp()
	bad := c.sattr(&attr.SetAttr)
	target := c.text()
	if bad == stOK {
		bad = checkTarget(target)
	}
	attr.Size = nil
	setDefaultMode(&attr.SetAttr, defaultSymlinkMode)
	attr.Target = string(target)
	return c.makeObject(arg, bad, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Create(&dir.cred, dir.n, name, schema.TypeSymlink, attr)
	})
}

func checkTarget(target []byte) status {
	switch {
	case len(target) == 0:
		return stInval
	case len(target) > schema.MaxSymlinkBytes:
		return stNameTooLong
	}
	return stOK
}

// mknod is NFSPROC3_MKNOD (RFC 1813 section 3.3.11).
func (c *call) mknod() bool {
	var attr namespace.CreateAttr
	var bad status
	arg := c.dirOp()
	typ := c.d.Uint32()
	switch typ {
	case uint32(schema.TypeChar), uint32(schema.TypeBlock):
		bad = c.sattr(&attr.SetAttr)
		attr.Rdev = c.d.Uint64() // specdata3: major, minor
	case uint32(schema.TypeSocket), uint32(schema.TypeFIFO):
		bad = c.sattr(&attr.SetAttr)
	default:
		bad = stBadType // the protocol's union has no data for the other types
	}
	attr.Size = nil
	setDefaultMode(&attr.SetAttr, defaultFileMode)
	return c.makeObject(arg, bad, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Create(&dir.cred, dir.n, name, schema.FileType(typ), attr)
	})
}
