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

func decodeSetXattr(a *args, d *xdr.Decoder) {
	a.typ = d.Uint32()
	if a.typ > uint32(namespace.XattrReplace) {
		d.Fail(errBadEnum)
	}
	a.name = d.Opaque(maxNameOnWire)
	a.data = d.Opaque(math.MaxInt32)
}

func decodeListXattrs(a *args, d *xdr.Decoder) { a.length, a.count = d.Uint64(), d.Uint32() }

// xattrInode returns the inode whose extended attributes an operation accesses.
func (c *compound) xattrInode(changes bool) (*schema.Inode, nfsstatus.Status) {
	switch {
	case !c.cur.set:
		return nil, nfsstatus.ErrNoFileHandle
	case c.cur.pseudo():
		return nil, nfsstatus.ErrNotSupp
	case changes && c.cur.rule.ReadOnly:
		return nil, nfsstatus.ErrROFS
	}
	return c.node(&c.cur)
}

// opGetXattr is GETXATTR (RFC 8276 section 8.4.1).
func opGetXattr(c *compound) nfsstatus.Status {
	n, st := c.xattrInode(false)
	if st != nfsstatus.OK {
		return st
	}
	value, st := c.tx.Tree.Xattr(c.cred(c.cur.rule), n, string(c.a.name))
	if st != nfsstatus.OK {
		return st
	}
	c.e.Opaque(value)
	return nfsstatus.OK
}

// opSetXattr is SETXATTR (RFC 8276 section 8.4.2).
func opSetXattr(c *compound) nfsstatus.Status {
	n, st := c.xattrInode(true)
	if st != nfsstatus.OK {
		return st
	}
	if _, st := c.tx.Tree.SetXattr(c.cred(c.cur.rule), n, string(c.a.name), c.a.data, namespace.XattrMode(c.a.typ)); st != nfsstatus.OK {
		return st
	}
	c.changeInfo(n)
	return nfsstatus.OK
}

// xattrCookie returns the position of a name in a listing. It is a hash, so that it holds while
// other names come and go.
func xattrCookie(name string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(name))
	return max(h.Sum64(), 1)
}

// opListXattrs is LISTXATTRS (RFC 8276 section 8.4.3).
func opListXattrs(c *compound) nfsstatus.Status {
	n, st := c.xattrInode(false)
	if st != nfsstatus.OK {
		return st
	}
	names, st := c.tx.Tree.Xattrs(c.cred(c.cur.rule), n)
	if st != nfsstatus.OK {
		return st
	}
	cookie := c.a.length
	left := slices.DeleteFunc(names, func(name string) bool { return xattrCookie(name) <= cookie })
	slices.SortStableFunc(left, func(a, b string) int { return cmp.Compare(xattrCookie(a), xattrCookie(b)) })
	// Apply the count only to the names. The RFC applies it to the whole result, but Linux sets it
	// to the size of the application's buffer, and would then get an error even for a single short
	// name.
	const around = 8 + 4 + 4 // cookie, number of names, eof
	room := min(int(min(c.a.count, math.MaxInt32)), c.spaceLeft()-around)
	fit := 0
	for fit < len(left) && room >= 4+(len(left[fit])+3)&^3 {
		room -= 4 + (len(left[fit])+3)&^3
		cookie = xattrCookie(left[fit])
		fit++
	}
	if room < 0 || (fit == 0 && len(left) > 0) {
		return nfsstatus.ErrTooSmall
	}
	c.e.Uint64(cookie)
	c.e.Uint32(uint32(fit))
	for _, name := range left[:fit] {
		c.e.String(name)
	}
	c.e.Bool(fit == len(left))
	return nfsstatus.OK
}

// opRemoveXattr is REMOVEXATTR (RFC 8276 section 8.4.4).
func opRemoveXattr(c *compound) nfsstatus.Status {
	n, st := c.xattrInode(true)
	if st != nfsstatus.OK {
		return st
	}
	if _, st := c.tx.Tree.RemoveXattr(c.cred(c.cur.rule), n, string(c.a.name)); st != nfsstatus.OK {
		return st
	}
	c.changeInfo(n)
	return nfsstatus.OK
}
