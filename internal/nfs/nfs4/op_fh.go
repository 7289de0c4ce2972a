package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
)

// setCurrent makes fh the current filehandle and clears the current stateid (RFC 8881 section
// 16.2.3.1.2).
func (c *compound) setCurrent(fh filehandle) {
	c.cur = fh
	c.curState, c.curStateSet = locks.StateID{}, false
}

// opPutFH is PUTFH (RFC 8881 section 18.19).
func opPutFH(c *compound) status {
	if len(c.a.fh) < 4 { // malformed, rather than a handle from another server
		return volume.ErrBadHandle
	}
	fh, st := c.resolve(c.a.fh)
	if st != statusOK {
		fh, st = c.resolveHeld(c.a.fh, st)
	}
	if st == statusOK {
		c.setCurrent(fh)
	}
	return st
}

// opPutRootFH is PUTROOTFH and PUTPUBFH (RFC 8881 sections 18.21 and 18.20): the public filehandle
// is the root.
func opPutRootFH(c *compound) status {
	c.cur = filehandle{} // a new mount gets the volume's own handles
	fh, st := c.atPath(c.pseudo.root())
	if st == statusOK {
		c.setCurrent(fh)
	}
	return st
}

// opGetFH is GETFH (RFC 8881 section 18.8).
func opGetFH(c *compound) status {
	if !c.cur.set {
		return errNoFileHandle
	}
	c.putHandle(c.e, &c.cur)
	return statusOK
}

// opSaveFH is SAVEFH (RFC 8881 section 18.28).
func opSaveFH(c *compound) status {
	if !c.cur.set {
		return errNoFileHandle
	}
	c.saved, c.savedState, c.savedStateSet = c.cur, c.curState, c.curStateSet
	return statusOK
}

// opRestoreFH is RESTOREFH (RFC 8881 section 18.27).
func opRestoreFH(c *compound) status {
	if !c.saved.set {
		return errRestoreFH
	}
	c.cur, c.curState, c.curStateSet = c.saved, c.savedState, c.savedStateSet
	return statusOK
}

// opLookup is LOOKUP (RFC 8881 section 18.13).
func opLookup(c *compound) status {
	fh, st := c.lookup(c.a.name)
	if st == statusOK {
		c.setCurrent(fh)
	}
	return st
}

// lookup finds name in the current directory, which may be a pseudo node.
func (c *compound) lookup(name []byte) (filehandle, status) {
	if !c.cur.set {
		return filehandle{}, errNoFileHandle
	}
	if c.cur.pseudo() {
		if st := checkName(name); st != statusOK {
			return filehandle{}, st
		}
		path := joinPseudo(c.cur.path, string(name))
		if _, ok := c.pseudo.exportAt(path); !ok && !c.pseudo.has(path) {
			return filehandle{}, volume.ErrNoEnt
		}
		return c.atPath(path)
	}
	if c.cur.unprotected {
		if fh, ok := c.nestedExport(name); ok {
			return fh, statusOK
		}
		return filehandle{}, c.wrongSecurity()
	}
	n, st := c.entry(name)
	if st != statusOK {
		return filehandle{}, st
	}
	return c.childHandle(n, c.cur.rule)
}

// entry looks up a name in the current directory, which must not be a pseudo node.
func (c *compound) entry(name []byte) (*volume.Inode, status) {
	dir, st := c.node(&c.cur)
	if st != statusOK {
		return nil, st
	}
	if st := wantDir(dir); st != statusOK {
		return nil, st
	}
	if st := checkName(name); st != statusOK {
		return nil, st
	}
	return c.tx.Tree.Lookup(c.cred(c.cur.rule), dir, string(name))
}

// opLookupP is LOOKUPP (RFC 8881 section 18.14).
func opLookupP(c *compound) status {
	fh, st := c.parent()
	if st == statusOK {
		c.setCurrent(fh)
	}
	return st
}

// parent returns the parent of the current directory. The parent of an export's root is in the
// enclosing export or in the pseudo file system.
func (c *compound) parent() (filehandle, status) {
	if !c.cur.set {
		return filehandle{}, errNoFileHandle
	}
	if c.cur.pseudo() {
		if c.cur.path == pseudoRoot || c.cur.path == c.pseudo.root() {
			return filehandle{}, volume.ErrNoEnt
		}
		return c.atPath(parentPseudo(c.cur.path))
	}
	dir, st := c.node(&c.cur)
	if st != statusOK {
		return filehandle{}, st
	}
	if st := wantDir(dir); st != statusOK {
		return filehandle{}, st
	}
	rule := c.cur.rule
	if x, ok := c.tx.Handles().Export(rule.Export); ok && x.Root == dir.Ino {
		if x.Path == pseudoRoot || x.NFS4Root {
			return filehandle{}, volume.ErrNoEnt
		}
		listed, nested := c.pseudo.enclosing(x.Path)
		if !nested {
			return c.atPath(parentPseudo(x.Path))
		}
		outer := c.inExport(volume.Handle{Export: listed.Export}, listed)
		if rule = outer.rule; outer.unprotected {
			return outer, statusOK // only its rule is used
		}
	}
	up, st := c.tx.Tree.Parent(c.cred(rule), dir)
	if st != statusOK {
		return filehandle{}, st
	}
	return c.childHandle(up, rule)
}
