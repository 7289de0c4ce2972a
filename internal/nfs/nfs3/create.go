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
func setDefaultMode(attr *namespace.SetAttr, mode uint32) {
	if attr.Mode == nil {
		attr.Mode = &mode
	}
}

// makeObject executes a procedure that creates an object. attrStatus is the status from decoding
// the object's attributes, and is reported only if the directory and the name in arg are valid.
// create is called to make the object once all these checks have passed.
func (c *call) makeObject(
	arg dirOp, attrStatus status, create func(dir *object, name string) (*schema.Inode, nfsstatus.Status),
) bool {
	if c.args.Err() != nil {
		return false
	}

	var dir object
	if st := c.resolveDirForChange(arg.handle, &dir); st != stOK {
		return c.failWcc(st, &dir)
	}
	if st := checkNewName(arg.name); st != stOK {
		return c.failWcc(st, &dir)
	}
	if attrStatus != stOK {
		return c.failWcc(attrStatus, &dir)
	}

	inode, errno := create(&dir, string(arg.name))
	if errno != nfsstatus.OK {
		return c.failWcc(statusOf(errno), &dir)
	}

	c.reply.Uint32(uint32(stOK))
	c.postHandle(&dir, inode)
	c.postOp(&dir, inode)
	c.wcc(&dir)
	return true
}

// create is NFSPROC3_CREATE (RFC 1813 section 3.3.8).
func (c *call) create() bool {
	var attr namespace.CreateAttr
	var attrStatus status
	arg := c.dirOp()
	how := c.args.Uint32()
	switch how {
	case createUnchecked, createGuarded:
		attrStatus = c.sattr(&attr.SetAttr)
	case createExclusive:
		attr.Verifier = new([8]byte)
		copy(attr.Verifier[:], c.args.Fixed(8))
	default:
		return false
	}

	return c.makeObject(arg, attrStatus, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.openOrCreate(dir, name, how, attr)
	})
}

// openOrCreate creates a file, or returns the existing file if the create mode allows.
func (c *call) openOrCreate(
	dir *object, name string, how uint32, attr namespace.CreateAttr,
) (*schema.Inode, nfsstatus.Status) {
	existing, errno := c.tx.Tree.Lookup(&dir.cred, dir.inode, name)
	switch {
	case errno == nfsstatus.ErrNoEnt:
		if how == createExclusive {
			setDefaultMode(&attr.SetAttr, defaultExclusiveMode)
		} else {
			setDefaultMode(&attr.SetAttr, defaultFileMode)
		}
		return c.tx.Tree.Create(&dir.cred, dir.inode, name, schema.TypeFile, attr)
	case errno != nfsstatus.OK:
		return nil, errno
	case existing.Type != schema.TypeFile:
		return nil, nfsstatus.ErrExist
	case how == createUnchecked && attr.Size != nil:
		// For an existing file only the size applies, as in an open with O_CREAT and O_TRUNC.
		return c.applyAttr(dir, existing, namespace.SetAttr{Size: attr.Size})
	case how == createUnchecked:
		return existing, nfsstatus.OK
	case how == createExclusive && existing.HasVerifier && existing.Verifier == *attr.Verifier:
		// The verifier shows that an earlier transmission of this call has created the file.
		return existing, nfsstatus.OK
	}
	return nil, nfsstatus.ErrExist
}

// mkdir is NFSPROC3_MKDIR (RFC 1813 section 3.3.9).
func (c *call) mkdir() bool {
	var attr namespace.SetAttr
	arg := c.dirOp()
	attrStatus := c.sattr(&attr)

	attr.Size = nil // Only a regular file's size can be set.
	setDefaultMode(&attr, defaultDirMode)
	return c.makeObject(arg, attrStatus, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Mkdir(&dir.cred, dir.inode, name, attr)
	})
}

// symlink is NFSPROC3_SYMLINK (RFC 1813 section 3.3.10).
func (c *call) symlink() bool {
	var attr namespace.CreateAttr
	arg := c.dirOp()
	attrStatus := c.sattr(&attr.SetAttr)
	target := c.decodeText()
	if attrStatus == stOK {
		attrStatus = checkTarget(target)
	}

	attr.Size = nil // Only a regular file's size can be set.
	setDefaultMode(&attr.SetAttr, defaultSymlinkMode)
	attr.Target = string(target)
	return c.makeObject(arg, attrStatus, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Create(&dir.cred, dir.inode, name, schema.TypeSymlink, attr)
	})
}

// checkTarget checks the length of a symbolic link's target.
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
	var attrStatus status
	arg := c.dirOp()
	fileType := c.args.Uint32()
	switch fileType {
	case uint32(schema.TypeChar), uint32(schema.TypeBlock):
		attrStatus = c.sattr(&attr.SetAttr)
		attr.Rdev = c.args.Uint64() // specdata3: major, minor
	case uint32(schema.TypeSocket), uint32(schema.TypeFIFO):
		attrStatus = c.sattr(&attr.SetAttr)
	default:
		attrStatus = stBadType // the protocol's union has no data for the other types
	}

	attr.Size = nil // Only a regular file's size can be set.
	setDefaultMode(&attr.SetAttr, defaultFileMode)
	return c.makeObject(arg, attrStatus, func(dir *object, name string) (*schema.Inode, nfsstatus.Status) {
		return c.tx.Tree.Create(&dir.cred, dir.inode, name, schema.FileType(fileType), attr)
	})
}
