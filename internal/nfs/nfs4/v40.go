package nfs4

import (
	"encoding/binary"

	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// NFSv4.0 (RFC 7530) has the file operations of the later versions, but no sessions. Each operation
// names its client itself, by a client ID or a stateid, and a retransmission is recognized by its
// XID or by the sequence number of a state-owner. opTable40 wraps the shared operations in these
// checks; see DESIGN.md.

const (
	lastOpnum40 = opnumReleaseOwner
	// maxOps40 and maxReplyBytes40 take the place of a session's limits.
	maxOps40        = 64
	maxReplyBytes40 = MaxIOBytes + 8192 - rpcReplyBytes - replySlack
	// maxRecordedBytes40 bounds a reply in the ReplyCache.
	maxRecordedBytes40 = 2048
)

// attrsDefined40 are the attributes that RFC 7530 defines: all up to mounted_on_fileid.
var attrsDefined40 = bitmap{^uint32(0), 1<<(attrMountedOnFileID+1-32) - 1}

// ReplyCache is a replicated cache of replies by XID. *nfs3.Program implements it.
type ReplyCache interface {
	// Record appends the recorded results of req to reply. If there are none, it calls run, and
	// records what that returns unless it is nil.
	Record(tx *volume.Tx, req *volume.Request, reply *xdr.Encoder, run func() (results []byte))
}

// compound40 adapts a compound to NFSv4.0, which identifies clients and retries without a session.
type compound40 struct{ c *compound }

var opTable40 [lastOpnum40 + 1]opInfo

// initOpTable40 derives opTable40 from opTable.
func initOpTable40() {
	table := &opTable40
	copy(table[:], opTable[:])

	wrap := func(
		op uint32, flags opFlags, wrapper func(v *compound40, run func(*compound) nfsstatus.Status) nfsstatus.Status,
	) {
		run := table[op].run
		table[op].flags |= flags
		table[op].run = func(c *compound) nfsstatus.Status { return wrapper(&c.v40, run) }
	}
	define := func(op uint32, flags opFlags, decode func(*opArgs, *xdr.Decoder), run func(*compound) nfsstatus.Status) {
		table[op] = opInfo{name: table[op].name, flags: flags, decode: decode, run: run}
	}

	define(opnumSetClientID, opMutates, decodeSetClientID, opSetClientID)
	define(opnumConfirmClientID, opMutates|opNamesClient, decodeConfirmClientID, opConfirmClientID)
	define(opnumRenew, opNamesClient, decodeClientIDOnly, opRenew)
	define(opnumReleaseOwner, opMutates|opNamesClient, decodeReleaseOwner, opReleaseOwner)
	define(opnumOpenConfirm, opMutates|opNamesState, decodeOpenConfirm, opOpenConfirm)

	table[opnumOpen].decode = decodeOpen40
	wrap(opnumOpen, opNamesClient, (*compound40).open)
	wrap(opnumOpenDowngrade, opNamesState, (*compound40).downgrade)
	wrap(opnumClose, opNamesState, (*compound40).close)
	wrap(opnumLock, opNamesState, (*compound40).lock)
	wrap(opnumLockU, opNamesState, (*compound40).unlock)
	wrap(opnumLockT, opNamesClient, (*compound40).testLock)
	wrap(opnumRead, opNamesState, (*compound40).read)
	wrap(opnumWrite, opNamesState, (*compound40).io)
	wrap(opnumSetattr, opNamesState, (*compound40).setattr)
	wrap(opnumDelegReturn, opNamesState, (*compound40).io)
	wrap(opnumPutFH, 0 /* flags */, (*compound40).putFH)
	wrap(opnumSecinfo, 0 /* flags */, (*compound40).secinfo)

	for op := range table {
		table[op].minor = 0
		// These flags serve unlogged opens, which only sessions have.
		table[op].flags &^= opChecksState | opUsesState
		table[op].flags |= opV40
	}
}

// run executes a compound of minor version 0 and appends COMPOUND4res.
func (v *compound40) run(tag []byte) {
	c := v.c
	if c.tx.ReadOnly() {
		v.runOps(tag)
		return
	}

	c.program.cfg.Replies.Record(c.tx, c.req, c.reply, func() []byte { return v.runOps(tag) })
	c.finish()
}

// runOps executes a request that is not a retransmission. It returns the reply to record for a
// retransmission, or nil if the compound can be executed again.
func (v *compound40) runOps(tag []byte) []byte {
	c := v.c
	c.maxReplyBytes = maxReplyBytes40

	// The status and the number of results are filled in once they are known.
	c.reply.Uint32(uint32(nfsstatus.OK))
	c.reply.Opaque(tag)
	countAt := c.reply.Len()
	c.reply.Uint32(0)

	status := nfsstatus.OK
	done := uint32(0)
	mutated := false
	var truncated []byte // set at the first result that cannot be recorded
	for status == nfsstatus.OK && done < c.opCount {
		resultAt := c.reply.Len()
		status = status40(c.runOp(done))
		c.reply.PutUint32(resultAt+wordBytes, uint32(status)) // The status follows the opcode.
		done++

		op := binary.BigEndian.Uint32(c.reply.Bytes()[resultAt:])
		mutated = mutated || opOf(op, 0 /* minor */).flags&opMutates != 0

		unrecordable := c.unrepeatable || c.reply.Len()-c.replyStart > maxRecordedBytes40
		if unrecordable && truncated == nil && !c.tx.ReadOnly() {
			recordable := c.reply.Bytes()[c.replyStart:resultAt]
			truncated = truncatedReply(recordable, countAt-c.replyStart, done, op)
		}
	}
	c.reply.PutUint32(c.replyStart, uint32(status))
	c.reply.PutUint32(countAt, done)

	switch {
	case !mutated:
		return nil
	case truncated != nil:
		return truncated
	}
	return c.reply.Bytes()[c.replyStart:]
}

// truncatedReply returns the reply for a retransmission if the result of op cannot be recorded: a
// copy of prefix, which is the reply up to that result, and then a failure of op. count is the
// number of results including that failure, and countAt is the offset of that number in prefix.
func truncatedReply(prefix []byte, countAt int, count, op uint32) []byte {
	e := xdr.NewEncoder(nil)
	e.Raw(prefix)
	failOp(e, op, nfsstatus.ErrResource)

	e.PutUint32(0, uint32(nfsstatus.ErrResource)) // the status of the compound
	e.PutUint32(countAt, count)
	return e.Bytes()
}

// status40 replaces the statuses that later minor versions introduced.
func status40(status nfsstatus.Status) nfsstatus.Status {
	switch status {
	case nfsstatus.ErrWrongType:
		return nfsstatus.ErrInval
	case nfsstatus.ErrRepTooBig:
		return nfsstatus.ErrResource
	}
	return status
}

// secinfo keeps the current filehandle, which later versions consume (RFC 7530 section 16.31.4).
func (v *compound40) secinfo(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	cur := v.c.cur
	status := run(v.c)
	v.c.cur = cur
	return status
}

// putFH is PUTFH. A handle that is no longer valid is accepted for releasing a client's state (see
// resolveHeld), but in NFSv4.0 only a later operation names that client.
func (v *compound40) putFH(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	status := run(c)
	if status == nfsstatus.OK || c.tx.ReadOnly() {
		return status
	}

	// If the first operation with a stateid releases state, PUTFH is tried again for its client.
	walk(c.req, func(_ uint32, info *opInfo, args *opArgs) bool {
		if info.flags&opNamesState == 0 {
			return true
		}
		if id, _, ok := v.ids().unseal(args.stateid); ok && info.flags&opReleases != 0 {
			c.client = id
			status = run(c)
		}
		return false
	})
	return status
}
