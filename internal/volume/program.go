package volume

import (
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Program is one RPC program and version whose calls the volume executes. A Program keeps its state
// in memory for speed and mirrors every change with Tx.Put and Tx.Del, so that Load finds it again;
// memory and Put must always agree.
type Program interface {
	// Number returns the RPC program and version.
	Number() (prog, vers uint32)
	// Mutates reports whether the call may change the volume and so must be logged. It sees only
	// the request (no state) and may run concurrently.
	Mutates(req *Request) bool
	// Execute runs the call and appends the results (what follows the accepted-reply header) to
	// reply. When it returns another status than Success, what it appended is dropped; what it
	// changed is not, so it decodes before it acts.
	Execute(tx *Tx, req *Request, reply *xdr.Encoder) rpc.AcceptStat
	// Command runs a logged command of the program's own (payload from its leader side), such as
	// the expiry of a client. An error stops the replica: a command that merely came too late must
	// be ignored instead.
	Command(tx *Tx, payload []byte) error
	// Load rebuilds the program's memory from the volume's metadata, dropping what it had; called
	// before any Execute, and again after Install.
	Load(tx *Tx) error
	// InUse reports whether the program holds ino open, so that its content must outlive its last
	// name.
	InUse(ino Ino) bool
}

// Guard is a Program whose clients may have been promised that a file stays as it is until they are
// told otherwise.
type Guard interface {
	// Disturb is called in Apply before a request changes ino, for the client that Tx.Client
	// returns. Anything but OK is the answer to the request, which has changed nothing: it is to
	// come again.
	Disturb(tx *Tx, ino Ino) Errno
	// Observe is called before a client learns what is in a file, or who has locked it: another
	// client may have changed it and not have said so yet. Anything but OK is the answer to the
	// request: it is to come again.
	Observe(tx *Tx, ino Ino) Errno
	// Look is called before a client is told of the size, the times or the change attribute of n.
	// It returns n as it is to be told of.
	Look(tx *Tx, n *Inode) (*Inode, Errno)
}

// Disturb is for who is about to change a regular file, or to let a client change it: whoever was
// promised that it stays as it is has to know first. ErrDelay: the request is to come again.
func (tx *Tx) Disturb(n *Inode) Errno {
	if tx.v.guard == nil || n == nil || n.Type != TypeFile {
		return OK
	}
	return tx.v.guard.Disturb(tx, n.Ino)
}

// Observe is for who is about to tell a client what is in a file, or who has locked it.
func (tx *Tx) Observe(n *Inode) Errno {
	if tx.v.guard == nil || n.Type != TypeFile {
		return OK
	}
	return tx.v.guard.Observe(tx, n.Ino)
}

// Look returns n as clients are to be told of it.
func (tx *Tx) Look(n *Inode) (*Inode, Errno) {
	if tx.v.guard == nil || n.Type != TypeFile {
		return n, OK
	}
	return tx.v.guard.Look(tx, n)
}

// Hearing is what a request that only reads has to know of clients that may have changed files
// without having said so (Guard). A volume asks nobody: it notes whom the request has to do with,
// and the leader hears them and has the request executed again.
type Hearing struct {
	// Ask are files of which somebody else may know the size better, Recall those that somebody
	// else has to give back first. While there are any, the reply means nothing.
	Ask, Recall []Ino
	// Sizes is what those have said who have changed a file, by the number of what they were
	// promised; a size that is not set is the one that the volume knows.
	Sizes map[uint64]*uint64
	// Over: they were heard. What is not known by now makes the client come again.
	Over bool
}

// Open reports whether somebody has to be heard.
func (h *Hearing) Open() bool { return len(h.Ask)+len(h.Recall) > 0 }

// Hearing returns that of a request that only reads; nil in Apply.
func (tx *Tx) Hearing() *Hearing { return tx.hearing }

// Modified notes that a client has changed a file and keeps the change to itself for now. It leaves
// the modification time alone: the write sets that when it arrives, and the client may have set
// another time since it was asked.
func (tx *Tx) Modified(ino Ino) {
	n, errno := tx.inode(ino)
	if errno != OK {
		return
	}
	m := *n
	tx.touch(&m)
}

// Changer is a Program that can tell which files a call will change, or let its client change.
type Changer interface {
	// Changes calls fn for each, as far as it can tell; tx is read-only.
	Changes(tx *Tx, req *Request, fn func(n *Inode))
}

// execute appends the whole reply record of req to reply.
func (v *Volume) execute(tx *Tx, req *Request, reply *xdr.Encoder) {
	at := reply.Len()
	low, high, known := uint32(0), uint32(0), false
	for i := range v.programs {
		p := &v.programs[i]
		if p.prog != req.Call.Prog {
			continue
		}
		if p.vers == req.Call.Vers {
			rpc.AppendAccepted(reply, req.Call.XID, rpc.Success)
			if stat := p.Execute(tx, req, reply); stat != rpc.Success {
				reply.Truncate(at)
				rpc.AppendAccepted(reply, req.Call.XID, stat)
			}
			return
		}
		if !known || p.vers < low {
			low = p.vers
		}
		high, known = max(high, p.vers), true
	}
	if !known {
		rpc.AppendAccepted(reply, req.Call.XID, rpc.ProgUnavail)
		return
	}
	rpc.AppendAccepted(reply, req.Call.XID, rpc.ProgMismatch)
	reply.Uint32(low)
	reply.Uint32(high)
}

// numbered is a Program with its numbers at hand.
type numbered struct {
	Program
	prog, vers uint32
}
