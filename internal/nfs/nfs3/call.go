package nfs3

import (
	"strings"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// maxHandleBytes is NFS3_FHSIZE (RFC 1813 section 2.4).
const maxHandleBytes = 64

// call is a procedure call in progress.
type call struct {
	p   *Program
	tx  *volume.Tx
	req *volume.Request
	d   xdr.Decoder
	e   *xdr.Encoder
}

// object is a resolved file handle argument, together with the export rule and credentials that
// apply to it.
type object struct {
	h    schema.Handle
	rule exportfs.Rule
	cred schema.Cred
	n    *schema.Inode // nil if the handle could not be resolved
}

// null is NFSPROC3_NULL (RFC 1813 section 3.3.0).
func (c *call) null() bool { return true }

// handle reads an nfs_fh3. The bytes alias the request.
func (c *call) handle() []byte { return c.d.Opaque(maxHandleBytes) }

// dirOp is diropargs3 (RFC 1813 section 2.6).
type dirOp struct {
	handle []byte
	name   []byte
}

func (c *call) dirOp() dirOp { return dirOp{handle: c.handle(), name: c.text()} }

// text reads a filename3 or nfspath3. The protocol sets no length limit for either, so an overlong
// value gets an error status instead of GARBAGE_ARGS. Only the record size limits the length.
func (c *call) text() []byte { return c.d.Opaque(^uint32(0)) }

// resolve finds the object for a handle, for a procedure that changes nothing.
func (c *call) resolve(handle []byte, o *object) status {
	h, errno := c.tx.Handles().Decode(handle)
	if errno != nfsstatus.OK {
		return statusOf(errno)
	}
	rule, ok := c.req.Rule(h.Export)
	if !ok {
		if rule, ok = c.ruleForMounting(h); !ok {
			return c.refuse(h.Export)
		}
	}
	n, errno := c.tx.Resolve(h, rule)
	if errno != nfsstatus.OK {
		return statusOf(errno)
	}
	*o = object{h: h, rule: rule, cred: c.req.Cred(rule), n: n}
	return stOK
}

// resolveForChange is like resolve, for a mutating procedure. It fills in o even if the export is
// read-only, because the error reply includes the attributes.
func (c *call) resolveForChange(handle []byte, o *object) status {
	if st := c.resolve(handle, o); st != stOK {
		return st
	}
	switch {
	case o.rule.ReadOnly:
		return stROFS
	case c.tx.ReadOnly():
		return stServerFault // Mutates and Execute disagree, so change nothing
	}
	return stOK
}

// resolveDir is like resolve, but requires a directory.
func (c *call) resolveDir(handle []byte, o *object) status {
	return wantDir(c.resolve(handle, o), o)
}

// resolveDirForChange is like resolveForChange, but requires a directory.
func (c *call) resolveDirForChange(handle []byte, o *object) status {
	return wantDir(c.resolveForChange(handle, o), o)
}

func wantDir(st status, o *object) status {
	if st == stOK && o.n.Type != schema.TypeDir {
		return stNotDir
	}
	return st
}

// ruleForMounting returns a rule for the calls with which a client examines the root of an export
// when it mounts. An automounter has no Kerberos ticket, so they may have any flavor (RFC 2623
// section 2.3.2).
func (c *call) ruleForMounting(h schema.Handle) (exportfs.Rule, bool) {
	rule, listed := c.req.Listed(h.Export)
	x, _ := c.tx.Handles().Export(h.Export)
	call := &c.req.Call
	examines := call.Prog == rpc.ProgNFS && (call.Proc == procGetAttr || (call.Proc >= procFSStat && call.Proc <= procPathConf))
	return rule, listed && examines && x.Root == h.Ino && !rule.Security.Refused.Has(c.req.Transport)
}

// refuse returns the status for a client without a rule for an export: access denied, or stale if
// the export is gone.
func (c *call) refuse(export uint32) status {
	if _, listed := c.req.Listed(export); listed {
		c.req.Unprotected = export
	}
	if _, exists := c.tx.Handles().Export(export); exists {
		return stAccess
	}
	return stStale
}

// noteRefusal adds a failed call to the audit log, if that records it.
func (c *call) noteRefusal(st nfsstatus.Status) {
	c.d.Reset(c.req.Call.Args)
	handle, proc := c.handle(), c.req.Call.Proc
	if !c.tx.Refuses(volume.TargetOf(handle).Export, st) {
		return
	}
	h, forged := c.tx.Handles().Decode(handle)
	op := strings.ToLower(ProcedureNames[proc])
	name := []byte(nil)
	switch {
	case forged != nfsstatus.OK:
		return
	case c.req.Call.Prog == rpc.ProgNFSACL:
		op = strings.ToLower(ACLProcedureNames[proc])
	case proc >= procCreate && proc <= procMknod:
		op, name = schema.AuditCreate, c.text()
	case proc == procRemove || proc == procRmdir:
		op, name = schema.AuditRemove, c.text()
	case proc == procLookup || proc == procRename:
		name = c.text()
	}
	c.tx.NoteRefusal(op, st, h, name)
}

// isExportRoot reports whether o is the root of the export that its handle belongs to.
func (c *call) isExportRoot(o *object) bool {
	x, ok := c.tx.Handles().Export(o.h.Export)
	return ok && x.Root == o.n.Ino
}

// putHandle appends the file handle of n within the export that o belongs to.
func (c *call) putHandle(o *object, n *schema.Inode) {
	var buf [maxHandleBytes]byte
	c.e.Opaque(c.tx.AppendHandle(buf[:0], c.tx.HandleIn(o.h.Export, o.h, n)))
}

// latest returns the current version of the inode, or nil if it is gone.
func (c *call) latest(n *schema.Inode) *schema.Inode {
	if now, errno := c.tx.Inode(n.Ino, c.tx.Generation(n)); errno == nfsstatus.OK {
		return now
	}
	return nil
}

// checkName rejects names that no directory entry can have. Any other byte sequence is a valid
// name.
func checkName(name []byte) status {
	if len(name) > schema.MaxNameBytes {
		return stNameTooLong
	}
	if len(name) == 0 {
		return stInval
	}
	for _, b := range name {
		if b == '/' || b == 0 {
			return stInval
		}
	}
	return stOK
}

// isDots reports whether name is "." or "..", which only LOOKUP accepts.
func isDots(name []byte) bool {
	return string(name) == "." || string(name) == ".."
}

// checkNewName is like checkName, for a name that is about to be created.
func checkNewName(name []byte) status {
	if isDots(name) {
		return stExist
	}
	return checkName(name)
}
