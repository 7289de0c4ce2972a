package nfs4

import (
	"encoding/binary"
	"hash/crc32"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// opSequence is SEQUENCE (RFC 8881 section 18.46). In apply, it asks the tables whether the
// compound is a retry. On a read-only Tx it leaves the slot alone: the Leader has already checked
// the sequence number, and running a read twice is harmless.
func opSequence(c *compound) nfsstatus.Status {
	c.seq = c.args.seq
	seq := &c.seq
	info, status := c.program.sessions.Session(seq.session)
	if status != nfsstatus.OK {
		return status
	}
	if seq.slot >= info.Fore.MaxRequests {
		return nfsstatus.ErrBadSlot
	}
	if c.opCount > info.Fore.MaxOps {
		return nfsstatus.ErrTooManyOps
	}
	if len(c.req.Call.Args) > int(info.Fore.MaxRequest) {
		return nfsstatus.ErrReqTooBig
	}

	if !c.tx.ReadOnly() {
		c.reinstate(info.Client)
		c.requestFingerprint = c.fingerprint()
		sessions := c.program.sessions
		verdict, reply, status := sessions.BeginMutating(seq.session, seq.slot, seq.seqid, c.requestFingerprint)
		if status == nfsstatus.ErrRetryUncachedRep && !c.program.Mutates(c.req) {
			// This is a courtesy client's read. Its retry bypasses the log and is executed.
			return nfsstatus.ErrDelay
		}
		if status != nfsstatus.OK {
			return status
		}
		if verdict == state.Replay {
			c.isReplay = true
			c.cachedReply = reply
			return nfsstatus.OK
		}
		c.recordsReply = true
	} else if c.req.Bypass {
		c.beginBypass()
	}

	c.inSession = true
	c.client = info.Client
	c.fromMachine = info.Protected && info.Principal == c.principal()
	c.acceptsCallbacks = info.Flags&state.SessionBackChan != 0 && c.notes.SeqFlags&state.StatusCBPathDown == 0
	c.tx.SetClient(uint64(info.Client))
	c.maxReplyBytes, c.limitedByCache = seq.replyLimit(&info.Fore)

	lastSlot := info.Fore.MaxRequests - 1
	c.reply.Fixed(seq.session[:])
	c.reply.Uint32(seq.seqid)
	c.reply.Uint32(seq.slot)
	c.reply.Uint32(lastSlot) // sr_highest_slotid
	c.reply.Uint32(lastSlot) // sr_target_highest_slotid
	c.reply.Uint32(c.notes.SeqFlags | c.program.table.Delegations.StatusFlags(info.Client))
	return nfsstatus.OK
}

// refreshFlags updates the status flags in a replayed reply, to report state that the client has
// lost since the reply was recorded (RFC 8881 section 2.10.6.1.1). The reply renews the lease, so
// the client would otherwise keep trusting its locks.
func (c *compound) refreshFlags() {
	d := xdr.NewDecoder(c.cachedReply)
	d.Uint32() // status
	d.Opaque(maxTagBytes)
	d.Fixed(sequenceResultBytes - 3*wordBytes) // everything except the status, tag length and flags

	flagsAt := c.reply.Len() - d.Remaining()
	flags := d.Uint32()
	if d.Err() == nil {
		c.reply.PutUint32(flagsAt, flags|c.program.table.Delegations.StatusFlags(c.seq.session.Client()))
	}
}

// replyLimit returns the maximum size of COMPOUND4res in a session, and whether that limit comes
// from the reply cache (RFC 8881 section 2.10.6.4).
func (s *sequenceArgs) replyLimit(fore *state.ChannelAttrs) (limit int, cache bool) {
	limit = int(fore.MaxResponse)
	cache = s.cacheThis && fore.MaxCached < fore.MaxResponse
	if cache {
		limit = int(fore.MaxCached)
	}
	return limit - rpcReplyBytes - replySlack, cache
}

const (
	// fingerprintBytes is the number of bytes after SEQUENCE that the fingerprint covers. A typical
	// request fits entirely.
	fingerprintBytes = 512
	// writeArgsBytes is the size of the fields that precede a WRITE's data: opcode, stateid,
	// offset, stability and length.
	writeArgsBytes = 4 + 16 + 8 + 4 + 4
)

// fingerprint returns a digest of the parts of a request that are the same in every transmission.
// It distinguishes a retry from a different request that wrongly reuses the sequence number (RFC
// 8881 section 2.10.6.1.3.1). It excludes SEQUENCE, because sa_highest_slotid may change, and WRITE
// data, because a client may resend pages that an application has since modified. The result is
// never 0, which matches anything.
func (c *compound) fingerprint() uint32 {
	rest := c.decoder.Rest()
	fixed := &c.fingerprintBuf
	binary.BigEndian.PutUint32(fixed[0:], c.opCount)
	binary.BigEndian.PutUint32(fixed[4:], uint32(len(rest)))
	user, _ := c.req.Call.Auth.Caller()
	binary.BigEndian.PutUint32(fixed[8:], user)

	covered := min(len(rest), fingerprintBytes)
	writeAt := writeOffset(rest)
	if covered >= writeAt+writeArgsBytes && binary.BigEndian.Uint32(rest[writeAt:]) == opnumWrite {
		covered = writeAt + writeArgsBytes
	}

	sum := crc32.Checksum(fixed[:], fingerprintTable)
	sum = crc32.Update(sum, fingerprintTable, rest[:covered])
	return max(sum, 1)
}

// writeOffset returns the offset in rest at which a typical WRITE starts, after PUTFH and its
// handle. rest holds the operations that follow SEQUENCE.
func writeOffset(rest []byte) int {
	const opcodeBytes, lengthBytes = 4, 4
	if len(rest) < opcodeBytes+lengthBytes {
		return opcodeBytes + lengthBytes
	}

	// The length has not been validated. Capping it does no harm, because the fingerprint ends
	// there.
	handleBytes := min(binary.BigEndian.Uint32(rest[opcodeBytes:]), fingerprintBytes)
	return opcodeBytes + opaqueBytes(int(handleBytes))
}

var fingerprintTable = crc32.MakeTable(crc32.Castagnoli)

// opCreateSession is CREATE_SESSION (RFC 8881 section 18.36). Retries are recognized by
// csa_sequence. The whole result is recorded, even if it is an error.
func opCreateSession(c *compound) nfsstatus.Status {
	create := &c.args.createSession
	id := locks.ClientID(c.args.clientID)
	if status := c.checkMachine(id); status != nfsstatus.OK {
		return status
	}

	verdict, recorded, status := c.program.sessions.BeginCreateSession(id, create.sequence)
	if status != nfsstatus.OK {
		return status
	}

	// After NFS4ERR_TOOSMALL the client may use the next sequence number, as the RFC specifies, or
	// the same one, as knfsd expects. A true retry fails in the same way when it is executed again.
	if verdict == state.Replay {
		d := xdr.NewDecoder(recorded)
		recordedStatus := nfsstatus.Status(d.Uint32())
		if recordedStatus != nfsstatus.ErrTooSmall {
			c.reply.Raw(d.Rest())
			return recordedStatus
		}
	}

	resultAt := c.reply.Len()
	status = c.createSession(id)

	// After NFS4ERR_DELAY the client retries with the same number, and must not get that status
	// again from the record.
	if status != nfsstatus.ErrDelay {
		result := binary.BigEndian.AppendUint32(nil, uint32(status))
		result = append(result, c.reply.Bytes()[resultAt:]...)
		c.program.sessions.RecordCreateSession(&c.kv, id, create.sequence, result)
	}
	return status
}

// createSession executes a CREATE_SESSION that is not a retry, and appends its result.
func (c *compound) createSession(id locks.ClientID) nfsstatus.Status {
	const knownFlags = state.SessionPersist | state.SessionBackChan | state.SessionRDMA
	create := &c.args.createSession
	if create.flags&^uint32(knownFlags) != 0 {
		return nfsstatus.ErrInval
	}

	flags := create.flags
	if !create.sec.usable {
		flags &^= state.SessionBackChan // none of the offered flavors is usable for callbacks
	}
	args := state.CreateSessionArgs{
		Client:    id,
		Principal: c.principal(),
		Flags:     flags,
		Fore:      create.fore,
		Back:      create.back,
		CBProgram: create.cbProgram,
		CBSec:     create.sec.encode(c.minor),
	}

	c.reinstate(id)
	res, status := c.program.sessions.CreateSession(&c.kv, &args)
	for status == nfsstatus.ErrNoSpace {
		if evicted := c.evictCourtesyClient(); !evicted {
			break
		}
		res, status = c.program.sessions.CreateSession(&c.kv, &args)
	}
	if status != nfsstatus.OK {
		return status
	}

	c.addDropResult(&res.Dropped)
	if leader := c.program.leader.Load(); leader != nil {
		leader.recordNewSession(res.Session)
		replacedClient := res.Replacement.Owner != ""
		if replacedClient {
			leader.recordReplacement(&res.Replacement, c.tx.Now())
		}
	}

	c.reply.Fixed(res.Session[:])
	c.reply.Uint32(create.sequence)
	c.reply.Uint32(res.Flags)
	encodeChannel(c.reply, &res.Fore)
	encodeChannel(c.reply, &res.Back)
	return nfsstatus.OK
}

// encodeChannel appends a channel_attrs4 (RFC 8881 section 18.36.1).
func encodeChannel(e *xdr.Encoder, channel *state.ChannelAttrs) {
	e.Uint32(channel.HeaderPad)
	e.Uint32(channel.MaxRequest)
	e.Uint32(channel.MaxResponse)
	e.Uint32(channel.MaxCached)
	e.Uint32(channel.MaxOps)
	e.Uint32(channel.MaxRequests)
	e.Uint32(0) // ca_rdma_ird, an empty list
}

// encode returns the callback security as stored in the tables: the minor version for callbacks,
// the flavor, and the body of the credential.
func (s *callbackSec) encode(minor uint32) []byte {
	b := binary.BigEndian.AppendUint32(nil, minor)
	b = binary.BigEndian.AppendUint32(b, s.flavor)
	return append(b, s.sys...)
}

// decodeCallbackSec is the inverse of encode. It returns the credential to use in callbacks (RFC
// 8881 section 2.10.8.3).
func decodeCallbackSec(sec []byte) (minor uint32, auth rpc.Auth) {
	d := xdr.NewDecoder(sec)
	minor = d.Uint32()
	auth.Flavor = d.Uint32()
	if auth.Flavor != rpc.AuthSys {
		return minor, auth
	}

	d.Uint32() // stamp
	auth.Machine = d.String(maxMachineNameBytes)
	auth.UID = d.Uint32()
	auth.GID = d.Uint32()
	for range d.Count(maxAuthSysGroups, wordBytes) {
		auth.Groups = append(auth.Groups, d.Uint32())
	}
	return minor, auth
}

// addDropResult records the closed files and woken waiters that result from dropping state. finish
// deals with them at the end of the compound.
func (c *compound) addDropResult(dropped *locks.DropResult) {
	c.closedFiles = append(c.closedFiles, dropped.Closed...)
	c.waitersToNotify = append(c.waitersToNotify, dropped.Notify...)
}

// opDestroySession is DESTROY_SESSION (RFC 8881 section 18.37). If it destroys the compound's own
// session, it must be the last operation.
func opDestroySession(c *compound) nfsstatus.Status {
	ownSession := c.inSession && c.args.session == c.seq.session
	lastOp := c.decoder.Remaining() == 0
	if ownSession && !lastOp {
		return nfsstatus.ErrNotOnlyOp
	}
	if status := c.checkMachine(c.args.session.Client()); status != nfsstatus.OK {
		return status
	}
	return c.program.sessions.DestroySession(&c.kv, c.args.session)
}

// Directions of BIND_CONN_TO_SESSION (RFC 8881 section 18.34.1).
const (
	bindFore       = 1
	bindBack       = 2
	bindForeOrBoth = 3
	bindBackOrBoth = 7
)

// opBindConn is BIND_CONN_TO_SESSION (RFC 8881 section 18.34). The Leader does the actual binding,
// because connections are not part of the replicated state. Every connection may carry both
// channels.
func opBindConn(c *compound) nfsstatus.Status {
	if _, status := c.program.sessions.Session(c.args.session); status != nfsstatus.OK {
		return status
	}

	const both = 3 // CDFS4_BOTH
	granted := uint32(both)
	if asked := c.args.count; asked == bindFore || asked == bindBack {
		granted = asked
	}

	c.reply.Fixed(c.args.session[:])
	c.reply.Uint32(granted)
	c.reply.Bool(false) // RDMA mode
	return nfsstatus.OK
}

// opBackchannelCtl is BACKCHANNEL_CTL (RFC 8881 section 18.33).
func opBackchannelCtl(c *compound) nfsstatus.Status {
	sec := &c.args.createSession.sec
	if sec.offered && !sec.usable {
		return nfsstatus.ErrInval
	}
	return c.program.sessions.SetBackChannel(&c.kv, c.seq.session, c.args.createSession.cbProgram, sec.encode(c.minor))
}
