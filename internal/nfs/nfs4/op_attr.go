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
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	want := c.a.count
	if c.cur.pseudo() {
		c.e.Uint32(want & accessDirBits)
		c.e.Uint32(want & (accessRead | accessLookup))
		return nfsstatus.OK
	}
	n, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	means := namespace.AccessSupported(n.Type)
	if c.minor >= 2 {
		means |= namespace.AccessXattrRead | namespace.AccessXattrWrite | namespace.AccessXattrList
	}
	want &= means
	granted := c.tx.Tree.Access(c.cred(c.cur.rule), n, want)
	if c.cur.rule.ReadOnly {
		granted &^= accessWriteBits
	}
	c.e.Uint32(want)
	c.e.Uint32(granted)
	return nfsstatus.OK
}

// opGetattr is GETATTR (RFC 8881 section 18.7).
func opGetattr(c *compound) nfsstatus.Status {
	want := c.a.bits
	if !want.and(attrsWriteOnly).empty() {
		return nfsstatus.ErrInval
	}
	if c.hidesAttributes() { // an error would keep the CLOSE that follows from running
		want = bitmap{}
	}
	o, st := c.object(&c.cur, want)
	if st != nfsstatus.OK {
		return st
	}
	c.encodeFattr(c.e, want, &o)
	return nfsstatus.OK
}

// opSetattr is SETATTR (RFC 8881 section 18.30). The result always carries the attributes that were
// set: all of them or none.
func opSetattr(c *compound) nfsstatus.Status {
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() || c.cur.rule.ReadOnly {
		return nfsstatus.ErrROFS
	}
	n, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return st
	}
	if st := c.set.decode(&c.notes.Owners, c.a.attrs, c.minor, attrsSettable, n.Type); st != nfsstatus.OK {
		return st
	}
	if n.Type == schema.TypeSymlink && c.set.mask.has(attrACL) {
		return nfsstatus.ErrInval
	}
	canWrite := false
	if c.set.mask.has(attrSize) {
		if n.Type == schema.TypeDir {
			return nfsstatus.ErrIsDir
		}
		if n.Type != schema.TypeFile {
			return nfsstatus.ErrInval
		}
		if canWrite, st = c.checkWriteStateid(n); st != nfsstatus.OK {
			return st
		}
	}
	if _, st := c.tx.Tree.SetAttr(c.cred(c.cur.rule), n, c.set.toSetAttr(n.Mode), canWrite); st != nfsstatus.OK {
		return st
	}
	c.set.mask.encode(c.e)
	return nfsstatus.OK
}

// checkWriteStateid validates the stateid of a SETATTR that sets the size, and reports whether it
// proves write access. If it does not, the permission bits decide.
func (c *compound) checkWriteStateid(n *schema.Inode) (bool, nfsstatus.Status) {
	sid, st := c.stateidArg()
	if st != nfsstatus.OK {
		return false, st
	}
	if st := c.checkIO(n, sid, locks.AccessWrite); st != nfsstatus.OK {
		return false, st
	}
	return !sid.Special(), nfsstatus.OK
}

// opVerify is VERIFY (RFC 8881 section 18.31).
func opVerify(c *compound) nfsstatus.Status {
	same, st := c.sameAttrs()
	if st == nfsstatus.OK && !same {
		return nfsstatus.ErrNotSame
	}
	return st
}

// opNverify is NVERIFY (RFC 8881 section 18.15).
func opNverify(c *compound) nfsstatus.Status {
	same, st := c.sameAttrs()
	if st == nfsstatus.OK && same {
		return nfsstatus.ErrSame
	}
	return st
}

// sameAttrs reports whether the given attributes equal the object's. It compares their encodings,
// because each value has only one encoding.
func (c *compound) sameAttrs() (bool, nfsstatus.Status) {
	mask := c.a.attrs.mask
	if !mask.without(c.supported()).empty() {
		return false, nfsstatus.ErrAttrNotSupp
	}
	if !mask.and(attrsWriteOnly.or(bitmapOf(attrRdattrError))).empty() {
		return false, nfsstatus.ErrInval
	}
	o, st := c.object(&c.cur, mask)
	if st != nfsstatus.OK {
		return false, st
	}
	at := c.e.Len()
	c.encodeAttrs(c.e, mask, &o)
	same := bytes.Equal(c.e.Bytes()[at:], c.a.attrs.vals)
	c.e.Truncate(at)
	return same, nfsstatus.OK
}
