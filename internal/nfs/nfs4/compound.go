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
	p   *Program
	tx  *volume.Tx
	req *volume.Request
	d   xdr.Decoder
	e   *xdr.Encoder

	// notes and steps are those of the request's Summary. Without one, notes points to ownNotes.
	notes    *Notes
	ownNotes Notes
	steps    []step // the remaining operations, if they are decoded already

	minor uint32
	ops   uint32 // number of operations in the request
	start int    // offset of COMPOUND4res in e
	limit int    // maximum size of COMPOUND4res in bytes
	cache bool   // true if limit is the reply cache's size limit

	a   args
	set setAttrs

	cur, saved         filehandle
	curState           locks.StateID
	savedState         locks.StateID
	curStateSet        bool
	savedStateSet      bool
	pseudo             pseudoFS
	credBuf            schema.Cred
	credRule           exportfs.Rule
	credSet            bool
	inSession          bool
	client             locks.ClientID
	fromMachine        bool // the request has the machine credential of a client with state protection
	callable           bool // the client can receive callbacks
	seq                sequenceArgs
	requestFingerprint uint32
	fingerprintBuf     [12]byte // scratch space for fingerprint, kept here to avoid an allocation
	record, replay     bool
	cachedReply        []byte // the reply to replay; aliases the tables
	keepResult         bool   // the failed operation has a result besides its status
	unrepeatable       bool   // the reply may differ between replicas; see readInApply

	counter     opCounter
	bypass      bypass
	v40         compound40
	kv          locks.TxKV
	notify      []locks.Waiter
	closedFiles []schema.Ino
}

var compoundPool = sync.Pool{New: func() any { return new(compound) }}

func newCompound(p *Program, tx *volume.Tx, req *volume.Request, e *xdr.Encoder) *compound {
	c := compoundPool.Get().(*compound)
	c.p = p
	c.tx = tx
	c.req = req
	c.e = e
	c.pseudo.tx, c.pseudo.req, c.v40.c = tx, req, c
	c.kv.Tx = tx
	c.notes = &c.ownNotes
	if s, ok := req.Decoded.(*Summary); ok {
		c.notes, c.steps = &s.Notes, s.decoded.all()
	} else {
		c.notes.Owners.named = req.Call.Auth.Principal != ""
	}
	c.d.Reset(req.Call.Args)
	c.start = e.Len()
	c.limit = unboundReplyBytes
	return c
}

// release returns c to the pool, keeping only the slice it grew.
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
	tag        []byte
	minor, ops uint32
}

func decodeHeader(d *xdr.Decoder) (header, bool) {
	h := header{tag: d.Opaque(maxTagBytes), minor: d.Uint32(), ops: d.Uint32()}
	return h, d.Err() == nil
}

func servedMinor(minor uint32) bool { return minor <= 2 }

// UnservedMinor reports whether a call is a COMPOUND with an unsupported minor version.
func UnservedMinor(c *rpc.Call) bool {
	if c.Prog != progNFS || c.Vers != versNFS || c.Proc != procCompound {
		return false
	}
	var d xdr.Decoder
	d.Reset(c.Args)
	h, ok := decodeHeader(&d)
	return ok && !servedMinor(h.minor)
}

// run executes the compound and appends COMPOUND4res (RFC 8881 section 16.2.2).
func (c *compound) run() rpc.AcceptStat {
	h, ok := decodeHeader(&c.d)
	if !ok {
		return rpc.GarbageArgs
	}
	c.minor = h.minor
	c.ops = h.ops
	if h.minor == 0 {
		c.v40.run(h.tag)
		return rpc.Success
	}
	c.e.Uint32(uint32(nfsstatus.OK))
	c.e.Opaque(h.tag)
	countAt := c.e.Len()
	c.e.Uint32(0)
	st := nfsstatus.ErrMinorVersMismatch
	done := uint32(0)
	if servedMinor(h.minor) {
		st, done = c.runOps()
	}
	c.e.PutUint32(c.start, uint32(st))
	c.e.PutUint32(countAt, done)
	if c.bypass.opens != nil {
		c.bypass.end(st)
	}
	if c.replay {
		c.e.Truncate(c.start)
		c.e.Raw(c.cachedReply)
		c.refreshFlags()
		return rpc.Success
	}
	if c.record && (st == nfsstatus.OK || done > 1) { // a failed SEQUENCE leaves its slot unchanged
		if c.unrepeatable {
			c.p.sessions.RecordUncached(&c.kv, c.seq.session, c.seq.slot, c.seq.seqid, c.requestFingerprint)
		} else {
			c.p.sessions.Record(&c.kv, c.seq.session, c.seq.slot, c.seq.seqid, c.requestFingerprint, c.e.Bytes()[c.start:])
		}
	}
	c.finish()
	return rpc.Success
}

// finish releases orphans and notifies waiters. Both are deferred until the compound has made all
// its changes to the tables.
func (c *compound) finish() {
	for _, ino := range c.closedFiles {
		c.tx.Tree.ReleaseOrphan(ino)
	}
	if len(c.notify) > 0 {
		c.p.notifyWaiters(c.notify)
	}
}

// runOps executes operations until one fails, and returns its status and how many results were
// appended.
func (c *compound) runOps() (st nfsstatus.Status, done uint32) {
	for i := range c.ops {
		st = c.runOp(i)
		if c.replay {
			return nfsstatus.OK, 0
		}
		if st != nfsstatus.OK {
			return st, i + 1
		}
	}
	return nfsstatus.OK, c.ops
}

// runOp executes operation i and appends its nfs_resop4.
func (c *compound) runOp(i uint32) nfsstatus.Status {
	op := c.d.Uint32()
	if c.d.Err() != nil { // fewer operations than the count announced
		return c.result(opnumIllegal, nfsstatus.ErrBadXDR)
	}
	info := opOf(op, c.minor)
	if info == &illegalOp {
		op = opnumIllegal
	}
	c.e.Uint32(op)
	statusAt := c.e.Len()
	c.e.Uint32(uint32(nfsstatus.OK))
	st := checkPosition(info, op, i, c.ops)
	if st == nfsstatus.OK && c.req.Metered {
		st = c.executeMetered(op, info)
	} else if st == nfsstatus.OK {
		st = c.execute(op, info)
	}
	if st != nfsstatus.OK {
		c.noteRefusal(op, info, st)
	}
	body := statusAt + 4
	if c.e.Len()-c.start > c.limit && !c.replay {
		st = c.tooBig()
		c.keepResult = false
	}
	if st != nfsstatus.OK && !c.keepResult {
		c.e.Truncate(body)
		if op == opnumSetattr { // SETATTR4res includes attrsset regardless of the status
			bitmap{}.encode(c.e)
		}
	}
	c.keepResult = false
	c.e.PutUint32(statusAt, uint32(st))
	return st
}

func (c *compound) execute(op uint32, info *opInfo) nfsstatus.Status {
	if len(c.steps) > 0 {
		c.d.Reset(c.steps[0].rest)
		c.a = c.steps[0].args
		c.steps = c.steps[1:]
	} else if info.decode(&c.a, &c.d); c.d.Err() != nil {
		return nfsstatus.ErrBadXDR
	}
	if c.cur.unprotected && !c.mayRunUnprotected(op) {
		return c.wrongSecurity()
	}
	if c.cur.accessErr != nfsstatus.OK && info.flags&opReleases == 0 {
		return c.cur.accessErr
	}
	if c.cur.absent && !c.mayRunAbsent(op) {
		return nfsstatus.ErrMoved
	}
	if info.flags&opMutates != 0 {
		if c.tx.ReadOnly() && c.bypass.opens == nil {
			return c.needsLog()
		}
		if info.flags&opStatusOnly == 0 && !c.fits(mutatingResultBytes) {
			return c.tooBig()
		}
		if c.tx.Overloaded() {
			return c.tooCostly()
		}
		c.tx.Tick()
	}
	st := info.run(c)
	if st == nfsstatus.OK && c.cur.unprotected && info.flags&opNavigates != 0 {
		return c.checkSecurity(op)
	}
	return st
}

// noteRefusal adds a failed operation to the audit log, if that records it.
func (c *compound) noteRefusal(op uint32, info *opInfo, st nfsstatus.Status) {
	h, name := c.cur.h, []byte(nil)
	switch op {
	case opnumPutFH:
		h, _ = c.tx.Handles().Decode(c.a.fh) // a forged handle has no export
	case opnumRename:
		h, name = c.saved.h, c.a.name
	case opnumLookup, opnumCreate, opnumLink, opnumRemove:
		name = c.a.name
	case opnumOpen:
		if c.a.open.claim == claimNull {
			name = c.a.open.name
		}
	}
	if c.tx.Refuses(h.Export, st) {
		c.tx.NoteRefusal(strings.ToLower(info.name), st, h, name)
	}
}

// result appends an nfs_resop4 that holds a status only.
func (c *compound) result(op uint32, st nfsstatus.Status) nfsstatus.Status {
	c.e.Uint32(op)
	c.e.Uint32(uint32(st))
	return st
}

// fits reports whether n more bytes fit in the reply.
func (c *compound) fits(n int) bool { return n <= c.spaceLeft() }

func (c *compound) spaceLeft() int { return c.limit - (c.e.Len() - c.start) }

// tooBig returns the error for a result that does not fit (RFC 8881 section 2.10.6.4).
func (c *compound) tooBig() nfsstatus.Status {
	if c.cache {
		return nfsstatus.ErrRepTooBigToCache
	}
	return nfsstatus.ErrRepTooBig
}

// tooCostly returns the error for an operation that must be sent again in another compound.
// NFSv4.1 has no NFS4ERR_RESOURCE (RFC 7530 section 13.1.3.4).
func (c *compound) tooCostly() nfsstatus.Status {
	if c.minor == 0 {
		return nfsstatus.ErrResource
	}
	return nfsstatus.ErrDelay
}

// stateidArg returns the operation's stateid, resolving the special "current" stateid (RFC 8881
// section 16.2.3.1.2).
func (c *compound) stateidArg() (locks.StateID, nfsstatus.Status) {
	if c.a.stateid != locks.CurrentStateID {
		return c.a.stateid, nfsstatus.OK
	}
	if !c.curStateSet {
		return locks.StateID{}, nfsstatus.ErrBadStateID
	}
	return c.curState, nfsstatus.OK
}

// regularAndStateid returns the current regular file and the operation's stateid.
func (c *compound) regularAndStateid() (*schema.Inode, locks.StateID, nfsstatus.Status) {
	n, st := c.regularFile()
	if st != nfsstatus.OK {
		return nil, locks.StateID{}, st
	}
	sid, st := c.stateidArg()
	return n, sid, st
}

// returnStateid appends a stateid4 and makes it the current stateid.
func (c *compound) returnStateid(sid locks.StateID) {
	c.curState = sid
	c.curStateSet = true
	c.encodeStateid(sid)
}

// encodeStateid appends a stateid4.
func (c *compound) encodeStateid(sid locks.StateID) {
	c.e.Uint32(sid.Seqid)
	c.e.Fixed(sid.Other[:])
}

// checkIO checks that sid allows access (locks.AccessRead or AccessWrite) to n, and that the user
// has that permission. One user's open does not grant access to other users of the same client (RFC
// 8881 section 18.32.3).
func (c *compound) checkIO(n *schema.Inode, sid locks.StateID, access uint32) nfsstatus.Status {
	if id, ok := sid.OpenIDOf(c.client, n.Ino); ok && c.notes.Unlogged && !c.p.table.Opens.Knows(id) {
		if access&^id.Access() != 0 {
			return nfsstatus.ErrOpenMode
		}
		sid = locks.AnonymousStateID
	}
	st := c.p.table.Opens.CheckIO(c.client, n.Ino, sid, access)
	if st == nfsstatus.OK && c.closedUnlogged(sid) {
		return nfsstatus.ErrBadStateID
	}
	if st == nfsstatus.OK && !c.tx.ReadOnly() {
		c.p.table.Opens.NoteUse(&c.kv, sid)
	}
	if st == nfsstatus.ErrLocked && c.revokeOpens(&locks.OpenArgs{Client: c.client, Ino: n.Ino, Access: access}) {
		st = nfsstatus.OK
	}
	if st != nfsstatus.OK {
		return st
	}

	writes := access&locks.AccessWrite != 0
	st = c.tx.Tree.MayOpen(c.cred(c.cur.rule), n, access&locks.AccessRead != 0, writes)
	if st == nfsstatus.OK {
		// The stateid may be a special one, that of another user, or older than the audit log.
		c.tx.NoteAccess(c.cur.h, writes)
	}
	return st
}
