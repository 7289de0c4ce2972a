package volume

import (
	"slices"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Program is one RPC program and version whose calls the volume executes. A Program keeps its state
// in memory for speed and persists every change with Tx.Put and Tx.Del, so that Load can restore
// it. The in-memory and stored state must always agree.
type Program interface {
	// Number returns the RPC program and version.
	Number() (prog, vers uint32)
	// Mutates reports whether the call may change the volume and so must be logged. It sees only
	// the request (no state) and may run concurrently.
	Mutates(req *Request) bool
	// Execute runs the call and appends the results (everything after the accepted-reply header) to
	// reply. If it returns a status other than Success, the appended bytes are dropped but changes
	// to the volume are kept. It must therefore decode all arguments before it changes anything.
	Execute(tx *Tx, req *Request, reply *xdr.Encoder) rpc.AcceptStat
	// Command runs a logged command that the program itself proposed on the leader, such as the
	// expiry of a client. An error stops the replica, so a command that is merely outdated must be
	// ignored instead.
	Command(tx *Tx, payload []byte) error
	// Load rebuilds the program's in-memory state from the volume's metadata, discarding the old
	// state. It is called before any Execute, and again after Install, after an EntryLoss and at
	// the start of an epoch.
	Load(tx *Tx) error
	// InUse reports whether the program holds ino open, so that its content must outlive its last
	// name.
	InUse(ino schema.Ino) bool
}

// Guard is a Program whose clients may hold delegations, which promise that a file does not change
// until the client is notified, and opens that only the leader knows.
type Guard interface {
	// Retains is called in Apply before a file that has no name and is not in use is freed. If the
	// result is true, the file stays as an orphan, and the Guard must release it later.
	Retains(tx *Tx, ino schema.Ino) bool
	// BreakDelegations is called in Apply before a request changes ino. Tx.Client identifies the
	// requesting client. Any result other than OK is sent as the reply; the request has then
	// changed nothing and must be retried.
	BreakDelegations(tx *Tx, ino schema.Ino) nfsstatus.Status
}

// BreakDelegations must be called before changing a regular file or allowing a client to change it,
// so that delegation holders are notified first. ErrDelay means that the request must be retried.
func (tx *Tx) BreakDelegations(inode *schema.Inode) nfsstatus.Status {
	if tx.v.guard == nil || inode == nil || inode.Type != schema.TypeFile {
		return nfsstatus.OK
	}

	// A client of the predecessor may have a delegation that it has not reclaimed yet.
	if !tx.meta.Internal && tx.Grace.DefersAccess(inode, tx.Grace.caller, true /* write */) {
		return nfsstatus.ErrDelay
	}
	return tx.v.guard.BreakDelegations(tx, inode.Ino)
}

// Changer is a Program that can predict which files a call will change or allow its client to
// change.
type Changer interface {
	// Changes calls fn for each such file that it can identify. tx is read-only.
	Changes(tx *Tx, req *Request, fn func(inode *schema.Inode))
}

// Previewer is a Program that can predict what a mutating call will read.
type Previewer interface {
	// Preview reads the records that the call will need, so that Apply does not wait for the disk.
	// It calls fn for each file whose opens decide the outcome: one that may lose its last name, or
	// for which the call asks for a share reservation (denies). tx is read-only.
	Preview(tx *Tx, req *Request, fn func(inode *schema.Inode, denies bool))
}

// Notes returns Entry.Notes of the entry that is being applied.
func (tx *Tx) Notes() []byte { return tx.notes }

// SetNotes replaces Entry.Notes for the rest of the entry.
func (tx *Tx) SetNotes(notes []byte) { tx.notes = notes }

// NextIno returns the lowest inode number that no earlier entry has given out. It does not count
// the files that the current entry has created.
func (tx *Tx) NextIno() schema.Ino { return tx.v.base.State.NextIno }

// execute appends the whole reply record of req to reply.
func (v *Volume) execute(tx *Tx, req *Request, reply *xdr.Encoder) {
	for i := range v.programs {
		program := &v.programs[i]
		if program.prog != req.Call.Prog || program.vers != req.Call.Vers {
			continue
		}

		// The header precedes the results, so it assumes success and is replaced after a failure.
		start := reply.Len()
		rpc.AppendAccepted(reply, req.Call.XID, rpc.Success)
		if stat := program.Execute(tx, req, reply); stat != rpc.Success {
			reply.Truncate(start)
			rpc.AppendAccepted(reply, req.Call.XID, stat)
		}
		return
	}

	low, high, known := v.versionsOf(req.Call.Prog)
	if !known {
		rpc.AppendAccepted(reply, req.Call.XID, rpc.ProgUnavail)
		return
	}

	// PROG_MISMATCH is followed by the range of supported versions (RFC 5531 section 9).
	rpc.AppendAccepted(reply, req.Call.XID, rpc.ProgMismatch)
	reply.Uint32(low)
	reply.Uint32(high)
}

// versionsOf returns the lowest and the highest version of an RPC program, if the volume has any.
func (v *Volume) versionsOf(prog uint32) (low, high uint32, known bool) {
	for _, program := range v.programs {
		if program.prog != prog {
			continue
		}
		if !known || program.vers < low {
			low = program.vers
		}
		high = max(high, program.vers)
		known = true
	}
	return low, high, known
}

// registeredProgram is a Program with its program number and version cached.
type registeredProgram struct {
	Program
	prog, vers uint32
}

// programClients implements txn.Clients by asking the programs.
type programClients struct{ tx *Tx }

func (c programClients) BreakDelegations(inode *schema.Inode) nfsstatus.Status {
	return c.tx.BreakDelegations(inode)
}

func (c programClients) InUse(ino schema.Ino) bool {
	return slices.ContainsFunc(c.tx.v.programs, func(p registeredProgram) bool { return p.InUse(ino) })
}

func (c programClients) Retains(ino schema.Ino) bool {
	return c.tx.v.guard != nil && c.tx.v.guard.Retains(c.tx, ino)
}
