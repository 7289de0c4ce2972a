package nfs3

import (
	"encoding/binary"

	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// fattrBytes is the length of an encoded fattr3 (RFC 1813 section 2.6).
const fattrBytes = 84

// nsPerSecond is one second in nanoseconds, the volume's unit of time.
const nsPerSecond = 1_000_000_000

// putTime encodes nanoseconds since the epoch as nfstime3. Its seconds are unsigned, so times
// before 1970 and after 2106 wrap, as on every server.
func putTime(buf []byte, ns int64) {
	sec := ns / nsPerSecond
	nsec := ns % nsPerSecond
	if nsec < 0 {
		sec--
		nsec += nsPerSecond
	}

	binary.BigEndian.PutUint32(buf, uint32(sec))
	binary.BigEndian.PutUint32(buf[4:], uint32(nsec))
}

// fattr appends the fattr3 of inode. obj supplies the export through which the client sees inode,
// and may be another object, such as inode's directory. The file system ID identifies both the
// volume and the export, so that clients can tell exports apart.
func (c *call) fattr(obj *object, inode *schema.Inode) {
	buf := c.reply.Extend(fattrBytes)
	binary.BigEndian.PutUint32(buf[0:], uint32(inode.Type))
	binary.BigEndian.PutUint32(buf[4:], inode.Mode)
	binary.BigEndian.PutUint32(buf[8:], inode.Nlink)
	binary.BigEndian.PutUint32(buf[12:], inode.UID)
	binary.BigEndian.PutUint32(buf[16:], inode.GID)
	binary.BigEndian.PutUint64(buf[20:], inode.Size)
	binary.BigEndian.PutUint64(buf[28:], inode.Used)
	binary.BigEndian.PutUint64(buf[36:], inode.Rdev)

	// The file system ID (fsid) takes the next eight bytes.
	binary.BigEndian.PutUint32(buf[44:], c.tx.Volume().ID())
	binary.BigEndian.PutUint32(buf[48:], obj.handle.Export)
	// A mount of the predecessor keeps that server's ID, because the client would take a directory
	// with another ID for a mount point.
	if obj.handle.Via != 0 {
		former := c.tx.Predecessor()
		via := c.tx.HandleIn(obj.handle.Export, obj.handle, inode).Via
		if export := former.Export(via); export != nil {
			binary.BigEndian.PutUint64(buf[44:], export.FSID3)
		}
	}

	binary.BigEndian.PutUint64(buf[52:], inode.Number())
	putTime(buf[60:], inode.Atime)
	putTime(buf[68:], inode.Mtime)
	putTime(buf[76:], c.tx.Ctime3(obj.handle, inode))
}

// postOp appends post_op_attr with the attributes of inode. It omits them if inode is nil. obj
// supplies the export, as for fattr.
func (c *call) postOp(obj *object, inode *schema.Inode) {
	c.reply.Bool(inode != nil)
	if inode != nil {
		c.fattr(obj, inode)
	}
}

// postHandle appends post_op_fh3 with the handle of inode in the export of obj.
func (c *call) postHandle(obj *object, inode *schema.Inode) {
	c.reply.Bool(true) // a handle follows
	c.putHandle(obj, inode)
}

// wcc appends wcc_data for obj, which still holds the inode from before the call. Calls are applied
// sequentially, so the before and after attributes are exact and a client may keep its cache.
func (c *call) wcc(obj *object) {
	if obj.inode == nil {
		c.reply.Bool(false) // no attributes from before the call
		c.reply.Bool(false) // no attributes from after it
		return
	}
	c.wccAfter(obj, c.latest(obj.inode))
}

// wccAfter is like wcc, but takes the inode's state after the call as an argument.
func (c *call) wccAfter(obj *object, after *schema.Inode) {
	const wccAttrBytes = 24 // size, mtime, ctime
	c.reply.Bool(true)      // the attributes from before the call follow
	buf := c.reply.Extend(wccAttrBytes)
	binary.BigEndian.PutUint64(buf, obj.inode.Size)
	putTime(buf[8:], obj.inode.Mtime)
	putTime(buf[16:], c.tx.Ctime3(obj.handle, obj.inode))

	c.postOp(obj, after)
}

// fail appends a status other than OK and the attributes that follow it in most procedures. It
// always returns true, so that a procedure can end with "return c.fail(...)": a procedure's result
// says only whether its arguments were well-formed.
func (c *call) fail(st status, obj *object) bool {
	c.reply.Uint32(uint32(st))
	c.postOp(obj, obj.inode)
	return true
}

// failWcc is like fail, but appends wcc_data after the status.
func (c *call) failWcc(st status, obj *object) bool {
	c.reply.Uint32(uint32(st))
	c.wcc(obj)
	return true
}

// Ways to set a time (time_how, RFC 1813 section 2.6).
const (
	timeDontChange = 0
	timeServer     = 1
	timeClient     = 2
)

// sattr reads sattr3. It fails the decoder on values that the protocol does not define. It returns
// NFS3ERR_INVAL for an invalid time.
func (c *call) sattr(attr *namespace.SetAttr) status {
	if mode := c.optional32(); mode != nil {
		*mode &= 0o7777 // the permissions, with the setuid, setgid and sticky bits
		attr.Mode = mode
	}
	attr.UID = c.optional32()
	attr.GID = c.optional32()
	if c.args.Bool() {
		size := c.args.Uint64()
		attr.Size = &size
	}

	// Both times are decoded even if the first is invalid, because more arguments may follow.
	var atimeStatus, mtimeStatus status
	attr.AtimeNow, attr.Atime, atimeStatus = c.decodeSetTime()
	attr.MtimeNow, attr.Mtime, mtimeStatus = c.decodeSetTime()
	if atimeStatus != stOK {
		return atimeStatus
	}
	return mtimeStatus
}

// optional32 reads an optional integer. It returns nil if there is none.
func (c *call) optional32() *uint32 {
	if !c.args.Bool() {
		return nil
	}
	value := c.args.Uint32()
	return &value
}

// decodeSetTime reads set_atime or set_mtime, which asks for the server's time, for a time of the
// client's choice, or for no change.
func (c *call) decodeSetTime() (useServerTime bool, clientTime *int64, st status) {
	switch c.args.Uint32() {
	case timeDontChange:
		return false, nil, stOK
	case timeServer:
		return true, nil, stOK
	case timeClient:
		sec := c.args.Uint32()
		nsec := c.args.Uint32()
		if nsec >= nsPerSecond {
			return false, nil, stInval
		}
		ns := int64(sec)*nsPerSecond + int64(nsec)
		return false, &ns, stOK
	default:
		c.args.Fail(errBadUnion)
		return false, nil, stOK
	}
}

// getAttr is NFSPROC3_GETATTR (RFC 1813 section 3.3.1).
func (c *call) getAttr() bool {
	handle := c.decodeHandle()
	if c.args.Err() != nil {
		return false
	}

	var obj object
	st := c.resolve(handle, &obj)
	c.reply.Uint32(uint32(st))
	if st == stOK {
		c.fattr(&obj, obj.inode)
	}
	return true
}

// setAttr is NFSPROC3_SETATTR (RFC 1813 section 3.3.2).
func (c *call) setAttr() bool {
	var attr namespace.SetAttr
	var expectedCtime [8]byte
	handle := c.decodeHandle()
	attrStatus := c.sattr(&attr)
	guarded := c.args.Bool()
	if guarded {
		copy(expectedCtime[:], c.args.Fixed(8))
	}
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolveForChange(handle, &obj); st != stOK {
		return c.failWcc(st, &obj)
	}
	if attrStatus != stOK {
		return c.failWcc(attrStatus, &obj)
	}

	// With a guard (sattrguard3), the change is made only if the ctime is still the one that the
	// client knows.
	if guarded {
		var ctime [8]byte
		putTime(ctime[:], c.tx.Ctime3(obj.handle, obj.inode))
		if ctime != expectedCtime {
			return c.failWcc(stNotSync, &obj)
		}
	}

	after, errno := c.applyAttr(&obj, obj.inode, attr)
	if errno != nfsstatus.OK {
		return c.failWcc(statusOf(errno), &obj)
	}

	c.reply.Uint32(uint32(stOK))
	c.wccAfter(&obj, after)
	return true
}

// applyAttr sets attributes of inode with the credentials of obj, which is inode's own object or
// its directory, and returns the changed inode. As with WRITE, the owner of a file may truncate it
// regardless of its mode, because version 3 has no open that could have checked the permission
// earlier.
func (c *call) applyAttr(obj *object, inode *schema.Inode, attr namespace.SetAttr) (*schema.Inode, nfsstatus.Status) {
	truncates := attr.Size != nil
	if truncates {
		if inode.Type != schema.TypeFile {
			return nil, nfsstatus.ErrInval
		}
		if errno := c.tx.Tree.MayOpen(&obj.cred, inode, false /* read */, true /* write */); errno != nfsstatus.OK {
			return nil, errno
		}
		c.tx.NoteAccess(schema.Handle{Export: obj.handle.Export, Ino: inode.Ino}, true /* writes */)
	}

	return c.tx.Tree.SetAttr(&obj.cred, inode, attr, truncates /* canWrite */)
}

// accessChanges holds the ACCESS bits that a read-only export never grants.
const accessChanges = namespace.AccessModify | namespace.AccessExtend | namespace.AccessDelete

// accessAll holds the ACCESS bits that version 3 defines (RFC 1813 section 3.3.4).
const accessAll = namespace.AccessRead | namespace.AccessLookup | accessChanges | namespace.AccessExecute

// access is NFSPROC3_ACCESS (RFC 1813 section 3.3.4).
func (c *call) access() bool {
	handle := c.decodeHandle()
	want := c.args.Uint32()
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolve(handle, &obj); st != stOK {
		return c.fail(st, &obj)
	}

	want &= accessAll
	if obj.rule.ReadOnly {
		want &^= accessChanges
	}

	c.reply.Uint32(uint32(stOK))
	c.postOp(&obj, obj.inode)
	c.reply.Uint32(c.tx.Tree.Access(&obj.cred, obj.inode, want))
	return true
}
