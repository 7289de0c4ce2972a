package nfs3

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"sync"

	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Version is the version of the NFS program that this package speaks.
const Version = 3

// Procedure numbers (RFC 1813 section 3).
const (
	procNull        = 0
	procGetAttr     = 1
	procSetAttr     = 2
	procLookup      = 3
	procAccess      = 4
	procReadlink    = 5
	procRead        = 6
	procWrite       = 7
	procCreate      = 8
	procMkdir       = 9
	procSymlink     = 10
	procMknod       = 11
	procRemove      = 12
	procRmdir       = 13
	procRename      = 14
	procLink        = 15
	procReaddir     = 16
	procReaddirplus = 17
	procFSStat      = 18
	procFSInfo      = 19
	procPathConf    = 20
	procCommit      = 21
)

// isProcedure reports whether a call is for the given procedure of NFS version 3.
func isProcedure(rpcCall *rpc.Call, proc uint32) bool {
	return rpcCall.Prog == rpc.ProgNFS && rpcCall.Vers == Version && rpcCall.Proc == proc
}

// procedure is one row of the procedure table. run appends the results and reports whether the
// arguments were well-formed.
type procedure struct {
	run     func(c *call) bool
	mutates bool
}

var procedures = [...]procedure{
	procNull:        {run: (*call).null},
	procGetAttr:     {run: (*call).getAttr},
	procSetAttr:     {run: (*call).setAttr, mutates: true},
	procLookup:      {run: (*call).lookup},
	procAccess:      {run: (*call).access},
	procReadlink:    {run: (*call).readlink},
	procRead:        {run: (*call).read},
	procWrite:       {run: (*call).write, mutates: true},
	procCreate:      {run: (*call).create, mutates: true},
	procMkdir:       {run: (*call).mkdir, mutates: true},
	procSymlink:     {run: (*call).symlink, mutates: true},
	procMknod:       {run: (*call).mknod, mutates: true},
	procRemove:      {run: (*call).remove, mutates: true},
	procRmdir:       {run: (*call).rmdir, mutates: true},
	procRename:      {run: (*call).rename, mutates: true},
	procLink:        {run: (*call).link, mutates: true},
	procReaddir:     {run: (*call).readdir},
	procReaddirplus: {run: (*call).readdirplus},
	procFSStat:      {run: (*call).fsStat},
	procFSInfo:      {run: (*call).fsInfo},
	procPathConf:    {run: (*call).pathConf},
	procCommit:      {run: (*call).commit},
}

// ProcedureNames lists the RFC 1813 procedure names by number.
var ProcedureNames = [...]string{
	"NULL", "GETATTR", "SETATTR", "LOOKUP", "ACCESS", "READLINK", "READ", "WRITE",
	"CREATE", "MKDIR", "SYMLINK", "MKNOD", "REMOVE", "RMDIR", "RENAME", "LINK",
	"READDIR", "READDIRPLUS", "FSSTAT", "FSINFO", "PATHCONF", "COMMIT",
}

// Program executes NFSv3 calls against one volume. It implements volume.Program.
type Program struct {
	drc replyCache
}

var _ volume.Program = (*Program)(nil)

// New returns the NFSv3 program.
func New() *Program {
	p := new(Program)
	p.drc.reset()
	return p
}

// Number implements volume.Program.
func (p *Program) Number() (prog, vers uint32) { return rpc.ProgNFS, Version }

// Mutates implements volume.Program.
func (p *Program) Mutates(req *volume.Request) bool { return p.Writes(req) && mayChange(req) }

// mayChange reports whether the request's rules allow changes in the export of its first handle. A
// mutating procedure that they refuse need not be logged, because it fails regardless of the state.
func mayChange(req *volume.Request) bool {
	export, ok := schema.HandleExport(firstHandle(req))
	if !ok {
		return false
	}
	rule, ok := req.Rule(export)
	return ok && !rule.ReadOnly
}

// firstHandle returns the handle with which the arguments begin, or nil if it is malformed.
func firstHandle(req *volume.Request) []byte {
	return xdr.NewDecoder(req.Call.Args).Opaque(maxHandleBytes)
}

// Scope implements volume.Scoped. An invalid or truncated handle adds no export, because no rule is
// needed to refuse it.
func (p *Program) Scope(req *volume.Request) (scope volume.Scope, ok bool) {
	p.EachHandle(req, func(handle []byte) {
		if export, ok := schema.HandleExport(handle); ok {
			scope.Add(export)
		}
	})

	// LOOKUP may enter a nested export, so its scope is not known in advance.
	return scope, req.Call.Proc != procLookup
}

// EachHandle implements volume.Addressed.
func (p *Program) EachHandle(req *volume.Request, fn func(handle []byte)) {
	d := xdr.NewDecoder(req.Call.Args)
	fn(d.Opaque(maxHandleBytes))

	switch req.Call.Proc {
	case procRename:
		d.Opaque(unlimited) // the old name
		fn(d.Opaque(maxHandleBytes))
	case procLink:
		fn(d.Opaque(maxHandleBytes))
	}
}

// Target implements volume.Targeted. The arguments of every procedure but NULL begin with a handle.
func (p *Program) Target(req *volume.Request) volume.Target {
	d := xdr.NewDecoder(req.Call.Args)
	target := volume.TargetOf(d.Opaque(maxHandleBytes))
	switch req.Call.Proc {
	case procRead:
		d.Uint64() // offset
		target.Reads = min(d.Uint32(), maxIOBytes)
	case procWrite:
		d.Uint64() // offset
		d.Uint64() // count and stable
		data := d.Opaque(unlimited)
		target.Writes = uint32(len(data))
	}
	return target
}

// Execute implements volume.Program.
func (p *Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	return p.execute(procedures[:], tx, req, reply)
}

// execute runs a procedure of the table. A mutating one goes through the duplicate-request cache,
// unless tx is read-only.
func (p *Program) execute(table []procedure, tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	if int(req.Call.Proc) >= len(table) {
		return rpc.ProcUnavail
	}

	proc := &table[req.Call.Proc]
	if !proc.mutates || tx.ReadOnly() {
		return p.run(proc, tx, req, reply)
	}
	return p.Once(tx, req, reply, func() rpc.AcceptStat { return p.run(proc, tx, req, reply) })
}

// Once calls run to execute a mutating call and append its results to reply. If the call was
// already executed, Once appends the recorded results instead. It is exported for package nlm.
func (p *Program) Once(
	tx *volume.Tx, req *volume.Request, reply *xdr.Encoder, run func() rpc.AcceptStat,
) rpc.AcceptStat {
	start := reply.Len()
	stat := rpc.Success

	p.Record(tx, req, reply, func() []byte {
		stat = run()
		if stat != rpc.Success {
			return nil
		}
		if results := reply.Bytes()[start:]; shouldCacheReply(results) {
			return results
		}
		return nil
	})
	return stat
}

// Record is like Once, but run returns the results that a retransmission gets, or nil if a
// retransmission is to be executed. It is exported for NFSv4.0.
func (p *Program) Record(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder, run func() (results []byte)) {
	key := keyOf(req)
	if entry := p.drc.entries[key]; entry != nil {
		reply.Raw(entry.reply(tx))
		return
	}

	// The gateway may have recognized the call as the retry of one with another XID.
	if req.FormerXID != nil {
		former := key
		former.xid = *req.FormerXID
		if entry := p.drc.entries[former]; entry != nil {
			// This reply can be lost too, so it is also recorded under the new XID.
			recorded := entry.reply(tx)
			p.drc.add(tx, &key, recorded)
			reply.Raw(recorded)
			return
		}
	}

	if results := run(); results != nil {
		p.drc.add(tx, &key, results)
	}
}

// HasReply reports whether the reply to a client's call with an XID is recorded.
func (p *Program) HasReply(vol *volume.Volume, client netip.Addr, xid uint32) (found bool) {
	vol.View(func(*volume.Tx) {
		list := p.drc.clients[client.As16()]
		if list == nil {
			return
		}

		for entry := list.oldest; entry != nil; entry = entry.newer {
			if entry.key.xid == xid {
				found = true
				return
			}
		}
	})
	return found
}

// ExecutedXIDs returns those of the XIDs under which a reply to the same call is recorded.
func (p *Program) ExecutedXIDs(vol *volume.Volume, req *volume.Request, xids []uint32) (found []uint32) {
	if len(xids) == 0 {
		return nil
	}

	key := keyOf(req)
	vol.View(func(*volume.Tx) {
		for _, xid := range xids {
			key.xid = xid
			if p.drc.entries[key] != nil {
				found = append(found, xid)
			}
		}
	})
	return found
}

// callPool pools *call values, which escape through the procedure table and would otherwise cost an
// allocation per call.
var callPool = sync.Pool{New: func() any { return new(call) }}

// run runs a procedure, and notes its failure for the audit log.
func (p *Program) run(proc *procedure, tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	current := callPool.Get().(*call)
	current.program = p
	current.tx = tx
	current.req = req
	current.reply = reply
	current.args.Reset(req.Call.Args)

	start := reply.Len()
	wellFormed := proc.run(current)
	results := reply.Bytes()[start:]
	if wellFormed && len(results) >= statusBytes {
		if errno := nfsstatus.Status(binary.BigEndian.Uint32(results)); errno != nfsstatus.OK {
			current.noteRefusal(errno, proc.mutates)
		}
	}

	// The pool must not keep the request's buffers alive.
	*current = call{}
	callPool.Put(current)

	if !wellFormed {
		return rpc.GarbageArgs
	}
	return rpc.Success
}

// errNoCommand is returned by Command for a payload that did not come from ReplyAges.
var errNoCommand = errors.New("nfs3: not a command of this program")

// Command implements volume.Program. The payload is the log index up to which cached replies have
// expired.
func (p *Program) Command(tx *volume.Tx, payload []byte) error {
	if len(payload) != logIndexBytes {
		return errNoCommand
	}
	p.drc.expire(tx, binary.BigEndian.Uint64(payload))
	return nil
}

// Load implements volume.Program.
func (p *Program) Load(tx *volume.Tx) error { return p.drc.load(tx) }

// InUse implements volume.Program. Version 3 has no open files.
func (p *Program) InUse(schema.Ino) bool { return false }
