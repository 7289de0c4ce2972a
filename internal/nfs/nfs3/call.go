package nfs3

import (
	"math"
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

// unlimited is the length limit of an item that only the size of the record limits.
const unlimited = math.MaxUint32

// call is a procedure call in progress.
type call struct {
	program *Program
	tx      *volume.Tx
	req     *volume.Request
	args    xdr.Decoder
	reply   *xdr.Encoder
}

// object is a resolved file handle argument, together with the export rule and credentials that
// apply to it.
type object struct {
	handle schema.Handle
	rule   exportfs.Rule
	cred   schema.Cred
	inode  *schema.Inode // nil if the handle could not be resolved
}

// null is NFSPROC3_NULL (RFC 1813 section 3.3.0).
func (c *call) null() bool { return true }

// decodeHandle reads an nfs_fh3. The bytes alias the request.
func (c *call) decodeHandle() []byte { return c.args.Opaque(maxHandleBytes) }

// dirOp is diropargs3 (RFC 1813 section 2.6).
type dirOp struct {
	handle []byte
	name   []byte
}

// dirOp reads a diropargs3.
func (c *call) dirOp() dirOp {
	handle := c.decodeHandle()
	name := c.decodeText()
	return dirOp{handle: handle, name: name}
}

// decodeText reads a filename3 or nfspath3. The protocol sets no length limit for either, so an
// overlong value gets an error status instead of GARBAGE_ARGS. Only the record size limits the
// length.
func (c *call) decodeText() []byte { return c.args.Opaque(unlimited) }

// resolve finds the object for a handle, for a procedure that changes nothing. It fills in obj only
// if it returns stOK.
func (c *call) resolve(handle []byte, obj *object) status {
	decoded, errno := c.tx.Handles().Decode(handle)
	if errno != nfsstatus.OK {
		return statusOf(errno)
	}

	rule, ok := c.req.Rule(decoded.Export)
	if !ok {
		rule, ok = c.ruleForMounting(decoded)
	}
	if !ok {
		return c.refuse(decoded.Export)
	}

	inode, errno := c.tx.Resolve(decoded, rule)
	if errno != nfsstatus.OK {
		return statusOf(errno)
	}
	*obj = object{handle: decoded, rule: rule, cred: c.req.Cred(rule), inode: inode}
	return stOK
}

// resolveForChange is like resolve, for a mutating procedure. It fills in obj even if the export is
// read-only, because the error reply includes the attributes.
func (c *call) resolveForChange(handle []byte, obj *object) status {
	if st := c.resolve(handle, obj); st != stOK {
		return st
	}

	switch {
	case obj.rule.ReadOnly:
		return stROFS
	case c.tx.ReadOnly():
		// Mutates and Execute disagree, so change nothing.
		return stServerFault
	}
	return stOK
}

// resolveDir is like resolve, but requires a directory.
func (c *call) resolveDir(handle []byte, obj *object) status {
	if st := c.resolve(handle, obj); st != stOK {
		return st
	}
	return wantDir(obj)
}

// resolveDirForChange is like resolveForChange, but requires a directory.
func (c *call) resolveDirForChange(handle []byte, obj *object) status {
	if st := c.resolveForChange(handle, obj); st != stOK {
		return st
	}
	return wantDir(obj)
}

func wantDir(obj *object) status {
	if obj.inode.Type != schema.TypeDir {
		return stNotDir
	}
	return stOK
}

// ruleForMounting returns a rule for the calls with which a client examines the root of an export
// when it mounts. An automounter has no Kerberos ticket, so these calls may have any authentication
// flavor (RFC 2623 section 2.3.2). The second result is false for other calls, and if the export
// does not list the client or refuses its transport.
func (c *call) ruleForMounting(handle schema.Handle) (exportfs.Rule, bool) {
	rule, listed := c.req.ListedRule(handle.Export)
	export, _ := c.tx.Handles().Export(handle.Export)

	examinesRoot := examinesFileSystem(&c.req.Call) && export.Root == handle.Ino
	transportAllowed := !rule.Security.Refused.Has(c.req.Transport)
	return rule, listed && examinesRoot && transportAllowed
}

// examinesFileSystem reports whether a call is one of those that a client makes when it mounts.
func examinesFileSystem(rpcCall *rpc.Call) bool {
	switch rpcCall.Proc {
	case procGetAttr, procFSStat, procFSInfo, procPathConf:
		return rpcCall.Prog == rpc.ProgNFS
	}
	return false
}

// refuse returns the status for a client without a rule for an export: access denied, or stale if
// the export is gone.
func (c *call) refuse(export uint32) status {
	if _, exists := c.tx.Handles().Export(export); exists {
		c.req.RefusingExport = export // the gateway reports that
		return stAccess
	}
	return stStale
}

// noteRefusal adds a failed call to the audit log, if the export's audit settings ask for failures
// with this status. mutates says whether the call was to change something.
func (c *call) noteRefusal(refusal nfsstatus.Status, mutates bool) {
	// The procedure has consumed the arguments, so they are decoded again.
	c.args.Reset(c.req.Call.Args)
	handle := c.decodeHandle()
	if mutates {
		c.req.NoteFailedChange(volume.TargetOf(handle).Export, refusal)
	}
	if !c.tx.AuditsRefusal(volume.TargetOf(handle).Export, refusal) {
		return
	}
	decoded, errno := c.tx.Handles().Decode(handle)
	if errno != nfsstatus.OK {
		return
	}

	proc := c.req.Call.Proc
	operation := strings.ToLower(ProcedureNames[proc])
	var name []byte
	switch {
	case c.req.Call.Prog == rpc.ProgNFSACL:
		operation = strings.ToLower(ACLProcedureNames[proc])
	case proc >= procCreate && proc <= procMknod: // CREATE, MKDIR, SYMLINK and MKNOD
		operation = schema.AuditCreate
		name = c.decodeText()
	case proc == procRemove || proc == procRmdir:
		operation = schema.AuditRemove
		name = c.decodeText()
	case proc == procLookup || proc == procRename:
		name = c.decodeText()
	}

	c.tx.NoteRefusal(operation, refusal, decoded, name)
}

// isExportRoot reports whether obj is the root of the export that its handle belongs to.
func (c *call) isExportRoot(obj *object) bool {
	export, ok := c.tx.Handles().Export(obj.handle.Export)
	return ok && export.Root == obj.inode.Ino
}

// putHandle appends the file handle of inode within the export that obj belongs to.
func (c *call) putHandle(obj *object, inode *schema.Inode) {
	var buf [maxHandleBytes]byte
	handle := c.tx.HandleIn(obj.handle.Export, obj.handle, inode)
	c.reply.Opaque(c.tx.AppendHandle(buf[:0], handle))
}

// latest returns the current version of the inode, or nil if it is gone.
func (c *call) latest(inode *schema.Inode) *schema.Inode {
	if current, errno := c.tx.Inode(inode.Ino, c.tx.Generation(inode)); errno == nfsstatus.OK {
		return current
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
