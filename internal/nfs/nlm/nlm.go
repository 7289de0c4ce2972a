// Package nlm implements version 4 of the Network Lock Manager, which NFSv3 clients use to lock
// files, and the parts of the Network Status Monitor that its server needs (X/Open XNFS, version
// 3W, chapters 10, 11 and 14). The locks are stored in package locks, together with NFSv4 locks.
//
// Locks are part of the replicated state. A new leader already has them, so there is no grace
// period and clients are never asked to reclaim. A client that reclaims anyway requests a lock that
// it already holds, and gets it. The exception is a switch from another server (NotifyRestart).
//
// Program executes calls. Caller runs on the leader and calls clients back, to notify waiters of
// granted locks and to answer asynchronous requests (NLM_LOCK_MSG and the like, which macOS uses).
package nlm

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/predecessor"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Version is the NLM version that this package implements, which is the one used with NFSv3.
const Version = 4

// Procedure numbers. A _MSG procedure n has the same arguments as procedure n-5, and its results
// are sent as a call to procedure n+5.
const (
	procNull       = 0
	procTest       = 1
	procLock       = 2
	procCancel     = 3
	procUnlock     = 4
	procGranted    = 5
	procTestMsg    = 6
	procUnlockMsg  = 9
	procTestRes    = 11
	procGrantedRes = 15
	procShare      = 20
	procUnshare    = 21
	procNMLock     = 22
	procFreeAll    = 23

	messageStep = 5
)

const (
	// anyState is the NSM state number that selects all of a client's locks, whenever it took them.
	anyState = 0
	// anyGeneration makes Tx.Inode accept an inode whatever its generation is.
	anyGeneration = 0
)

// ProcedureNames holds the standard procedure names, indexed by number.
var ProcedureNames = [...]string{
	"NULL", "TEST", "LOCK", "CANCEL", "UNLOCK", "GRANTED",
	"TEST_MSG", "LOCK_MSG", "CANCEL_MSG", "UNLOCK_MSG", "GRANTED_MSG",
	"TEST_RES", "LOCK_RES", "CANCEL_RES", "UNLOCK_RES", "GRANTED_RES",
	"", "", "", "",
	"SHARE", "UNSHARE", "NM_LOCK", "FREE_ALL",
}

// status is nlm4_stats.
type status uint32

// The values of status that are used.
const (
	granted       status = 0
	denied        status = 1
	deniedNoLocks status = 2
	blocked       status = 3
	deniedGrace   status = 4
	deadlock      status = 5
	readOnlyFS    status = 6
	staleHandle   status = 7
	failed        status = 9
)

// Program implements version 4 of the lock manager as a volume.Program.
type Program struct {
	nfs3   *nfs3.Program // holds the recorded replies
	locks  *locks.Manager
	caller atomic.Pointer[Caller]
}

var (
	_ volume.Scoped  = (*Program)(nil)
	_ volume.Changer = (*Program)(nil)
)

// New returns the NLM program of a volume. It uses the reply cache of v3, and keeps its locks in
// manager.
func New(v3 *nfs3.Program, manager *locks.Manager) *Program {
	p := &Program{nfs3: v3, locks: manager}
	manager.OnGrant(func() {
		if c := p.caller.Load(); c != nil {
			c.signal()
		}
	})
	return p
}

// Number implements volume.Program.
func (p *Program) Number() (prog, vers uint32) { return rpc.ProgNLM, Version }

// syncProc returns the synchronous equivalent of proc, and whether proc is a _MSG procedure.
func syncProc(proc uint32) (uint32, bool) {
	if proc >= procTestMsg && proc <= procUnlockMsg {
		return proc - messageStep, true
	}
	return proc, false
}

// isResult reports whether proc is a _RES procedure, which carries the results of a _MSG call.
func isResult(proc uint32) bool { return proc >= procTestRes && proc <= procGrantedRes }

// Mutates implements volume.Program.
func (p *Program) Mutates(req *volume.Request) bool {
	proc, _ := syncProc(req.Call.Proc)
	switch proc {
	case procFreeAll:
		return fromPrivilegedPort(req)
	case procCancel, procUnlock, procUnshare:
		// Root may release its machine's locks even after it has lost access: see fileToRelease.
		return fromRoot(req) || hasExportAccess(req, proc)
	case procLock, procNMLock, procShare:
		return hasExportAccess(req, proc)
	default:
		return false
	}
}

// hasExportAccess reports whether a call is for a file in an export that its client may use. Any
// other call is refused regardless of the state.
func hasExportAccess(req *volume.Request, proc uint32) bool {
	var args args
	if !args.decode(proc, req.Call.Args) {
		return false
	}
	export, ok := schema.HandleExport(args.handle)
	if !ok {
		return false
	}
	_, ok = ruleFor(req, proc, export)
	return ok
}

// ruleFor returns the client's access rule for a procedure on an export, and false if the client
// has no access. Clients lock with AUTH_SYS and without TLS whatever the mount uses, so locks,
// which are advisory, get the widest rights of any flavor. A share reservation keeps others out,
// and needs the protection that the export demands.
func ruleFor(req *volume.Request, proc, export uint32) (exportfs.Rule, bool) {
	if proc == procShare {
		return req.Rule(export)
	}
	return req.ListedRule(export)
}

// fromPrivilegedPort reports whether a call comes from a port that only root may use.
func fromPrivilegedPort(req *volume.Request) bool {
	return exportfs.IsPrivilegedPort(req.Client.Port())
}

// fromRoot reports whether a call is known to come from root on the client. The port of a datagram
// proves nothing, because it is easy to forge.
func fromRoot(req *volume.Request) bool { return fromPrivilegedPort(req) && !overUDP(req) }

// Scope implements volume.Scoped. Only the export in the call's handle matters, if there is one.
func (p *Program) Scope(req *volume.Request) (scope volume.Scope, ok bool) {
	var args args
	proc, _ := syncProc(req.Call.Proc)
	if proc == procFreeAll || !args.decode(proc, req.Call.Args) {
		return scope, true
	}

	if export, ok := schema.HandleExport(args.handle); ok {
		scope.Add(export)
	}
	return scope, true
}

// EachHandle implements volume.Addressed.
func (p *Program) EachHandle(req *volume.Request, fn func(handle []byte)) {
	proc, _ := syncProc(req.Call.Proc)
	if !onFile(proc) {
		return
	}

	var args args
	if args.decode(proc, req.Call.Args) {
		fn(args.handle)
	}
}

// onFile reports whether a synchronous procedure has a file handle.
func onFile(proc uint32) bool {
	switch proc {
	case procTest, procLock, procCancel, procUnlock, procShare, procUnshare, procNMLock:
		return true
	}
	return false
}

// Target implements volume.Targeted.
func (p *Program) Target(req *volume.Request) volume.Target {
	var args args
	proc, _ := syncProc(req.Call.Proc)
	if proc == procFreeAll || !args.decode(proc, req.Call.Args) {
		return volume.Target{}
	}
	return volume.TargetOf(args.handle)
}

// Changes implements volume.Changer. A delegation must be returned before another client gets an
// exclusive lock. If the server did not wait for that, Linux would retry only after 5 s. Changes
// therefore passes to fn the file of an exclusive lock, or of a share reservation that writes or
// denies reading.
func (p *Program) Changes(tx *volume.Tx, req *volume.Request, fn func(*schema.Inode)) {
	var args args
	proc, _ := syncProc(req.Call.Proc)
	acquires := proc == procLock || proc == procNMLock || proc == procShare
	if !acquires || !args.decode(proc, req.Call.Args) {
		return
	}

	c := call{program: p, tx: tx, req: req, proc: proc, args: args}
	writes := args.exclusive || args.access&locks.AccessWrite != 0 || args.deny&locks.DenyRead != 0
	if inode, stat := c.file(); stat == granted && writes {
		fn(inode)
	}
}

// Preview implements volume.Previewer. It reports the file of a share reservation that denies
// something, because the file's opens decide whether that is granted.
func (p *Program) Preview(tx *volume.Tx, req *volume.Request, fn func(inode *schema.Inode, denies bool)) {
	c := call{program: p, tx: tx, req: req}
	c.proc, _ = syncProc(req.Call.Proc)
	if c.proc != procShare || !c.args.decode(c.proc, req.Call.Args) {
		return
	}

	inode, stat := c.file()
	denies := c.args.deny != 0 && c.args.deny <= locks.DenyBoth
	if stat == granted && denies {
		fn(inode, denies)
	}
}

// Execute implements volume.Program.
func (p *Program) Execute(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder) rpc.AcceptStat {
	proc, async := syncProc(req.Call.Proc)
	switch {
	case proc == procNull || isResult(proc): // no caller waits for results
		return rpc.Success
	case proc == procFreeAll:
		return p.freeAll(tx, req)
	case !onFile(proc):
		return rpc.ProcUnavail
	}

	op := call{program: p, tx: tx, req: req, proc: proc, reply: reply}
	if !op.args.decode(proc, req.Call.Args) {
		return rpc.GarbageArgs
	}
	if overUDP(req) {
		op.args.callerName += locks.UDPSuffix
	}

	// The results of a _MSG call go into a call to the client instead of the reply.
	if async {
		if overUDP(req) && !op.args.validHandle(tx) {
			// A forged datagram must not make the server call another machine.
			return rpc.Success
		}
		op.reply = xdr.NewEncoder(nil)
	}

	if p.Mutates(req) && !tx.ReadOnly() {
		// A retransmission gets the recorded results, and is not executed again.
		p.nfs3.Once(tx, req, op.reply, op.run)
	} else {
		op.run()
	}

	// Calling the client is an effect besides the reply, which a read-only request may have only
	// after tx.Hold. If that fails, the request is executed again, and is answered then. So is
	// a request that is left to the log.
	if async && !req.NeedsLog && tx.Hold() {
		p.answerMessage(req, proc, op.reply.Bytes())
	}
	return rpc.Success
}

// freeAll is NLM_FREE_ALL, which reports that an unmonitored machine has restarted. It must come
// from a privileged port.
func (p *Program) freeAll(tx *volume.Tx, req *volume.Request) rpc.AcceptStat {
	restart, ok := decodeNotice(req.Call.Args)
	if !ok {
		return rpc.GarbageArgs
	}
	if fromPrivilegedPort(req) && !tx.ReadOnly() {
		p.locks.RestartedV3(tx, address(req), restart.name, anyState)
	}
	return rpc.Success
}

// call is the state of a call on a file during execution.
type call struct {
	program *Program
	tx      *volume.Tx
	req     *volume.Request
	proc    uint32
	args    args
	reply   *xdr.Encoder
}

// address returns the client's address in the form that the lock table uses.
func address(req *volume.Request) string { return clientAddr(req).String() }

func clientAddr(req *volume.Request) netip.Addr { return req.Client.Addr().Unmap().WithZone("") }

// run executes the call and appends its results: the cookie, the status, and any further fields.
func (c *call) run() rpc.AcceptStat {
	c.reply.Opaque(c.args.cookie)
	switch c.proc {
	case procTest:
		c.test()
	case procLock, procNMLock:
		c.reply.Uint32(uint32(c.lock()))
	case procCancel:
		c.reply.Uint32(uint32(c.release(c.program.locks.CancelV3)))
	case procUnlock:
		c.reply.Uint32(uint32(c.release(c.program.locks.UnlockV3)))
	case procShare, procUnshare:
		c.reply.Uint32(uint32(c.share()))
		c.reply.Uint32(0) // sequence, unused
	}
	return rpc.Success
}

// file finds the file for a lock, test or share reservation, and checks the caller's access as
// NFSv4 would for the corresponding open. The status is granted if the call may go ahead. For a
// read-only client's share reservation, it also reduces c.args.deny to what is permitted.
func (c *call) file() (*schema.Inode, status) {
	handle, errno := c.tx.Handles().Decode(c.args.handle)
	if errno != nfsstatus.OK {
		return nil, staleHandle
	}
	rule, ok := ruleFor(c.req, c.proc, handle.Export)
	if !ok {
		return nil, failed
	}

	var read, write bool
	switch c.proc {
	case procLock, procNMLock:
		read = !c.args.exclusive
		write = c.args.exclusive
	case procShare:
		read = c.args.access&locks.AccessRead != 0
		write = c.args.access&locks.AccessWrite != 0
		c.args.deny, ok = locks.PermittedDeny(c.args.deny, rule.ReadOnly)
		if !ok {
			return nil, readOnlyFS
		}
	}

	cred := c.req.Cred(rule)
	inode, errno := c.tx.Resolve(handle, rule)
	switch {
	case errno == nfsstatus.ErrStale:
		return nil, staleHandle
	case errno != nfsstatus.OK || inode.Type != schema.TypeFile:
		return nil, failed
	case rule.ReadOnly && write:
		return nil, readOnlyFS
	}

	// A test asks for neither reading nor writing, but the caller must be allowed one of them.
	mayOpen := c.tx.Tree.MayOpen(&cred, inode, read, write) == nfsstatus.OK
	if !mayOpen || !c.tx.Tree.MayOpenAtAll(&cred, inode, rule) {
		// NLM has no status for EACCES. knfsd answers the same.
		return nil, failed
	}
	return inode, granted
}

// lock implements NLM_LOCK and NLM_NM_LOCK.
func (c *call) lock() status {
	inode, stat := c.file()
	if stat != granted {
		return stat
	}
	if c.tx.ReadOnly() {
		// Only a call that has gone through the log can take a lock.
		return denied
	}

	lock := c.args.lock(address(c.req), inode.Ino)
	reclaims := c.reclaims(inode)
	if !reclaims && c.tx.Grace.DefersLock(inode, lock.Write) {
		return deniedGrace
	}
	// A repeated reclaim must not be counted twice.
	firstReclaim := reclaims && !c.program.locks.Table.V3.HoldsV3(&lock)

	result := c.program.locks.LockV3(c.tx, &locks.V3Request{
		V3Lock:   lock,
		NSMState: c.args.nsmState,
		Wait:     c.args.block,
		Handle:   c.args.handle,
		OH:       c.args.ownerHandle,
	})
	if result == nfsstatus.ErrDenied && c.args.block {
		return blocked
	}
	if result == nfsstatus.OK && firstReclaim {
		c.tx.Grace.NoteReclaimed(inode, predecessor.Lock(inode.Number(), clientAddr(c.req), lock.Offset, lock.Write))
	}
	return statusOf(result)
}

// reclaims reports whether the call validly reclaims state that its client had on the old server,
// and may therefore proceed during the grace period.
func (c *call) reclaims(inode *schema.Inode) bool {
	if !c.args.reclaim || !c.tx.Grace.Covers(inode) {
		return false
	}
	return c.tx.Predecessor().MayReclaim(&schema.Reclaimer{Addr: clientAddr(c.req), Version: "3"})
}

// fileToRelease finds the file for a call that releases state. A client can always release its own
// state from a privileged port, even if it has lost access to the export or the handle is no longer
// valid. A call from an unprivileged port requires both access and a valid handle, because any user
// on the machine could have sent it. So does a datagram, which anyone could have sent.
func (c *call) fileToRelease() (schema.Ino, status) {
	if !fromRoot(c.req) {
		handle, errno := c.tx.Handles().Decode(c.args.handle)
		if errno != nfsstatus.OK {
			return 0, staleHandle
		}
		if _, ok := c.req.ListedRule(handle.Export); !ok {
			return 0, failed
		}
	}

	ino, ok := schema.HandleInode(c.args.handle)
	if !ok || c.tx.ReadOnly() {
		return 0, staleHandle
	}
	return ino, granted
}

// release implements NLM_UNLOCK and NLM_CANCEL. apply is the lock manager's method for the
// procedure.
func (c *call) release(apply func(*volume.Tx, *locks.V3Lock) nfsstatus.Status) status {
	ino, stat := c.fileToRelease()
	if stat != granted {
		return stat
	}

	lock := c.args.lock(address(c.req), ino)
	unlocksToEnd := c.proc == procUnlock && lock.Length == 0

	// An unknown owner that unlocks in the grace period gives up a lock that it has not reclaimed.
	abandonsReclaim := unlocksToEnd && c.tx.Grace.Active() && !c.program.locks.Table.V3.KnowsV3(&lock.V3Owner)
	if abandonsReclaim {
		inode, errno := c.tx.Inode(ino, anyGeneration)
		if errno == nfsstatus.OK && c.tx.Grace.Covers(inode) && fromRoot(c.req) {
			c.tx.Grace.NoteReleased(inode, clientAddr(c.req), lock.Offset)
		}
	}

	return statusOf(apply(c.tx, &lock))
}

// test is NLM_TEST, whose results describe the conflicting lock. The owner handle is private to its
// client and is omitted. The svid is included because fcntl(2) returns it.
func (c *call) test() {
	inode, stat := c.file()
	if stat == granted && c.tx.Grace.DefersLock(inode, c.args.exclusive) {
		stat = deniedGrace
	}
	if stat != granted {
		c.reply.Uint32(uint32(stat))
		return
	}

	lock := c.args.lock(address(c.req), inode.Ino)
	held, svid, result := c.program.locks.TestV3(c.tx, &lock)
	if result == nfsstatus.ErrDelay {
		c.req.NeedsLog = true
		return
	}

	c.reply.Uint32(uint32(statusOf(result)))
	if result != nfsstatus.ErrDenied {
		return
	}

	// The rest is an nlm4_holder.
	c.reply.Bool(held.Type == locks.LockWrite)
	c.reply.Uint32(uint32(svid))
	c.reply.Opaque(nil) // the owner handle
	c.reply.Uint64(held.Offset)
	if held.Length == math.MaxUint64 {
		held.Length = 0 // NLM's way to say "to the end of the file"
	}
	c.reply.Uint64(held.Length)
}

// share implements NLM_SHARE and NLM_UNSHARE.
func (c *call) share() status {
	if c.proc == procUnshare {
		ino, stat := c.fileToRelease()
		if stat != granted {
			return stat
		}
		c.program.locks.UnshareV3(c.tx, c.args.share(address(c.req), ino))
		return granted
	}

	inode, stat := c.file()
	if stat != granted {
		return stat
	}
	if c.tx.ReadOnly() {
		// Only a call that has gone through the log can make a reservation.
		return denied
	}
	if c.tx.Grace.Covers(inode) && !c.reclaims(inode) {
		return deniedGrace
	}
	return statusOf(c.program.locks.ShareV3(c.tx, c.args.share(address(c.req), inode.Ino)))
}

// statusOf maps a status of package locks to an NLM status.
func statusOf(st nfsstatus.Status) status {
	switch st {
	case nfsstatus.OK:
		return granted
	case nfsstatus.ErrDenied, nfsstatus.ErrShareDenied:
		return denied
	case nfsstatus.ErrGrace:
		return deniedGrace
	case nfsstatus.ErrDeadlock:
		return deadlock
	case nfsstatus.ErrDelay, nfsstatus.ErrNoSpace:
		return deniedNoLocks
	}
	return failed
}

// Command kinds. The values are part of the log format.
const (
	commandAckGrant    = 1 // u64 grant: its client has been notified
	commandRevokeGrant = 2 // u64 grant: its client cannot have been notified
	commandForget      = 3 // u64 inode: it was removed long ago
)

// removedFileTTL is how long an unlinked file that has not changed is kept because of NFSv3 locks.
// The limit is needed because the server is never told that a client is permanently gone.
const removedFileTTL = 24 * time.Hour

func encodeCommand(kind byte, number uint64) []byte {
	e := xdr.NewEncoder([]byte{kind})
	e.Uint64(number)
	return e.Bytes()
}

// errNoCommand is returned by Command for a payload that package nlm did not create.
var errNoCommand = errors.New("nlm: invalid command")

// Command implements volume.Program.
func (p *Program) Command(tx *volume.Tx, payload []byte) error {
	const commandBytes = 1 + 8 // the kind and the number
	if len(payload) != commandBytes {
		return errNoCommand
	}

	number := xdr.NewDecoder(payload[1:]).Uint64()
	switch payload[0] {
	case commandAckGrant:
		p.locks.AckGrantV3(tx, number)
	case commandRevokeGrant:
		p.locks.RevokeGrantV3(tx, number)
	case commandForget:
		p.locks.ForgetRemovedV3(tx, schema.Ino(number), tx.Now()-int64(removedFileTTL))
	default:
		return fmt.Errorf("nlm: unknown command kind %d", payload[0])
	}
	return nil
}

// Load implements volume.Program. It does nothing, because package nfs4 loads the shared lock
// table.
func (p *Program) Load(*volume.Tx) error { return nil }

// InUse implements volume.Program. Package nfs4 tracks which files are in use.
func (p *Program) InUse(schema.Ino) bool { return false }

// answerMessage sends the results of a _MSG call if this node is the leader.
func (p *Program) answerMessage(req *volume.Request, proc uint32, results []byte) {
	if c := p.caller.Load(); c != nil {
		resultProc := proc + 2*messageStep // as from LOCK past LOCK_MSG to LOCK_RES
		c.queueResults(message{to: clientAddr(req), proc: resultProc, args: results, udp: overUDP(req)})
	}
}

// message is a one-way call to a client.
type message struct {
	to   netip.Addr
	proc uint32
	args []byte
	udp  bool // the request came over UDP
}
