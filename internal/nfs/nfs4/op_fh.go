package nfs4

import (
	"holdfast/internal/nfs/locks"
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
	if len(c.a.fh) < 4 { // malformed, rather than a handle from another server
		return nfsstatus.ErrBadHandle
	}
	fh, st := c.resolve(c.a.fh)
	if st != nfsstatus.OK {
		fh, st = c.resolveHeld(c.a.fh, st)
	}
	if st == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return st
}

// opPutRootFH is PUTROOTFH and PUTPUBFH (RFC 8881 sections 18.21 and 18.20): the public filehandle
// is the root.
func opPutRootFH(c *compound) nfsstatus.Status {
	c.cur = filehandle{} // a new mount gets the volume's own handles
	fh, st := c.atPath(c.pseudo.root())
	if st == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return st
}

// opGetFH is GETFH (RFC 8881 section 18.8).
func opGetFH(c *compound) nfsstatus.Status {
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	c.putHandle(c.e, &c.cur)
	return nfsstatus.OK
}

// opSaveFH is SAVEFH (RFC 8881 section 18.28).
func opSaveFH(c *compound) nfsstatus.Status {
	if !c.cur.set {
		return nfsstatus.ErrNoFileHandle
	}
	c.saved = c.cur
	c.savedState = c.curState
	c.savedStateSet = c.curStateSet
	return nfsstatus.OK
}

// opRestoreFH is RESTOREFH (RFC 8881 section 18.27).
func opRestoreFH(c *compound) nfsstatus.Status {
	if !c.saved.set {
		return nfsstatus.ErrRestoreFH
	}
	c.cur = c.saved
	c.curState = c.savedState
	c.curStateSet = c.savedStateSet
	return nfsstatus.OK
}

// opLookup is LOOKUP (RFC 8881 section 18.13).
func opLookup(c *compound) nfsstatus.Status {
	fh, st := c.lookup(c.a.name)
	if st == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return st
}

// lookup finds name in the current directory, which may be a pseudo node.
func (c *compound) lookup(name []byte) (filehandle, nfsstatus.Status) {
	if !c.cur.set {
		return filehandle{}, nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		if st := checkName(name); st != nfsstatus.OK {
			return filehandle{}, st
		}
		path := joinPseudo(c.cur.path, string(name))
		if _, ok := c.pseudo.exportAt(path); !ok && !c.pseudo.has(path) {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		return c.atPath(path)
	}
	if c.cur.unprotected {
		if fh, ok := c.nestedExport(name); ok {
			return fh, nfsstatus.OK
		}
		return filehandle{}, c.wrongSecurity()
	}
	n, st := c.entry(name)
	if st != nfsstatus.OK {
		return filehandle{}, st
	}
	return c.childHandle(n, c.cur.rule)
}

// entry looks up a name in the current directory, which must not be a pseudo node.
func (c *compound) entry(name []byte) (*schema.Inode, nfsstatus.Status) {
	dir, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return nil, st
	}
	if st := wantDir(dir); st != nfsstatus.OK {
		return nil, st
	}
	if st := checkName(name); st != nfsstatus.OK {
		return nil, st
	}
	return c.tx.Tree.Lookup(c.cred(c.cur.rule), dir, string(name))
}

// opLookupP is LOOKUPP (RFC 8881 section 18.14).
func opLookupP(c *compound) nfsstatus.Status {
	fh, st := c.parent()
	if st == nfsstatus.OK {
		c.setCurrent(fh)
	}
	return st
}

// parent returns the parent of the current directory. The parent of an export's root is in the
// enclosing export or in the pseudo file system.
func (c *compound) parent() (filehandle, nfsstatus.Status) {
	if !c.cur.set {
		return filehandle{}, nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		if c.cur.path == pseudoRoot || c.cur.path == c.pseudo.root() {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		return c.atPath(parentPseudo(c.cur.path))
	}
	dir, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return filehandle{}, st
	}
	if st := wantDir(dir); st != nfsstatus.OK {
		return filehandle{}, st
	}
	rule := c.cur.rule
	if x, ok := c.tx.Handles().Export(rule.Export); ok && x.Root == dir.Ino {
		if x.Path == pseudoRoot || x.NFS4Root {
			return filehandle{}, nfsstatus.ErrNoEnt
		}
		listed, nested := c.pseudo.enclosing(x.Path)
		if !nested {
			return c.atPath(parentPseudo(x.Path))
		}
		outer := c.inExport(schema.Handle{Export: listed.Export}, listed)
		rule = outer.rule
		if outer.unprotected {
			return outer, nfsstatus.OK // only its rule is used
		}
	}
	up, st := c.tx.Tree.Parent(c.cred(rule), dir)
	if st != nfsstatus.OK {
		return filehandle{}, st
	}
	return c.childHandle(up, rule)
}
