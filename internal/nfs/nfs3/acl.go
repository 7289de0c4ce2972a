package nfs3

import (
	"cmp"
	"errors"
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
	// defaultTag is added to the tags of a default ACL.
	defaultTag    = 0x1000
	aclEntryBytes = 12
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
func (p *Program) ACL() ACLProgram { return ACLProgram{p} }

// Number implements volume.Program.
func (ACLProgram) Number() (prog, vers uint32) { return rpc.ProgNFSACL, Version }

// Mutates implements volume.Program.
func (p ACLProgram) Mutates(req *volume.Request) bool { return p.Writes(req) && mayChange(req) }

// Execute implements volume.Program.
func (p ACLProgram) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	return p.nfs.execute(aclProcedures[:], tx, req, reply)
}

// Command implements volume.Program.
func (ACLProgram) Command(*volume.Tx, []byte) error { return errNoCommand }

// Load implements volume.Program.
func (ACLProgram) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program.
func (ACLProgram) InUse(schema.Ino) bool { return false }

// Scope implements volume.Scoped.
func (ACLProgram) Scope(req *volume.Request) (s volume.Scope, ok bool) {
	if export, ok := schema.HandleExport(firstHandle(req)); ok {
		s.Add(export)
	}
	return s, true
}

// EachHandle implements volume.Addressed.
func (ACLProgram) EachHandle(req *volume.Request, fn func(handle []byte)) { fn(firstHandle(req)) }

// Target implements volume.Targeted.
func (ACLProgram) Target(req *volume.Request) volume.Target { return volume.TargetOf(firstHandle(req)) }

// Enters implements volume.Postponer.
func (ACLProgram) Enters(*volume.Request, []schema.Export, schema.Export) bool { return false }

// Writes implements volume.Postponer.
func (ACLProgram) Writes(req *volume.Request) bool { return req.Call.Proc == procSetACL }

// Postpone implements volume.Postponer. It replies with NFS3ERR_JUKEBOX and no attributes.
func (ACLProgram) Postpone(req *volume.Request, reply *xdr.Encoder) bool {
	reply.Uint32(uint32(stJukebox))
	reply.Bool(false)
	return int(req.Call.Proc) < len(aclProcedures)
}

// Changes implements volume.Changer.
func (ACLProgram) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	if n := peekHandle(tx, xdr.NewDecoder(req.Call.Args)); n != nil && n.Type == schema.TypeFile {
		fn(n)
	}
}

// Preview implements volume.Previewer.
func (ACLProgram) Preview(tx *volume.Tx, req *volume.Request, _ func(*schema.Inode, bool)) {
	peekHandle(tx, xdr.NewDecoder(req.Call.Args))
}

// getACL is ACLPROC3_GETACL. Like the mode, an ACL can be read without any permission.
func (c *call) getACL() bool {
	handle, parts := c.handle(), c.d.Uint32()
	if c.d.Err() != nil {
		return false
	}
	var o object
	if st := c.resolve(handle, &o); st != stOK {
		return c.fail(st, &o)
	}
	if parts&^aclParts != 0 {
		return c.fail(stInval, &o)
	}
	c.e.Uint32(uint32(stOK))
	c.postOp(&o, o.n)
	c.e.Uint32(parts)
	c.putACL(o.n, o.n.AccessACL(), 0, parts&aclEntries != 0, parts&aclCount != 0)
	c.putACL(o.n, o.n.DefaultACL, defaultTag, parts&defaultEntries != 0, parts&defaultCount != 0)
	return true
}

// putACL appends the number of entries of an ACL of n, and the array of those entries.
func (c *call) putACL(n *schema.Inode, a acl.ACL, flag uint32, wantEntries, wantCount bool) {
	var entries []acl.Entry
	if wantEntries || wantCount {
		entries = slices.Collect(a.All())
	}
	if entries != nil && !a.Extended() { // the protocol always has a mask
		entries = slices.Insert(entries, 2, acl.Entry{Tag: acl.Mask, Perm: entries[1].Perm})
	}
	c.e.Uint32(uint32(len(entries)))
	if !wantEntries {
		entries = nil
	}
	c.e.Uint32(uint32(len(entries)))
	for _, e := range entries {
		switch e.Tag {
		case acl.Owner:
			e.ID = n.UID
		case acl.OwningGroup:
			e.ID = n.GID
		}
		c.e.Uint32(uint32(e.Tag) | flag)
		c.e.Uint32(e.ID)
		c.e.Uint32(uint32(e.Perm))
	}
}

// setACL is ACLPROC3_SETACL.
func (c *call) setACL() bool {
	handle, parts := c.handle(), c.d.Uint32()
	access, badAccess := c.acl(parts&aclEntries != 0)
	defaults, badDefaults := c.acl(parts&defaultEntries != 0)
	if c.d.Err() != nil || parts&^aclParts != 0 {
		return false
	}
	var o object
	if st := cmp.Or(c.resolveForChange(handle, &o), badAccess, badDefaults); st != stOK {
		return c.fail(st, &o)
	}
	after, errno := c.tx.Tree.SetAttr(&o.cred, o.n, namespace.SetAttr{ACL: access, DefaultACL: defaults}, false)
	if errno != nfsstatus.OK {
		return c.fail(statusOf(errno), &o)
	}
	c.e.Uint32(uint32(stOK))
	c.postOp(&o, after)
	return true
}

var errACLCount = errors.New("nfs3: an ACL does not have as many entries as it claims")

// acl is the inverse of putACL. It returns nil unless the client has selected this ACL.
func (c *call) acl(selected bool) (*acl.ACL, status) {
	count := c.d.Uint32()
	entries := make([]acl.Entry, c.d.Count(acl.MaxEntries, aclEntryBytes))
	for i := range entries {
		tag, id, perm := acl.Tag(min(c.d.Uint32()&^defaultTag, 255)), c.d.Uint32(), c.d.Uint32()
		if tag == acl.Mask {
			perm &= 7 // Solaris sets further bits
		}
		entries[i] = acl.Entry{Tag: tag, Perm: acl.Perm(min(perm, 255)), ID: id}
	}
	if !selected {
		return nil, stOK
	}
	if int(count) != len(entries) {
		c.d.Fail(errACLCount)
	}
	a, err := acl.New(entries)
	if err != nil {
		return nil, stInval
	}
	if len(entries) == 4 && entries[1].Perm == entries[2].Perm { // a mask only for the protocol's sake
		a = acl.FromMode(a.Mode())
	}
	return &a, stOK
}
