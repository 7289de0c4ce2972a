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

// attrsDefined40 are the attributes that RFC 7530 defines.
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

func initOpTable40() {
	t := &opTable40
	copy(t[:], opTable[:])
	wrap := func(op uint32, flags opFlags, wrapper func(v *compound40, run func(*compound) nfsstatus.Status) nfsstatus.Status) {
		run := t[op].run
		t[op].flags |= flags
		t[op].run = func(c *compound) nfsstatus.Status { return wrapper(&c.v40, run) }
	}
	own := func(op uint32, flags opFlags, decode func(*args, *xdr.Decoder), run func(*compound) nfsstatus.Status) {
		t[op] = opInfo{name: t[op].name, flags: flags, decode: decode, run: run}
	}
	own(opnumSetClientID, opMutates, decodeSetClientID, opSetClientID)
	own(opnumConfirmClientID, opMutates|opNamesClient, decodeConfirmClientID, opConfirmClientID)
	own(opnumRenew, opNamesClient, decodeClientIDOnly, opRenew)
	own(opnumReleaseOwner, opMutates|opNamesClient, decodeReleaseOwner, opReleaseOwner)
	own(opnumOpenConfirm, opMutates|opNamesState, decodeOpenConfirm, opOpenConfirm)
	t[opnumOpen].decode = decodeOpen40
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
	wrap(opnumPutFH, 0, (*compound40).putFH)
	wrap(opnumSecinfo, 0, (*compound40).secinfo)
	for op := range t {
		// The flags that are cleared serve unlogged opens, which only sessions have.
		t[op].minor, t[op].flags = 0, t[op].flags&^(opChecksState|opUsesState)|opV40
	}
}

// run executes a compound of minor version 0 and appends COMPOUND4res.
func (v *compound40) run(tag []byte) {
	c := v.c
	if c.tx.ReadOnly() {
		v.runOps(tag)
		return
	}
	c.p.cfg.Replies.Record(c.tx, c.req, c.e, func() []byte { return v.runOps(tag) })
	c.finish()
}

// runOps is run for a request that is not a retransmission. It returns the reply for a
// retransmission, or nil if the compound can be executed again.
func (v *compound40) runOps(tag []byte) (recorded []byte) {
	c := v.c
	c.limit = maxReplyBytes40
	c.e.Uint32(uint32(nfsstatus.OK))
	c.e.Opaque(tag)
	countAt := c.e.Len()
	c.e.Uint32(0)
	st := nfsstatus.OK
	done := uint32(0)
	mutated := false
	for st == nfsstatus.OK && done < c.ops {
		at := c.e.Len()
		st = status40(c.runOp(done))
		c.e.PutUint32(at+4, uint32(st))
		done++
		op := binary.BigEndian.Uint32(c.e.Bytes()[at:])
		mutated = mutated || opOf(op, 0).flags&opMutates != 0
		// A retransmission gets the results that can be recorded, and then an error.
		if recorded == nil && !c.tx.ReadOnly() && (c.unrepeatable || c.e.Len()-c.start > maxRecordedBytes40) {
			e := xdr.NewEncoder(nil)
			e.Raw(c.e.Bytes()[c.start:at])
			failOp(e, op, nfsstatus.ErrResource)
			e.PutUint32(0, uint32(nfsstatus.ErrResource))
			e.PutUint32(countAt-c.start, done)
			recorded = e.Bytes()
		}
	}
	c.e.PutUint32(c.start, uint32(st))
	c.e.PutUint32(countAt, done)
	switch {
	case !mutated:
		return nil
	case recorded != nil:
		return recorded
	}
	return c.e.Bytes()[c.start:]
}

// status40 replaces the statuses that later minor versions introduced.
func status40(st nfsstatus.Status) nfsstatus.Status {
	switch st {
	case nfsstatus.ErrWrongType:
		return nfsstatus.ErrInval
	case nfsstatus.ErrRepTooBig:
		return nfsstatus.ErrResource
	}
	return st
}

// secinfo keeps the current filehandle, which later versions consume (RFC 7530 section 16.31.4).
func (v *compound40) secinfo(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	cur := v.c.cur
	st := run(v.c)
	v.c.cur = cur
	return st
}

// putFH lets resolveHeld know the client, which only a later operation names.
func (v *compound40) putFH(run func(*compound) nfsstatus.Status) nfsstatus.Status {
	c := v.c
	st := run(c)
	if st == nfsstatus.OK || c.tx.ReadOnly() {
		return st
	}
	walk(c.req, func(_ uint32, info *opInfo, a *args) bool {
		if info.flags&opNamesState == 0 {
			return true
		}
		if id, _, ok := v.ids().unseal(a.stateid); ok && info.flags&opReleases != 0 {
			c.client = id
			st = run(c)
		}
		return false
	})
	return st
}
