package nfs4

import (
	"strings"
	"sync"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

const (
	// rpcReplyBytes is the size of an accepted reply's header, which counts against a session's
	// ca_maxresponsesize.
	rpcReplyBytes = 24
	// replySlack reserves space for the header of the operation that hits the limit.
	replySlack = 16
	// unboundReplyBytes limits the replies of compounds without a session, which hold one small
	// result.
	unboundReplyBytes = 8192
	// mutatingResultBytes is the reply space that suffices for any operation that changes state.
	// LOCK's NFS4ERR_DENIED result may be longer, but a denied LOCK changes nothing.
	mutatingResultBytes = 256
)

// compound is one COMPOUND being executed.
type compound struct {
	program *Program
	tx      *volume.Tx
	req     *volume.Request
	decoder xdr.Decoder
	reply   *xdr.Encoder

	// notes and steps are those of the request's Summary. Without one, notes points to ownNotes.
	notes    *Notes
	ownNotes Notes
	steps    []step // the remaining operations, if they are decoded already

	minor          uint32
	opCount        uint32 // number of operations in the request
	replyStart     int    // offset of COMPOUND4res in reply
	maxReplyBytes  int    // maximum size of COMPOUND4res in bytes
	limitedByCache bool   // true if maxReplyBytes is the reply cache's size limit

	args     opArgs
	newAttrs setAttrs

	cur, saved    filehandle
	curState      locks.StateID
	savedState    locks.StateID
	curStateSet   bool
	savedStateSet bool
	pseudo        pseudoFS

	// These cache the result of cred.
	credBuf  schema.Cred
	credRule exportfs.Rule
	credSet  bool

	// These describe the client, and the session and slot of the request.
	inSession          bool
	client             locks.ClientID
	fromMachine        bool // the request has the machine credential of a client with state protection
	acceptsCallbacks   bool // the client can receive callbacks
	seq                sequenceArgs
	requestFingerprint uint32
	fingerprintBuf     [12]byte // scratch space for fingerprint, kept here to avoid an allocation
	recordsReply       bool     // the reply is to be stored in the slot
	isReplay           bool     // the request is a retry that gets cachedReply
	cachedReply        []byte   // the reply to replay; aliases the tables

	keepResult   bool // the failed operation has a result besides its status
	unrepeatable bool // the reply may differ between replicas; see forbidReplyCaching

	counter         opCounter
	bypass          bypass
	v40             compound40
	kv              locks.TxKV
	waitersToNotify []locks.Waiter
	closedFiles     []schema.Ino
}

var compoundPool = sync.Pool{New: func() any { return new(compound) }}

// newCompound returns a compound from the pool that appends its reply to e. The caller must call
// release.
func newCompound(p *Program, tx *volume.Tx, req *volume.Request, e *xdr.Encoder) *compound {
	c := compoundPool.Get().(*compound)
	c.program = p
	c.tx = tx
	c.req = req
	c.reply = e
	c.pseudo.tx = tx
	c.pseudo.req = req
	c.v40.c = c
	c.kv.Tx = tx

	// Only the leader has a Summary, and not in apply, where Execute decodes the entry's notes.
	c.notes = &c.ownNotes
	if sum, ok := req.Decoded.(*Summary); ok {
		c.notes = &sum.Notes
		c.steps = sum.decoded.all()
	} else {
		c.notes.Owners.usesNames = req.Call.Auth.Principal != ""
	}

	c.decoder.Reset(req.Call.Args)
	c.replyStart = e.Len()
	c.maxReplyBytes = unboundReplyBytes
	return c
}

// release returns c to the pool. It also unlocks the leader's opens if bypass.claimSlot has locked
// them. Only the memory of the list of exports is kept for the next compound.
func (c *compound) release() {
	if c.bypass.locked {
		c.bypass.opens.mu.Unlock()
	}

	usable := c.pseudo.usableExports[:0]
	*c = compound{}
	c.pseudo.usableExports = usable
	compoundPool.Put(c)
}

// header is the part of COMPOUND4args that precedes the operations (RFC 8881 section 16.2.1).
type header struct {
	tag            []byte
	minor, opCount uint32
}

func decodeHeader(d *xdr.Decoder) (header, bool) {
	head := header{tag: d.Opaque(maxTagBytes), minor: d.Uint32(), opCount: d.Uint32()}
	return head, d.Err() == nil
}

func servedMinor(minor uint32) bool { return minor <= 2 }

// UnservedMinor reports whether a call is a COMPOUND with an unsupported minor version.
func UnservedMinor(call *rpc.Call) bool {
	if call.Prog != progNFS || call.Vers != versNFS || call.Proc != procCompound {
		return false
	}

	var d xdr.Decoder
	d.Reset(call.Args)
	head, ok := decodeHeader(&d)
	return ok && !servedMinor(head.minor)
}

// run executes the compound and appends COMPOUND4res (RFC 8881 section 16.2.2).
func (c *compound) run() rpc.AcceptStat {
	head, ok := decodeHeader(&c.decoder)
	if !ok {
		return rpc.GarbageArgs
	}
	c.minor = head.minor
	c.opCount = head.opCount
	if head.minor == 0 {
		c.v40.run(head.tag)
		return rpc.Success
	}

	// The status and the number of results are filled in once they are known.
	c.reply.Uint32(uint32(nfsstatus.OK))
	c.reply.Opaque(head.tag)
	countAt := c.reply.Len()
	c.reply.Uint32(0)

	status := nfsstatus.ErrMinorVersMismatch
	done := uint32(0)
	if servedMinor(head.minor) {
		status, done = c.runOps()
	}
	c.reply.PutUint32(c.replyStart, uint32(status))
	c.reply.PutUint32(countAt, done)

	if status != nfsstatus.OK {
		c.noteFailure(status)
	}

	if c.bypass.active() {
		c.bypass.end(status)
	}

	// A retry gets the recorded reply in place of all that has been encoded so far.
	if c.isReplay {
		c.reply.Truncate(c.replyStart)
		c.reply.Raw(c.cachedReply)
		c.refreshFlags()
		return rpc.Success
	}

	// A failed SEQUENCE leaves its slot unchanged.
	sequenced := status == nfsstatus.OK || done > 1
	if c.recordsReply && sequenced {
		c.recordReply()
	}
	c.finish()
	return rpc.Success
}

// recordReply stores the outcome of the compound in its slot, for a retry. If the reply may differ
// between replicas, only the fact that the request was executed is stored.
func (c *compound) recordReply() {
	seq := &c.seq
	if c.unrepeatable {
		c.program.sessions.RecordUncached(&c.kv, seq.session, seq.slot, seq.seqid, c.requestFingerprint)
		return
	}
	c.program.sessions.Record(&c.kv, seq.session, seq.slot, seq.seqid, c.requestFingerprint,
		c.reply.Bytes()[c.replyStart:])
}

// finish frees the removed files that the compound has closed, and notifies the waiters of the
// locks that it has released. Both are deferred until the compound has made all its changes to the
// tables.
func (c *compound) finish() {
	for _, ino := range c.closedFiles {
		c.tx.Tree.ReleaseOrphan(ino)
	}
	if len(c.waitersToNotify) > 0 {
		c.program.notifyWaiters(c.waitersToNotify)
	}
}

// runOps executes operations until one fails, and returns its status and how many results were
// appended.
func (c *compound) runOps() (status nfsstatus.Status, done uint32) {
	for i := range c.opCount {
		status = c.runOp(i)
		if c.isReplay {
			// The results do not matter, because run replaces the whole reply.
			return nfsstatus.OK, 0
		}
		if status != nfsstatus.OK {
			return status, i + 1
		}
	}
	return nfsstatus.OK, c.opCount
}

// runOp executes operation i and appends its nfs_resop4.
func (c *compound) runOp(i uint32) nfsstatus.Status {
	op := c.decoder.Uint32()
	if c.decoder.Err() != nil {
		// The request has fewer operations than its header announced.
		return c.result(opnumIllegal, nfsstatus.ErrBadXDR)
	}
	info := opOf(op, c.minor)
	if info == &illegalOp {
		op = opnumIllegal
	}

	c.reply.Uint32(op)
	statusAt := c.reply.Len()
	c.reply.Uint32(uint32(nfsstatus.OK))

	status := checkPosition(info, op, i, c.opCount)
	if status == nfsstatus.OK {
		if c.req.Metered {
			status = c.executeMetered(op, info)
		} else {
			status = c.execute(op, info)
		}
	}
	if status != nfsstatus.OK {
		c.noteRefusal(op, info, status)
		if op == opnumOpen {
			status = c.revokeIfClaimRefused(status)
		}
	}

	bodyAt := statusAt + wordBytes
	overLimit := c.reply.Len()-c.replyStart > c.maxReplyBytes
	if overLimit && !c.isReplay {
		status = c.tooBigStatus()
		c.keepResult = false
	}
	if status != nfsstatus.OK && !c.keepResult {
		c.reply.Truncate(bodyAt)
		if op == opnumSetattr { // SETATTR4res includes attrsset regardless of the status
			bitmap{}.encode(c.reply)
		}
	}
	c.keepResult = false
	c.reply.PutUint32(statusAt, uint32(status))
	return status
}

// execute decodes the arguments of an operation, checks that it may run, and runs it.
func (c *compound) execute(op uint32, info *opInfo) nfsstatus.Status {
	// A Summary may have decoded the arguments already.
	if len(c.steps) > 0 {
		c.decoder.Reset(c.steps[0].rest)
		c.args = c.steps[0].args
		c.steps = c.steps[1:]
	} else {
		info.decode(&c.args, &c.decoder)
		if c.decoder.Err() != nil {
			return nfsstatus.ErrBadXDR
		}
	}

	if c.cur.unprotected && !c.mayRunUnprotected(op) {
		return c.wrongSecurity()
	}
	onlyReleases := info.flags&opReleases != 0
	if c.cur.accessErr != nfsstatus.OK && !onlyReleases {
		return c.cur.accessErr
	}
	if c.cur.absent && !c.mayRunAbsent(op) {
		return nfsstatus.ErrMoved
	}

	if info.flags&opMutates != 0 {
		if c.req.LacksSpace {
			return c.delayWrite(op)
		}
		// Outside apply, only an OPEN or a CLOSE that bypasses the log may go on.
		if c.tx.ReadOnly() && !c.bypass.active() {
			return c.deferToLog()
		}
		// The space is checked in advance, because a change cannot be undone if its result does not
		// fit.
		hasResult := info.flags&opStatusOnly == 0
		if hasResult && !c.fits(mutatingResultBytes) {
			return c.tooBigStatus()
		}
		if c.tx.Overloaded() {
			return c.tooCostlyStatus()
		}
		c.tx.Tick() // Each change in a compound gets its own timestamp.
	}

	status := info.run(c)
	navigated := status == nfsstatus.OK && info.flags&opNavigates != 0
	if navigated && c.cur.unprotected {
		return c.checkSecurity(op)
	}
	return status
}

// noteRefusal adds a failed operation to the audit log, if the export's audit settings ask for
// failures with this status.
func (c *compound) noteRefusal(op uint32, info *opInfo, status nfsstatus.Status) {
	handle := c.cur.handle
	var name []byte
	switch op {
	case opnumPutFH:
		handle, _ = c.tx.Handles().Decode(c.args.fh) // a forged handle has no export
	case opnumRename:
		handle = c.saved.handle
		name = c.args.name
	case opnumLookup, opnumCreate, opnumLink, opnumRemove:
		name = c.args.name
	case opnumOpen:
		if c.args.open.claim == claimNull {
			name = c.args.open.name
		}
	}

	c.noteDenial(op, info, status)
	if c.tx.AuditsRefusal(handle.Export, status) {
		c.tx.NoteRefusal(strings.ToLower(info.name), status, handle, name)
	}
}

// result appends an nfs_resop4 that holds a status only.
func (c *compound) result(op uint32, status nfsstatus.Status) nfsstatus.Status {
	c.reply.Uint32(op)
	c.reply.Uint32(uint32(status))
	return status
}

// fits reports whether n more bytes fit in the reply.
func (c *compound) fits(n int) bool { return n <= c.spaceLeft() }

func (c *compound) spaceLeft() int { return c.maxReplyBytes - (c.reply.Len() - c.replyStart) }

// tooBigStatus returns the error for a result that does not fit (RFC 8881 section 2.10.6.4).
func (c *compound) tooBigStatus() nfsstatus.Status {
	if c.limitedByCache {
		return nfsstatus.ErrRepTooBigToCache
	}
	return nfsstatus.ErrRepTooBig
}

// tooCostlyStatus returns the error for an operation that must be sent again in another compound.
// NFSv4.1 has no NFS4ERR_RESOURCE (RFC 7530 section 13.1.3.4).
func (c *compound) tooCostlyStatus() nfsstatus.Status {
	if c.minor == 0 {
		return nfsstatus.ErrResource
	}
	return nfsstatus.ErrDelay
}

// stateidArg returns the operation's stateid, resolving the special "current" stateid (RFC 8881
// section 16.2.3.1.2).
func (c *compound) stateidArg() (locks.StateID, nfsstatus.Status) {
	if c.args.stateid != locks.CurrentStateID {
		return c.args.stateid, nfsstatus.OK
	}
	if !c.curStateSet {
		return locks.StateID{}, nfsstatus.ErrBadStateID
	}
	return c.curState, nfsstatus.OK
}

// regularAndStateid returns the current regular file and the operation's stateid.
func (c *compound) regularAndStateid() (*schema.Inode, locks.StateID, nfsstatus.Status) {
	inode, status := c.regularFile()
	if status != nfsstatus.OK {
		return nil, locks.StateID{}, status
	}
	stateid, status := c.stateidArg()
	return inode, stateid, status
}

// returnStateid appends a stateid4 and makes it the current stateid.
func (c *compound) returnStateid(stateid locks.StateID) {
	c.curState = stateid
	c.curStateSet = true
	c.encodeStateid(stateid)
}

// encodeStateid appends a stateid4.
func (c *compound) encodeStateid(stateid locks.StateID) {
	c.reply.Uint32(stateid.Seqid)
	c.reply.Fixed(stateid.Other[:])
}

// checkIO checks that stateid allows access (locks.AccessRead or AccessWrite) to inode, and that
// the user has that permission. One user's open does not grant access to other users of the same
// client (RFC 8881 section 18.32.3).
func (c *compound) checkIO(inode *schema.Inode, stateid locks.StateID, access uint32) nfsstatus.Status {
	// The table does not have an unlogged open. Its stateid tells the access mode, and the rest is
	// checked as for a request without an open.
	id, unlogged := stateid.OpenIDOf(c.client, inode.Ino)
	vouchedByLeader := unlogged && c.notes.Unlogged
	if vouchedByLeader && !c.program.table.Opens.Knows(id) {
		if access&^id.Access() != 0 {
			return nfsstatus.ErrOpenMode
		}
		stateid = locks.AnonymousStateID
	}

	status := c.program.table.Opens.CheckIO(c.client, inode.Ino, stateid, access)
	switch status {
	case nfsstatus.OK:
		if c.closedUnlogged(stateid) {
			return nfsstatus.ErrBadStateID
		}
		if !c.tx.ReadOnly() {
			c.program.table.Opens.NoteUse(&c.kv, stateid)
		}
	case nfsstatus.ErrLocked:
		// The share reservation that denies the access may belong to a courtesy client.
		revoked := c.revokeOpens(&locks.OpenArgs{Client: c.client, Ino: inode.Ino, Access: access})
		if !revoked {
			return status
		}
	default:
		return status
	}

	reads := access&locks.AccessRead != 0
	writes := access&locks.AccessWrite != 0
	status = c.tx.Tree.MayOpen(c.cred(c.cur.rule), inode, reads, writes)
	if status == nfsstatus.OK {
		// The audit log may have no record of an OPEN by this user: the stateid may be a special
		// one, belong to another user's open, or date from before auditing was enabled.
		c.tx.NoteAccess(c.cur.handle, writes)
	}
	return status
}
