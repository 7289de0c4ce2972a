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
	isSet  bool
	path   string // path of a pseudo node; "" otherwise
	handle schema.Handle
	rule   exportfs.Rule
	// accessErr explains why the handle no longer grants access, or is OK if it still does; see
	// resolveHeld.
	accessErr nfsstatus.Status
	// unprotected means that the request lacks the protection that the export demands. The rule
	// then grants nothing; see checkSecurity.
	unprotected bool
	// absent means that a lookup has led to a referral. No client gets a handle for it, so a handle
	// that a client presents for a referral's export dates from the time when the export had files,
	// and still gives access to them.
	absent bool
}

func (f *filehandle) pseudo() bool { return f.path != "" }

// anyGeneration makes Tx.Inode accept an inode whatever its generation is.
const anyGeneration = 0

// resolve turns the handle of a PUTFH into a filehandle. It checks the export first, so that a
// client without a rule learns nothing about inodes.
func (c *compound) resolve(encoded []byte) (filehandle, nfsstatus.Status) {
	handle, status := c.tx.Handles().Decode(encoded)
	if status != nfsstatus.OK {
		return filehandle{}, status
	}

	inPseudoFS := handle.Export == 0
	if inPseudoFS {
		path, ok := c.pseudo.path(handle.Ino)
		if !ok {
			return filehandle{}, nfsstatus.ErrStale
		}
		return filehandle{isSet: true, path: path, handle: handle}, nfsstatus.OK
	}

	listed, admitted := c.req.ListedRule(handle.Export)
	if _, exists := c.tx.Handles().Export(handle.Export); !exists {
		return filehandle{}, nfsstatus.ErrStale
	}
	if !admitted {
		c.req.RefusingExport = handle.Export
		return filehandle{}, nfsstatus.ErrAccess
	}

	if _, status := c.tx.Resolve(handle, listed); status != nfsstatus.OK {
		return filehandle{}, status
	}
	return c.inExport(handle, listed), nfsstatus.OK
}

// putHandle appends the encoding of fh's handle.
func (c *compound) putHandle(e *xdr.Encoder, fh *filehandle) {
	var buf [maxHandleBytes]byte
	e.Opaque(c.tx.AppendHandle(buf[:0], fh.handle))
}

// atPath returns the filehandle for a path in the pseudo file system: the root of a usable export
// if there is one, and a pseudo node otherwise.
func (c *compound) atPath(path string) (filehandle, nfsstatus.Status) {
	export, ok := c.pseudo.exportAt(path)
	if !ok {
		return c.atPseudo(path), nfsstatus.OK
	}

	root, status := c.tx.Inode(export.Root, anyGeneration)
	if status != nfsstatus.OK {
		return filehandle{}, status
	}
	listed, _ := c.req.ListedRule(export.ID) // exportAt has found the rule.
	return c.enter(root, listed), nfsstatus.OK
}

// enter returns the filehandle of an export's root, for a client that comes from the current
// filehandle. listed is the client's rule for that export, not yet checked against the request's
// flavor and transport (see Request.ListedRule).
func (c *compound) enter(root *schema.Inode, listed exportfs.Rule) filehandle {
	fh := c.inExport(c.atInode(root, listed).handle, listed)
	fh.absent = c.tx.Handles().Traits(listed.Export).Referral.IsSet()
	if fh.absent {
		// A referral's fsid must differ from that of its parent, so it cannot keep the one that Via
		// selects from the volume's predecessor.
		fh.handle.Via = 0
	}
	return fh
}

// atPseudo returns the filehandle of a pseudo node that is reached from the current one.
func (c *compound) atPseudo(path string) filehandle {
	fh := filehandle{isSet: true, path: path, handle: schema.Handle{Ino: schema.PseudoIno(path)}}
	// A client that mounted the volume's predecessor goes on getting that server's handles.
	if c.cur.handle.Via != 0 {
		fh.handle.Via = c.tx.Predecessor().PseudoVia(path)
	}
	return fh
}

// atInode returns the filehandle of an inode in the export of rule, for a client that comes from
// the current filehandle.
func (c *compound) atInode(inode *schema.Inode, rule exportfs.Rule) filehandle {
	return filehandle{isSet: true, rule: rule, handle: c.tx.HandleIn(rule.Export, c.cur.handle, inode)}
}

// childHandle returns the filehandle of inode, a directory entry found under the given rule. If
// inode is the root of another export, the filehandle belongs to that export, so that its own rules
// apply however it was reached. A client that the inner export does not admit is refused, unless it
// can use a deeper export, in which case it gets a pseudo node.
func (c *compound) childHandle(inode *schema.Inode, rule exportfs.Rule) (filehandle, nfsstatus.Status) {
	if export, inner := c.tx.Handles().Inner(inode.Ino); inner && export.ID != rule.Export {
		listed, usable := c.req.ListedRule(export.ID)
		switch {
		case usable && listed.NoSnapshotDir && inode.Ino.IsVirtual():
			return filehandle{}, nfsstatus.ErrAccess
		case usable:
			return c.enter(inode, listed), nfsstatus.OK
		case c.pseudo.has(export.Path):
			return c.atPseudo(export.Path), nfsstatus.OK
		default:
			return filehandle{}, nfsstatus.ErrAccess
		}
	}
	return c.atInode(inode, rule), nfsstatus.OK
}

// inodeOf returns the inode of fh, which must not be a pseudo node.
func (c *compound) inodeOf(fh *filehandle) (*schema.Inode, nfsstatus.Status) {
	if !fh.isSet {
		return nil, nfsstatus.ErrNoFileHandle
	}
	return c.tx.Inode(fh.handle.Ino, fh.handle.Gen)
}

// writableDir returns the directory fh for an operation that changes it.
func (c *compound) writableDir(fh *filehandle) (*schema.Inode, nfsstatus.Status) {
	if !fh.isSet {
		return nil, nfsstatus.ErrNoFileHandle
	}
	if fh.pseudo() {
		return nil, nfsstatus.ErrROFS
	}

	inode, status := c.inodeOf(fh)
	if status != nfsstatus.OK {
		return nil, status
	}
	if status := wantDir(inode); status != nfsstatus.OK {
		return nil, status
	}
	if fh.rule.ReadOnly {
		return nil, nfsstatus.ErrROFS
	}
	return inode, nfsstatus.OK
}

// regularFile returns the inode of the current filehandle, which must be a regular file. Other
// types result in the errors of RFC 8881 sections 18.22.3 and 18.32.3.
func (c *compound) regularFile() (*schema.Inode, nfsstatus.Status) {
	if !c.cur.isSet {
		return nil, nfsstatus.ErrNoFileHandle
	}
	if c.cur.pseudo() {
		return nil, nfsstatus.ErrIsDir
	}

	inode, status := c.inodeOf(&c.cur)
	if status != nfsstatus.OK {
		return nil, status
	}
	return inode, wantFile(inode)
}

// writableFile is like regularFile, for an operation that changes the file's content.
func (c *compound) writableFile() (*schema.Inode, nfsstatus.Status) {
	inode, status := c.regularFile()
	if status == nfsstatus.OK && c.cur.rule.ReadOnly {
		status = nfsstatus.ErrROFS
	}
	return inode, status
}

// wantDir returns the status of an operation that needs a directory.
func wantDir(inode *schema.Inode) nfsstatus.Status {
	switch inode.Type {
	case schema.TypeDir:
		return nfsstatus.OK
	case schema.TypeSymlink:
		return nfsstatus.ErrSymlink
	}
	return nfsstatus.ErrNotDir
}

// wantFile returns the status of an operation that needs a regular file.
func wantFile(inode *schema.Inode) nfsstatus.Status {
	switch inode.Type {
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
func checkName(name []byte) nfsstatus.Status {
	switch {
	case len(name) == 0:
		return nfsstatus.ErrInval
	case len(name) > schema.MaxNameBytes:
		return nfsstatus.ErrNameTooLong
	case string(name) == "." || string(name) == "..":
		return nfsstatus.ErrBadName
	}

	for _, ch := range name {
		if ch == 0 || ch == '/' {
			return nfsstatus.ErrBadChar
		}
	}
	return nfsstatus.OK
}
