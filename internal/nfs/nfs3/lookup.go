package nfs3

import (
	"errors"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// errBadUnion is the decoder's error for a discriminant that the protocol does not define.
var errBadUnion = errors.New("nfs3: union discriminant out of range")

// lookup is NFSPROC3_LOOKUP (RFC 1813 section 3.3.3).
func (c *call) lookup() bool {
	arg := c.dirOp()
	if c.args.Err() != nil {
		return false
	}

	var dir object
	if st := c.resolveDir(arg.handle, &dir); st != stOK {
		return c.fail(st, &dir)
	}
	if st := checkName(arg.name); st != stOK {
		return c.fail(st, &dir)
	}

	inode, errno := c.find(&dir, arg.name)
	if errno != nfsstatus.OK {
		return c.fail(statusOf(errno), &dir)
	}

	found := dir
	export, inner := c.tx.Handles().Inner(inode.Ino)
	separateExport := inner && export.ID != dir.handle.Export
	if separateExport {
		// An export's rules apply however it was reached.
		rule, usable := c.req.Rule(export.ID)
		if !usable {
			c.req.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: export.ID}
			return c.fail(stAccess, &dir)
		}
		if rule.NoSnapshotDir && inode.Ino.IsVirtual() {
			return c.fail(stAccess, &dir)
		}
		found.handle.Export = export.ID
	}

	c.reply.Uint32(uint32(stOK))
	c.putHandle(&found, inode)
	c.postOp(&found, inode)
	c.postOp(&dir, dir.inode)
	return true
}

// find looks up any name, including "." and "..". The ".." of an export's root is the root itself,
// so that clients cannot escape from the export.
func (c *call) find(dir *object, name []byte) (*schema.Inode, nfsstatus.Status) {
	switch string(name) {
	case ".":
		return dir.inode, nfsstatus.OK
	case "..":
		if c.isExportRoot(dir) {
			return dir.inode, nfsstatus.OK
		}
		return c.tx.Tree.Parent(&dir.cred, dir.inode)
	}
	return c.tx.Tree.Lookup(&dir.cred, dir.inode, string(name))
}

// readlink is NFSPROC3_READLINK (RFC 1813 section 3.3.5).
func (c *call) readlink() bool {
	handle := c.decodeHandle()
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolve(handle, &obj); st != stOK {
		return c.fail(st, &obj)
	}
	if obj.inode.Type != schema.TypeSymlink {
		return c.fail(stInval, &obj)
	}

	c.reply.Uint32(uint32(stOK))
	c.postOp(&obj, obj.inode)
	c.reply.String(obj.inode.Target)
	return true
}
