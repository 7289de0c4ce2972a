package nfs3

import (
	"errors"
	"math"
	"slices"

	"holdfast/internal/volume"
	"holdfast/internal/volume/acl"
	"holdfast/internal/volume/namespace"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Procedure numbers of the NFSACL program.
const (
	procGetACL = 1
	procSetACL = 2
)

// ACLProcedureNames lists the procedure names of the NFSACL program by number.
var ACLProcedureNames = [...]string{"NULL", "GETACL", "SETACL"}

var aclProcedures = [...]procedure{
	procNull:   {run: (*call).null},
	procGetACL: {run: (*call).getACL},
	procSetACL: {run: (*call).setACL, mutates: true},
}

// The bits of a secattr's mask, which select its parts.
const (
	aclEntries     = 1
	aclCount       = 2
	defaultEntries = 4
	defaultCount   = 8

	aclParts = aclEntries | aclCount | defaultEntries | defaultCount
)

const (
	// defaultACLFlag is added to the tags of a default ACL.
	defaultACLFlag = 0x1000
	aclEntryBytes  = 12
)

// On the wire, an ACL that says no more than a mode has entries for the owner, the owning group,
// the mask and all others, in this order.
const (
	minimalEntries    = 4
	minimalGroupIndex = 1
	minimalMaskIndex  = 2
)

// ACLProgram executes version 3 of the NFSACL program, with which NFSv3 clients read and set POSIX
// ACLs. The protocol has no RFC; nfsacl.x and draft-ietf-nfsv4-nfs-acl describe it.
type ACLProgram struct {
	nfs *Program // holds the reply cache
}

var _ interface {
	volume.Program
	volume.Scoped
	volume.Targeted
	volume.Postponer
	volume.Changer
	volume.Previewer
} = ACLProgram{}

// ACL returns the NFSACL program that accompanies p.
func (p *Program) ACL() ACLProgram { return ACLProgram{nfs: p} }

// Number implements volume.Program.
func (ACLProgram) Number() (prog, vers uint32) { return rpc.ProgNFSACL, Version }

// Mutates implements volume.Program.
func (p ACLProgram) Mutates(req *volume.Request) bool { return p.Writes(req) && mayChange(req) }

// Execute implements volume.Program.
func (p ACLProgram) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	return p.nfs.execute(aclProcedures[:], tx, req, reply)
}

// Command implements volume.Program. NFSACL has no commands.
func (ACLProgram) Command(*volume.Tx, []byte) error { return errNoCommand }

// Load implements volume.Program. NFSACL has no state of its own.
func (ACLProgram) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program. NFSACL has no open files.
func (ACLProgram) InUse(schema.Ino) bool { return false }

// Scope implements volume.Scoped.
func (ACLProgram) Scope(req *volume.Request) (scope volume.Scope, ok bool) {
	if export, ok := schema.HandleExport(firstHandle(req)); ok {
		scope.Add(export)
	}
	return scope, true
}

// EachHandle implements volume.Addressed.
func (ACLProgram) EachHandle(req *volume.Request, fn func(handle []byte)) { fn(firstHandle(req)) }

// Target implements volume.Targeted.
func (ACLProgram) Target(req *volume.Request) volume.Target { return volume.TargetOf(firstHandle(req)) }

// Enters implements volume.Postponer. No procedure leads from one export into another.
func (ACLProgram) Enters(*volume.Request, []schema.Export, schema.Export) bool { return false }

// Writes implements volume.Postponer.
func (ACLProgram) Writes(req *volume.Request) bool { return req.Call.Proc == procSetACL }

// Postpone implements volume.Postponer. It replies with NFS3ERR_JUKEBOX and no attributes.
func (ACLProgram) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	reply.Uint32(uint32(stJukebox))
	reply.Bool(false) // no attributes follow
	return int(req.Call.Proc) < len(aclProcedures)
}

// Changes implements volume.Changer.
func (ACLProgram) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	inode := peekHandle(tx, xdr.NewDecoder(req.Call.Args))
	if inode != nil && inode.Type == schema.TypeFile {
		fn(inode)
	}
}

// Preview implements volume.Previewer. It reads the inode only to bring it into the cache.
func (ACLProgram) Preview(tx *volume.Tx, req *volume.Request, _ func(*schema.Inode, bool)) {
	peekHandle(tx, xdr.NewDecoder(req.Call.Args))
}

// getACL is ACLPROC3_GETACL. Like the mode, an ACL can be read without any permission.
func (c *call) getACL() bool {
	handle := c.decodeHandle()
	parts := c.args.Uint32()
	if c.args.Err() != nil {
		return false
	}

	var obj object
	if st := c.resolve(handle, &obj); st != stOK {
		return c.fail(st, &obj)
	}
	if parts&^aclParts != 0 {
		return c.fail(stInval, &obj)
	}

	c.reply.Uint32(uint32(stOK))
	c.postOp(&obj, obj.inode)
	c.reply.Uint32(parts)
	c.putACL(obj.inode, obj.inode.AccessACL(), 0 /* tagFlag */, parts&aclEntries != 0, parts&aclCount != 0)
	c.putACL(obj.inode, obj.inode.DefaultACL, defaultACLFlag, parts&defaultEntries != 0, parts&defaultCount != 0)
	return true
}

// putACL appends the number of entries of an ACL of inode, and the array of those entries. tagFlag
// is added to the tag of each entry. The array is empty unless wantEntries is set. The number is 0
// unless wantEntries or wantCount is set.
func (c *call) putACL(inode *schema.Inode, list acl.ACL, tagFlag uint32, wantEntries, wantCount bool) {
	var entries []acl.Entry
	if wantEntries || wantCount {
		entries = slices.Collect(list.All())
	}
	// The protocol always has a mask. An ACL without one gets a mask that equals the owning group's
	// permissions.
	if entries != nil && !list.Extended() {
		mask := acl.Entry{Tag: acl.Mask, Perm: entries[minimalGroupIndex].Perm}
		entries = slices.Insert(entries, minimalMaskIndex, mask)
	}

	// The count is sent apart from the array's length, because a client may ask for the count
	// alone.
	c.reply.Uint32(uint32(len(entries)))
	if !wantEntries {
		entries = nil
	}

	c.reply.Uint32(uint32(len(entries)))
	for _, entry := range entries {
		// The stored ACL leaves the IDs of these entries to the inode.
		switch entry.Tag {
		case acl.Owner:
			entry.ID = inode.UID
		case acl.OwningGroup:
			entry.ID = inode.GID
		}
		c.reply.Uint32(uint32(entry.Tag) | tagFlag)
		c.reply.Uint32(entry.ID)
		c.reply.Uint32(uint32(entry.Perm))
	}
}

// setACL is ACLPROC3_SETACL.
func (c *call) setACL() bool {
	handle := c.decodeHandle()
	parts := c.args.Uint32()

	// An invalid ACL is reported only after the handle is resolved, because the reply carries the
	// object's attributes.
	access, accessStatus := c.decodeACL(parts&aclEntries != 0)
	defaults, defaultsStatus := c.decodeACL(parts&defaultEntries != 0)
	if c.args.Err() != nil || parts&^aclParts != 0 {
		return false
	}

	var obj object
	if st := c.resolveForChange(handle, &obj); st != stOK {
		return c.fail(st, &obj)
	}
	if accessStatus != stOK {
		return c.fail(accessStatus, &obj)
	}
	if defaultsStatus != stOK {
		return c.fail(defaultsStatus, &obj)
	}

	attr := namespace.SetAttr{ACL: access, DefaultACL: defaults}
	after, errno := c.tx.Tree.SetAttr(&obj.cred, obj.inode, attr, false /* canWrite */)
	if errno != nfsstatus.OK {
		return c.fail(statusOf(errno), &obj)
	}

	c.reply.Uint32(uint32(stOK))
	c.postOp(&obj, after)
	return true
}

var errACLCount = errors.New("nfs3: an ACL does not have as many entries as it claims")

// decodeACL is the inverse of putACL. SETACL always carries both the access ACL and the default
// ACL, and selected says whether its mask asks to set this one. If not, the ACL is skipped and the
// result is nil.
func (c *call) decodeACL(selected bool) (*acl.ACL, status) {
	claimed := c.args.Uint32()
	count := c.args.Count(acl.MaxEntries, aclEntryBytes)
	entries := make([]acl.Entry, count)
	for i := range entries {
		entries[i] = c.aclEntry()
	}

	if !selected {
		return nil, stOK
	}
	if int(claimed) != len(entries) {
		c.args.Fail(errACLCount)
	}

	list, err := acl.New(entries)
	if err != nil {
		return nil, stInval
	}
	// A mask that is there only for the protocol's sake is dropped.
	redundantMask := len(entries) == minimalEntries && entries[minimalGroupIndex].Perm == entries[minimalMaskIndex].Perm
	if redundantMask {
		list = acl.FromMode(list.Mode())
	}
	return &list, stOK
}

// aclEntry reads one entry of an ACL. Values that are too large are capped, so that they stay
// invalid.
func (c *call) aclEntry() acl.Entry {
	wireTag := c.args.Uint32() &^ defaultACLFlag
	id := c.args.Uint32()
	perm := c.args.Uint32()

	tag := acl.Tag(min(wireTag, math.MaxUint8))
	if tag == acl.Mask {
		// Solaris sets further bits besides read, write and execute.
		perm &= 0o7
	}
	return acl.Entry{Tag: tag, Perm: acl.Perm(min(perm, math.MaxUint8)), ID: id}
}
