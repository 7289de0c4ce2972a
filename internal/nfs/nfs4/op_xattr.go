package nfs4

import (
	"cmp"
	"hash/fnv"
	"math"
	"slices"

	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// Extended attributes (RFC 8276). On the wire, names do not have the "user." prefix.

func decodeSetXattr(args *opArgs, d *xdr.Decoder) {
	args.typ = d.Uint32()
	if args.typ > uint32(namespace.XattrReplace) {
		d.Fail(errBadEnum)
	}
	args.name = d.Opaque(maxNameOnWire)
	args.data = d.Opaque(math.MaxInt32)
}

func decodeListXattrs(args *opArgs, d *xdr.Decoder) {
	args.cookie = d.Uint64()
	args.count = d.Uint32()
}

// xattrInode returns the inode whose extended attributes an operation accesses. changes is true if
// the operation modifies them, which a read-only export refuses.
func (c *compound) xattrInode(changes bool) (*schema.Inode, nfsstatus.Status) {
	switch {
	case !c.cur.isSet:
		return nil, nfsstatus.ErrNoFileHandle
	case c.cur.pseudo():
		return nil, nfsstatus.ErrNotSupp
	case changes && c.cur.rule.ReadOnly:
		return nil, nfsstatus.ErrROFS
	}
	return c.inodeOf(&c.cur)
}

// opGetXattr is GETXATTR (RFC 8276 section 8.4.1).
func opGetXattr(c *compound) nfsstatus.Status {
	inode, status := c.xattrInode(false /* changes */)
	if status != nfsstatus.OK {
		return status
	}

	value, status := c.tx.Tree.Xattr(c.cred(c.cur.rule), inode, string(c.args.name))
	if status != nfsstatus.OK {
		return status
	}
	c.reply.Opaque(value)
	return nfsstatus.OK
}

// opSetXattr is SETXATTR (RFC 8276 section 8.4.2).
func opSetXattr(c *compound) nfsstatus.Status {
	inode, status := c.xattrInode(true /* changes */)
	if status != nfsstatus.OK {
		return status
	}

	mode := namespace.XattrMode(c.args.typ)
	_, status = c.tx.Tree.SetXattr(c.cred(c.cur.rule), inode, string(c.args.name), c.args.data, mode)
	if status != nfsstatus.OK {
		return status
	}
	c.changeInfo(inode)
	return nfsstatus.OK
}

// xattrCookie returns the position of a name in a listing. It is a hash, so that it stays valid
// while other names come and go. It is never 0, which stands for the start.
func xattrCookie(name string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(name))
	return max(h.Sum64(), 1)
}

// opListXattrs is LISTXATTRS (RFC 8276 section 8.4.3).
func opListXattrs(c *compound) nfsstatus.Status {
	inode, status := c.xattrInode(false /* changes */)
	if status != nfsstatus.OK {
		return status
	}
	names, status := c.tx.Tree.Xattrs(c.cred(c.cur.rule), inode)
	if status != nfsstatus.OK {
		return status
	}

	cookie := c.args.cookie
	left := slices.DeleteFunc(names, func(name string) bool { return xattrCookie(name) <= cookie })
	slices.SortStableFunc(left, func(a, b string) int { return cmp.Compare(xattrCookie(a), xattrCookie(b)) })

	// Apply the count only to the names. The RFC applies it to the whole result, but Linux sets it
	// to the size of the application's buffer, and would then get an error even for a single short
	// name.
	const overhead = 8 + 4 + 4 // cookie, number of names, eof
	asked := int(min(c.args.count, math.MaxInt32))
	room := min(asked, c.spaceLeft()-overhead)
	fit := 0
	for fit < len(left) && room >= opaqueBytes(len(left[fit])) {
		room -= opaqueBytes(len(left[fit]))
		cookie = xattrCookie(left[fit])
		fit++
	}
	noneFits := fit == 0 && len(left) > 0
	if room < 0 || noneFits {
		return nfsstatus.ErrTooSmall
	}

	c.reply.Uint64(cookie)
	c.reply.Uint32(uint32(fit))
	for _, name := range left[:fit] {
		c.reply.String(name)
	}
	c.reply.Bool(fit == len(left)) // eof
	return nfsstatus.OK
}

// opRemoveXattr is REMOVEXATTR (RFC 8276 section 8.4.4).
func opRemoveXattr(c *compound) nfsstatus.Status {
	inode, status := c.xattrInode(true /* changes */)
	if status != nfsstatus.OK {
		return status
	}

	if _, status := c.tx.Tree.RemoveXattr(c.cred(c.cur.rule), inode, string(c.args.name)); status != nfsstatus.OK {
		return status
	}
	c.changeInfo(inode)
	return nfsstatus.OK
}
