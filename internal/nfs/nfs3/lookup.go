package nfs3

import (
	"errors"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// errBadUnion is the decoder's error for a discriminant that the protocol does not define.
var errBadUnion = errors.New("nfs3: union discriminant out of range")

// lookup is NFSPROC3_LOOKUP (RFC 1813 section 3.3.3).
func (c *call) lookup() bool {
	arg := c.dirOp()
	if c.d.Err() != nil {
		return false
	}
	var dir object
	st := c.resolveDir(arg.handle, &dir)
	if st == stOK {
		st = checkName(arg.name)
	}
	if st != stOK {
		return c.fail(st, &dir)
	}
	n, errno := c.find(&dir, arg.name)
	if errno != nfsstatus.OK {
		return c.fail(statusOf(errno), &dir)
	}
	found := dir
	if x, inner := c.tx.Handles().Inner(n.Ino); inner && x.ID != dir.h.Export {
		// The directory is a separate export, so its rules apply however it was reached.
		if _, usable := c.req.Rule(x.ID); !usable {
			return c.fail(stAccess, &dir)
		}
		found.h.Export = x.ID
	}
	c.e.Uint32(uint32(stOK))
	c.putHandle(&found, n)
	c.postOp(&found, n)
	c.postOp(&dir, dir.n)
	return true
}

// find looks up any name, including "." and "..". The ".." of an export's root is the root itself,
// so that clients cannot escape from the export.
func (c *call) find(dir *object, name []byte) (*schema.Inode, nfsstatus.Status) {
	switch string(name) {
	case ".":
		return dir.n, nfsstatus.OK
	case "..":
		if c.isExportRoot(dir) {
			return dir.n, nfsstatus.OK
		}
		return c.tx.Tree.Parent(&dir.cred, dir.n)
	}
	return c.tx.Tree.Lookup(&dir.cred, dir.n, string(name))
}

// readlink is NFSPROC3_READLINK (RFC 1813 section 3.3.5).
func (c *call) readlink() bool {
	handle := c.handle()
	if c.d.Err() != nil {
		return false
	}
	var o object
	st := c.resolve(handle, &o)
	if st == stOK && o.n.Type != schema.TypeSymlink {
		st = stInval
	}
	if st != stOK {
		return c.fail(st, &o)
	}
	c.e.Uint32(uint32(stOK))
	c.postOp(&o, o.n)
	c.e.String(o.n.Target)
	return true
}
