package nfs4

import (
	"bytes"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// ACCESS4_* bits (RFC 8881 section 18.1.1).
const (
	accessRead    = 0x01
	accessLookup  = 0x02
	accessModify  = 0x04
	accessExtend  = 0x08
	accessDelete  = 0x10
	accessExecute = 0x20

	accessDirBits   = accessRead | accessLookup | accessModify | accessExtend | accessDelete
	accessWriteBits = accessModify | accessExtend | accessDelete | namespace.AccessXattrWrite
)

// opAccess is ACCESS (RFC 8881 section 18.1).
func opAccess(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}

	want := c.args.count
	if c.cur.pseudo() {
		c.reply.Uint32(want & accessDirBits)               // supported
		c.reply.Uint32(want & (accessRead | accessLookup)) // granted
		return nfsstatus.OK
	}

	inode, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return status
	}

	meaningful := namespace.AccessSupported(inode.Type)
	if c.minor >= 2 {
		meaningful |= namespace.AccessXattrRead | namespace.AccessXattrWrite | namespace.AccessXattrList
	}
	want &= meaningful
	granted := c.tx.Tree.Access(c.cred(c.cur.rule), inode, want)
	if c.cur.rule.ReadOnly {
		granted &^= accessWriteBits
	}

	c.reply.Uint32(want)
	c.reply.Uint32(granted)
	return nfsstatus.OK
}

// opGetattr is GETATTR (RFC 8881 section 18.7).
func opGetattr(c *compound) nfsstatus.Status {
	want := c.args.attrMask
	if !want.and(attrsWriteOnly).empty() {
		return nfsstatus.ErrInval
	}
	if c.hidesAttributes() {
		// An error would keep the CLOSE that follows from running.
		want = bitmap{}
	}

	obj, status := c.object(&c.cur, want)
	if status != nfsstatus.OK {
		return status
	}
	c.encodeFattr(c.reply, want, &obj)
	return nfsstatus.OK
}

// opSetattr is SETATTR (RFC 8881 section 18.30). The result always carries the attributes that were
// set: all of them or none.
func opSetattr(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() || c.cur.rule.ReadOnly {
		return nfsstatus.ErrROFS
	}
	inode, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return status
	}

	status = c.newAttrs.decode(&c.notes.Owners, c.args.attrs, c.minor, attrsSettable, inode.Type)
	if status != nfsstatus.OK {
		return status
	}
	// A symbolic link has no ACL.
	if inode.Type == schema.TypeSymlink && c.newAttrs.mask.has(attrACL) {
		return nfsstatus.ErrInval
	}

	// Only a change of the size uses the stateid, because it is a write.
	canWrite := false
	if c.newAttrs.mask.has(attrSize) {
		if inode.Type == schema.TypeDir {
			return nfsstatus.ErrIsDir
		}
		if inode.Type != schema.TypeFile {
			return nfsstatus.ErrInval
		}
		canWrite, status = c.checkWriteStateid(inode)
		if status != nfsstatus.OK {
			return status
		}
	}

	changes := c.newAttrs.toSetAttr(inode.Mode)
	if _, status := c.tx.Tree.SetAttr(c.cred(c.cur.rule), inode, changes, canWrite); status != nfsstatus.OK {
		return status
	}
	c.newAttrs.mask.encode(c.reply)
	return nfsstatus.OK
}

// checkWriteStateid validates the stateid of a SETATTR that sets the size, and reports whether it
// proves write access. If it does not, the permission bits decide.
func (c *compound) checkWriteStateid(inode *schema.Inode) (bool, nfsstatus.Status) {
	stateid, status := c.stateidArg()
	if status != nfsstatus.OK {
		return false, status
	}
	if status := c.checkIO(inode, stateid, locks.AccessWrite); status != nfsstatus.OK {
		return false, status
	}
	return !stateid.Special(), nfsstatus.OK
}

// opVerify is VERIFY (RFC 8881 section 18.31).
func opVerify(c *compound) nfsstatus.Status {
	same, status := c.sameAttrs()
	if status == nfsstatus.OK && !same {
		return nfsstatus.ErrNotSame
	}
	return status
}

// opNverify is NVERIFY (RFC 8881 section 18.15).
func opNverify(c *compound) nfsstatus.Status {
	same, status := c.sameAttrs()
	if status == nfsstatus.OK && same {
		return nfsstatus.ErrSame
	}
	return status
}

// sameAttrs reports whether the given attributes equal the object's. It compares their encodings,
// because each value has only one encoding.
func (c *compound) sameAttrs() (bool, nfsstatus.Status) {
	mask := c.args.attrs.mask
	if !mask.without(c.supported()).empty() {
		return false, nfsstatus.ErrAttrNotSupp
	}
	if !mask.and(attrsWriteOnly).empty() || mask.has(attrRdattrError) {
		return false, nfsstatus.ErrInval
	}

	obj, status := c.object(&c.cur, mask)
	if status != nfsstatus.OK {
		return false, status
	}

	// The end of the reply serves as scratch space.
	at := c.reply.Len()
	c.encodeAttrs(c.reply, mask, &obj)
	same := bytes.Equal(c.reply.Bytes()[at:], c.args.attrs.vals)
	c.reply.Truncate(at)
	return same, nfsstatus.OK
}
