package nfs4

import (
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// filehandle is the current or saved filehandle of a compound (RFC 8881 section 16.2.3.1). It holds
// the export's rule but not the inode. Each operation looks up the inode itself, because another
// request may replace the inode while file data is being read.
type filehandle struct {
	set  bool
	path string // path of a pseudo node; "" otherwise
	h    schema.Handle
	rule exportfs.Rule
	// accessErr explains why the handle no longer grants access, or is OK if it still does; see
	// resolveHeld.
	accessErr nfsstatus.Status
	// unprotected means that the request lacks the protection that the export demands. The rule
	// then grants nothing; see checkSecurity.
	unprotected bool
	// absent means that a lookup has led to a referral. No client gets a handle for it, so one that
	// is presented dates from the time when the export had files, and still gives access to them.
	absent bool
}

func (f *filehandle) pseudo() bool { return f.path != "" }

// resolve turns the handle of a PUTFH into a filehandle. It checks the export first, so that a
// client without a rule learns nothing about inodes.
func (c *compound) resolve(b []byte) (filehandle, nfsstatus.Status) {
	h, errno := c.tx.Handles().Decode(b)
	if errno != nfsstatus.OK {
		return filehandle{}, errno
	}
	if h.Export == 0 {
		path, ok := c.pseudo.path(h.Ino)
		if !ok {
			return filehandle{}, nfsstatus.ErrStale
		}
		return filehandle{set: true, path: path, h: h}, nfsstatus.OK
	}
	listed, ok := c.req.Listed(h.Export)
	if !ok {
		if _, exists := c.tx.Handles().Export(h.Export); exists {
			return filehandle{}, nfsstatus.ErrAccess
		}
		return filehandle{}, nfsstatus.ErrStale
	}
	if _, exists := c.tx.Handles().Export(h.Export); !exists {
		return filehandle{}, nfsstatus.ErrStale
	}
	if _, errno := c.tx.Resolve(h, listed); errno != nfsstatus.OK {
		return filehandle{}, errno
	}
	return c.inExport(h, listed), nfsstatus.OK
}

// putHandle appends the encoding of fh's handle.
func (c *compound) putHandle(e *xdr.Encoder, fh *filehandle) {
	var buf [maxHandleBytes]byte
	e.Opaque(c.tx.AppendHandle(buf[:0], fh.h))
}

// atPath returns the filehandle for a path in the pseudo file system: the root of a usable export
// if there is one, and a pseudo node otherwise.
func (c *compound) atPath(path string) (filehandle, nfsstatus.Status) {
	x, ok := c.pseudo.exportAt(path)
	if !ok {
		return c.atPseudo(path), nfsstatus.OK
	}
	root, errno := c.tx.Inode(x.Root, 0)
	if errno != nfsstatus.OK {
		return filehandle{}, errno
	}
	listed, _ := c.req.Listed(x.ID)
	return c.enter(root, listed), nfsstatus.OK
}

// enter returns the filehandle of the root of an export, which is reached from the current one.
func (c *compound) enter(root *schema.Inode, listed exportfs.Rule) filehandle {
	fh := c.inExport(c.atInode(root, listed).h, listed)
	fh.absent = c.tx.Handles().Traits(listed.Export).Referral.IsSet()
	if fh.absent {
		fh.h.Via = 0 // its fsid must differ from that of its parent
	}
	return fh
}

// atPseudo returns the filehandle of a pseudo node that is reached from the current one.
func (c *compound) atPseudo(path string) filehandle {
	fh := filehandle{set: true, path: path, h: schema.Handle{Ino: schema.PseudoIno(path)}}
	if c.cur.h.Via != 0 {
		fh.h.Via = c.tx.Predecessor().PseudoVia(path)
	}
	return fh
}

// atInode is like atPseudo for an inode.
func (c *compound) atInode(n *schema.Inode, rule exportfs.Rule) filehandle {
	return filehandle{set: true, rule: rule, h: c.tx.HandleIn(rule.Export, c.cur.h, n)}
}

// childHandle returns the filehandle of n, a directory entry found under the given rule. If n is
// the root of another export, the filehandle belongs to that export, so that its own rules apply
// however it was reached. A client that the inner export does not admit is refused, unless it can
// use a deeper export, in which case it gets a pseudo node.
func (c *compound) childHandle(n *schema.Inode, rule exportfs.Rule) (filehandle, nfsstatus.Status) {
	if x, inner := c.tx.Handles().Inner(n.Ino); inner && x.ID != rule.Export {
		listed, usable := c.req.Listed(x.ID)
		switch {
		case usable:
			return c.enter(n, listed), nfsstatus.OK
		case c.pseudo.has(x.Path):
			return c.atPseudo(x.Path), nfsstatus.OK
		default:
			return filehandle{}, nfsstatus.ErrAccess
		}
	}
	return c.atInode(n, rule), nfsstatus.OK
}

// node returns the inode of fh, which must not be a pseudo node.
func (c *compound) node(fh *filehandle) (*schema.Inode, nfsstatus.Status) {
	if !fh.set {
		return nil, nfsstatus.ErrNoFileHandle
	}
	return c.tx.Inode(fh.h.Ino, fh.h.Gen)
}

// writableDir returns the directory fh for an operation that changes it.
func (c *compound) writableDir(fh *filehandle) (*schema.Inode, nfsstatus.Status) {
	if !fh.set {
		return nil, nfsstatus.ErrNoFileHandle
	}
	if fh.pseudo() {
		return nil, nfsstatus.ErrROFS
	}
	n, st := c.node(fh)
	if st != nfsstatus.OK {
		return nil, st
	}
	if st := wantDir(n); st != nfsstatus.OK {
		return nil, st
	}
	if fh.rule.ReadOnly {
		return nil, nfsstatus.ErrROFS
	}
	return n, nfsstatus.OK
}

// regularFile returns the inode of the current filehandle, which must be a regular file. Other
// types result in the errors of RFC 8881 sections 18.22.3 and 18.32.3.
func (c *compound) regularFile() (*schema.Inode, nfsstatus.Status) {
	if !c.cur.set {
		return nil, nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		return nil, nfsstatus.ErrIsDir
	}
	n, st := c.node(&c.cur)
	if st != nfsstatus.OK {
		return nil, st
	}
	return n, wantFile(n)
}

// writableFile is like regular, for an operation that changes the file's content.
func (c *compound) writableFile() (*schema.Inode, nfsstatus.Status) {
	n, st := c.regularFile()
	if st == nfsstatus.OK && c.cur.rule.ReadOnly {
		st = nfsstatus.ErrROFS
	}
	return n, st
}

func wantDir(n *schema.Inode) nfsstatus.Status {
	switch n.Type {
	case schema.TypeDir:
		return nfsstatus.OK
	case schema.TypeSymlink:
		return nfsstatus.ErrSymlink
	}
	return nfsstatus.ErrNotDir
}

func wantFile(n *schema.Inode) nfsstatus.Status {
	switch n.Type {
	case schema.TypeFile:
		return nfsstatus.OK
	case schema.TypeDir:
		return nfsstatus.ErrIsDir
	case schema.TypeSymlink:
		return nfsstatus.ErrSymlink
	}
	return nfsstatus.ErrWrongType
}

// cred returns the request's effective credentials under rule. The result is valid until the next
// call.
func (c *compound) cred(rule exportfs.Rule) *schema.Cred {
	if !c.credSet || c.credRule != rule {
		c.credBuf = c.req.Cred(rule)
		c.credRule = rule
		c.credSet = true
	}
	return &c.credBuf
}

// checkName validates a component name (RFC 8881 section 14.5). See doc.go for why it accepts bytes
// that are not UTF-8.
func checkName(b []byte) nfsstatus.Status {
	switch {
	case len(b) == 0:
		return nfsstatus.ErrInval
	case len(b) > schema.MaxNameBytes:
		return nfsstatus.ErrNameTooLong
	case string(b) == "." || string(b) == "..":
		return nfsstatus.ErrBadName
	}
	for _, ch := range b {
		if ch == 0 || ch == '/' {
			return nfsstatus.ErrBadChar
		}
	}
	return nfsstatus.OK
}
