package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
)

// setCurrent makes fh the current filehandle and clears the current stateid (RFC 8881 section
// 16.2.3.1.2).
func (c *compound) setCurrent(fh filehandle) {
	c.cur = fh
	c.curState = locks.StateID{}
	c.curStateSet = false
}

// opPutFH is PUTFH (RFC 8881 section 18.19).
func opPutFH(c *compound) nfsstatus.Status {
	// A shorter handle is malformed, rather than a handle from another server.
	const minHandleBytes = 4
	if len(c.args.fh) < minHandleBytes {
		return nfsstatus.ErrBadHandle
	}

	fh, status := c.resolve(c.args.fh)
	if status != nfsstatus.OK {
		// A client may still release its state on a file whose handle is no longer valid.
		fh, status = c.resolveHeld(c.args.fh, status)
	}
	if status == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return status
}

// opPutRootFH is PUTROOTFH and PUTPUBFH (RFC 8881 sections 18.21 and 18.20): the public filehandle
// is the root.
func opPutRootFH(c *compound) nfsstatus.Status {
	// A new mount gets the volume's own handles. atPath would otherwise pass on Handle.Via, the
	// mark of a mount of the volume's predecessor.
	c.cur = filehandle{}

	fh, status := c.atPath(c.pseudo.root())
	if status == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return status
}

// opGetFH is GETFH (RFC 8881 section 18.8).
func opGetFH(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	c.putHandle(c.reply, &c.cur)
	return nfsstatus.OK
}

// opSaveFH is SAVEFH (RFC 8881 section 18.28).
func opSaveFH(c *compound) nfsstatus.Status {
	if !c.cur.isSet {
		return nfsstatus.ErrNoFileHandle
	}
	c.saved = c.cur
	c.savedState = c.curState
	c.savedStateSet = c.curStateSet
	return nfsstatus.OK
}

// opRestoreFH is RESTOREFH (RFC 8881 section 18.27).
func opRestoreFH(c *compound) nfsstatus.Status {
	if !c.saved.isSet {
		return nfsstatus.ErrRestoreFH
	}
	c.cur = c.saved
	c.curState = c.savedState
	c.curStateSet = c.savedStateSet
	return nfsstatus.OK
}

// opLookup is LOOKUP (RFC 8881 section 18.13).
func opLookup(c *compound) nfsstatus.Status {
	fh, status := c.lookup(c.args.name)
	if status == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return status
}

// lookup finds name in the current directory, which may be a pseudo node.
func (c *compound) lookup(name []byte) (filehandle, nfsstatus.Status) {
	if !c.cur.isSet {
		return filehandle{}, nfsstatus.ErrNoFileHandle
	}

	if c.cur.pseudo() {
		if status := checkName(name); status != nfsstatus.OK {
			return filehandle{}, status
		}
		path := joinPseudo(c.cur.path, string(name))
		if _, ok := c.pseudo.exportAt(path); !ok && !c.pseudo.has(path) {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		return c.atPath(path)
	}

	// A request that lacks the protection which this export demands may only look up the root of a
	// nested export.
	if c.cur.unprotected {
		if fh, ok := c.nestedExport(name); ok {
			return fh, nfsstatus.OK
		}
		return filehandle{}, c.wrongSecurity()
	}

	inode, status := c.entry(name)
	if status != nfsstatus.OK {
		return filehandle{}, status
	}

	fh, status := c.childHandle(inode, c.cur.rule)
	if status == nfsstatus.ErrAccess {
		inner, _ := c.tx.Handles().Inner(inode.Ino)
		c.req.Denial = volume.Denial{Kind: volume.DeniedEntry, Export: inner.ID}
	}
	return fh, status
}

// entry looks up a name in the current directory, which must not be a pseudo node.
func (c *compound) entry(name []byte) (*schema.Inode, nfsstatus.Status) {
	dir, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := wantDir(dir); status != nfsstatus.OK {
		return nil, status
	}
	if status := checkName(name); status != nfsstatus.OK {
		return nil, status
	}
	return c.tx.Tree.Lookup(c.cred(c.cur.rule), dir, string(name))
}

// opLookupP is LOOKUPP (RFC 8881 section 18.14).
func opLookupP(c *compound) nfsstatus.Status {
	fh, status := c.parent()
	if status == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return status
}

// parent returns the parent of the current directory. The parent of an export's root is in the
// enclosing export or in the pseudo file system.
func (c *compound) parent() (filehandle, nfsstatus.Status) {
	if !c.cur.isSet {
		return filehandle{}, nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		if c.cur.path == pseudoRoot || c.cur.path == c.pseudo.root() {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		return c.atPath(parentPseudo(c.cur.path))
	}

	dir, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return filehandle{}, status
	}
	if status := wantDir(dir); status != nfsstatus.OK {
		return filehandle{}, status
	}

	rule := c.cur.rule
	if export, ok := c.tx.Handles().Export(rule.Export); ok && export.Root == dir.Ino {
		if export.Path == pseudoRoot || export.NFS4Root {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		listed, nested := c.pseudo.enclosing(export.Path)
		if !nested {
			return c.atPath(parentPseudo(export.Path))
		}

		outer := c.inExport(schema.Handle{Export: listed.Export}, listed)
		rule = outer.rule
		if outer.unprotected {
			// The handle needs no inode: LOOKUPP fails with NFS4ERR_WRONGSEC, and SECINFO_NO_NAME
			// uses only the rule.
			return outer, nfsstatus.OK
		}
	}

	parent, status := c.tx.Tree.Parent(c.cred(rule), dir)
	if status != nfsstatus.OK {
		return filehandle{}, status
	}
	return c.childHandle(parent, rule)
}
