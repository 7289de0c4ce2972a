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
	// Execute runs the call and appends the results (everything after the accepted-reply header) to
	// reply. If it returns a status other than Success, the appended bytes are dropped but its
	// changes are not, so it must decode before it acts.
	Execute(tx *Tx, req *Request, reply *xdr.Encoder) rpc.AcceptStat
	// Command runs one of the program's own logged commands (with a payload from its leader side),
	// such as the expiry of a client. An error stops the replica, so a command that is merely
	// outdated must be ignored instead.
	Command(tx *Tx, payload []byte) error
	// Load rebuilds the program's in-memory state from the volume's metadata, discarding the old
	// state. It is called before any Execute, and again after Install.
	Load(tx *Tx) error
	// InUse reports whether the program holds ino open, so that its content must outlive its last
	// name.
	InUse(ino Ino) bool
}

// Guard is a Program whose clients may hold delegations, which promise that a file does not change
// until the client is notified.
type Guard interface {
	// BreakDelegations is called in Apply before a request from the client returned by Tx.Client
	// changes ino. Any result other than OK is the reply to the request, which has changed nothing
	// and must be retried.
	BreakDelegations(tx *Tx, ino Ino) Errno
	// Observe is called before a client learns a file's content or locks, because another client
	// may have changed them without reporting it yet. Any result other than OK is the reply to the
	// request, which must be retried.
	Observe(tx *Tx, ino Ino) Errno
	// ClientView is called before the size, times or change attribute of n are reported to a
	// client. It returns the inode to report.
	ClientView(tx *Tx, n *Inode) (*Inode, Errno)
}

// BreakDelegations must be called before changing a regular file or allowing a client to change it,
// so that delegation holders are notified first. ErrDelay means that the request must be retried.
func (tx *Tx) BreakDelegations(n *Inode) Errno {
	if tx.v.guard == nil || n == nil || n.Type != TypeFile {
		return OK
	}
	return tx.v.guard.BreakDelegations(tx, n.Ino)
}

// Observe must be called before reporting a file's content or locks to a client.
func (tx *Tx) Observe(n *Inode) Errno {
	if tx.v.guard == nil || n.Type != TypeFile {
		return OK
	}
	return tx.v.guard.Observe(tx, n.Ino)
}

// ClientView returns n as it should be reported to clients.
func (tx *Tx) ClientView(n *Inode) (*Inode, Errno) {
	if tx.v.guard == nil || n.Type != TypeFile {
		return n, OK
	}
	return tx.v.guard.ClientView(tx, n)
}

// PendingCallbacks holds the information that a read-only request needs from clients that may have
// unreported changes to files (Guard). The volume makes no callbacks itself. It records which are
// needed, and the leader makes them and executes the request again.
type PendingCallbacks struct {
	// Ask lists files whose current size another client may know. Recall lists files whose
	// delegation another client must return first. The reply is meaningless unless both are empty.
	Ask, Recall []Ino
	// Sizes holds the answers of clients that have changed a file, keyed by delegation number. A
	// nil size means that the volume's size is correct.
	Sizes map[uint64]*uint64
	// Done is set once the callbacks have been made. If information is still missing, the client
	// must retry.
	Done bool
}

// Pending reports whether any callbacks are needed.
func (h *PendingCallbacks) Pending() bool { return len(h.Ask)+len(h.Recall) > 0 }

// PendingCallbacks returns the pending callbacks of a read-only request, or nil in Apply.
func (tx *Tx) PendingCallbacks() *PendingCallbacks { return tx.callbacks }

// Modified records that a client has changed a file but has not written the change back yet. It
// does not update the modification time, because the write sets it on arrival and the client may
// have set another time since it was asked.
func (tx *Tx) Modified(ino Ino) {
	n, errno := tx.inode(ino)
	if errno != OK {
		return
	}
	m := *n
	tx.touch(&m)
}

// Changer is a Program that can predict which files a call will change or allow its client to
// change.
type Changer interface {
	// Changes calls fn for each such file that it can identify. tx is read-only.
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

// numbered is a Program with its program number and version cached.
type numbered struct {
	Program
	prog, vers uint32
}
