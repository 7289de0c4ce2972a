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
	c.seq = c.a.seq
	s := &c.seq
	info, st := c.p.sessions.Session(s.session)
	if st != nfsstatus.OK {
		return st
	}
	if s.slot >= info.Fore.MaxRequests {
		return nfsstatus.ErrBadSlot
	}
	if c.ops > info.Fore.MaxOps {
		return nfsstatus.ErrTooManyOps
	}
	if len(c.req.Call.Args) > int(info.Fore.MaxRequest) {
		return nfsstatus.ErrReqTooBig
	}
	if !c.tx.ReadOnly() {
		c.reinstate(info.Client)
		c.requestFingerprint = c.fingerprint()
		verdict, reply, st := c.p.sessions.BeginMutating(s.session, s.slot, s.seqid, c.requestFingerprint)
		if st == nfsstatus.ErrRetryUncachedRep && !c.p.Mutates(c.req) {
			return nfsstatus.ErrDelay // a courtesy client's read; its retry bypasses the log and is executed
		}
		if st != nfsstatus.OK {
			return st
		}
		if verdict == state.Replay {
			c.replay = true
			c.cachedReply = reply
			return nfsstatus.OK
		}
		c.record = true
	} else if c.req.Bypass {
		c.beginBypass()
	}
	c.inSession = true
	c.client = info.Client
	c.fromMachine = info.Protected && info.Principal == c.principal()
	c.callable = info.Flags&state.SessionBackChan != 0 && c.notes.SeqFlags&state.StatusCBPathDown == 0
	c.tx.SetClient(uint64(info.Client))
	c.limit, c.cache = s.replyLimit(&info.Fore)
	last := info.Fore.MaxRequests - 1
	c.e.Fixed(s.session[:])
	c.e.Uint32(s.seqid)
	c.e.Uint32(s.slot)
	c.e.Uint32(last) // sr_highest_slotid
	c.e.Uint32(last) // sr_target_highest_slotid
	c.e.Uint32(c.notes.SeqFlags | c.p.table.Delegations.StatusFlags(info.Client))
	return nfsstatus.OK
}

// refreshFlags updates the status flags in a replayed reply, to report state that the client has
// lost since the reply was recorded (RFC 8881 section 2.10.6.1.1). The reply renews the lease, so
// the client would otherwise keep trusting its locks.
func (c *compound) refreshFlags() {
	d := xdr.NewDecoder(c.cachedReply)
	d.Uint32()
	d.Opaque(maxTagBytes)
	d.Fixed(sequenceResultBytes - 3*4) // everything except the status, tag length and flags
	at := c.e.Len() - d.Remaining()
	if flags := d.Uint32(); d.Err() == nil {
		c.e.PutUint32(at, flags|c.p.table.Delegations.StatusFlags(c.seq.session.Client()))
	}
}

// replyLimit returns the maximum size of COMPOUND4res in a session, and whether that limit comes
// from the reply cache (RFC 8881 section 2.10.6.4).
func (s *sequenceArgs) replyLimit(fore *state.ChannelAttrs) (limit int, cache bool) {
	limit = int(fore.MaxResponse)
	cache = s.cache && fore.MaxCached < fore.MaxResponse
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
	rest := c.d.Rest()
	fixed := &c.fingerprintBuf
	binary.BigEndian.PutUint32(fixed[0:], c.ops)
	binary.BigEndian.PutUint32(fixed[4:], uint32(len(rest)))
	user, _ := c.req.Call.Auth.Caller()
	binary.BigEndian.PutUint32(fixed[8:], user)
	n := min(len(rest), fingerprintBytes)
	if at := writeOffset(rest); n >= at+writeArgsBytes && binary.BigEndian.Uint32(rest[at:]) == opnumWrite {
		n = at + writeArgsBytes
	}
	sum := crc32.Update(crc32.Checksum(fixed[:], fingerprintTable), fingerprintTable, rest[:n])
	return max(sum, 1)
}

// writeOffset returns the offset in rest at which a typical WRITE starts, after PUTFH and its
// handle. rest holds the operations that follow SEQUENCE.
func writeOffset(rest []byte) int {
	const head = 4 + 4
	if len(rest) < head {
		return head
	}
	return head + (int(min(binary.BigEndian.Uint32(rest[4:]), fingerprintBytes))+3)&^3
}

var fingerprintTable = crc32.MakeTable(crc32.Castagnoli)

// opCreateSession is CREATE_SESSION (RFC 8881 section 18.36). Retries are recognized by
// csa_sequence. The whole result is recorded, even if it is an error.
func opCreateSession(c *compound) nfsstatus.Status {
	const knownFlags = state.SessionPersist | state.SessionBackChan | state.SessionRDMA
	a := &c.a.create
	id := locks.ClientID(c.a.clientID)
	if st := c.checkMachine(id); st != nfsstatus.OK {
		return st
	}
	verdict, recorded, st := c.p.sessions.BeginCreateSession(id, a.sequence)
	if st != nfsstatus.OK {
		return st
	}
	// After NFS4ERR_TOOSMALL the client may use the next sequence number, as the RFC specifies, or
	// the same one, as knfsd expects. A true retry fails in the same way when it is executed again.
	if d := xdr.NewDecoder(recorded); verdict == state.Replay {
		if st := nfsstatus.Status(d.Uint32()); st != nfsstatus.ErrTooSmall {
			c.e.Raw(d.Rest())
			return st
		}
	}
	at := c.e.Len()
	st = nfsstatus.ErrInval
	if a.flags&^uint32(knownFlags) == 0 {
		st = c.createSession(id)
	}
	if st != nfsstatus.ErrDelay {
		result := append(binary.BigEndian.AppendUint32(nil, uint32(st)), c.e.Bytes()[at:]...)
		c.p.sessions.RecordCreateSession(&c.kv, id, a.sequence, result)
	}
	return st
}

func (c *compound) createSession(id locks.ClientID) nfsstatus.Status {
	a := &c.a.create
	flags := a.flags
	if !a.sec.usable {
		flags &^= state.SessionBackChan // none of the offered flavors is usable for callbacks
	}
	args := state.CreateSessionArgs{
		Client:    id,
		Principal: c.principal(),
		Flags:     flags,
		Fore:      a.fore,
		Back:      a.back,
		CBProgram: a.cbProgram,
		CBSec:     a.sec.encode(c.minor),
	}
	c.reinstate(id)
	res, st := c.p.sessions.CreateSession(&c.kv, &args)
	for st == nfsstatus.ErrNoSpace && c.evictCourtesyClient() {
		res, st = c.p.sessions.CreateSession(&c.kv, &args)
	}
	if st != nfsstatus.OK {
		return st
	}
	c.addDropResult(&res.Dropped)
	if f := c.p.leader.Load(); f != nil {
		f.recordNewSession(res.Session)
		if res.Replacement.Owner != "" {
			f.recordReplacement(&res.Replacement, c.tx.Now())
		}
	}
	c.e.Fixed(res.Session[:])
	c.e.Uint32(a.sequence)
	c.e.Uint32(res.Flags)
	encodeChannel(c.e, &res.Fore)
	encodeChannel(c.e, &res.Back)
	return nfsstatus.OK
}

func encodeChannel(e *xdr.Encoder, a *state.ChannelAttrs) {
	e.Uint32(a.HeaderPad)
	e.Uint32(a.MaxRequest)
	e.Uint32(a.MaxResponse)
	e.Uint32(a.MaxCached)
	e.Uint32(a.MaxOps)
	e.Uint32(a.MaxRequests)
	e.Uint32(0) // ca_rdma_ird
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
func decodeCallbackSec(sec []byte) (minor uint32, a rpc.Auth) {
	d := xdr.NewDecoder(sec)
	minor, a.Flavor = d.Uint32(), d.Uint32()
	if a.Flavor != rpc.AuthSys {
		return minor, a
	}
	d.Uint32() // stamp
	a.Machine = d.String(255)
	a.UID, a.GID = d.Uint32(), d.Uint32()
	for range d.Count(16, 4) {
		a.Groups = append(a.Groups, d.Uint32())
	}
	return minor, a
}

// addDropResult records the closed files and woken waiters that result from dropping state.
func (c *compound) addDropResult(d *locks.DropResult) {
	c.closedFiles = append(c.closedFiles, d.Closed...)
	c.notify = append(c.notify, d.Notify...)
}

// opDestroySession is DESTROY_SESSION (RFC 8881 section 18.37). If it destroys the compound's own
// session, it must be the last operation.
func opDestroySession(c *compound) nfsstatus.Status {
	if c.inSession && c.a.session == c.seq.session && c.d.Remaining() != 0 {
		return nfsstatus.ErrNotOnlyOp
	}
	if st := c.checkMachine(c.a.session.Client()); st != nfsstatus.OK {
		return st
	}
	return c.p.sessions.DestroySession(&c.kv, c.a.session)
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
	if _, st := c.p.sessions.Session(c.a.session); st != nfsstatus.OK {
		return st
	}
	const both = 3 // CDFS4_BOTH
	granted := uint32(both)
	if c.a.count == bindFore || c.a.count == bindBack {
		granted = c.a.count
	}
	c.e.Fixed(c.a.session[:])
	c.e.Uint32(granted)
	c.e.Bool(false) // RDMA mode
	return nfsstatus.OK
}

// opBackchannelCtl is BACKCHANNEL_CTL (RFC 8881 section 18.33).
func opBackchannelCtl(c *compound) nfsstatus.Status {
	sec := &c.a.create.sec
	if sec.offered && !sec.usable {
		return nfsstatus.ErrInval
	}
	return c.p.sessions.BackChannel(&c.kv, c.seq.session, c.a.create.cbProgram, sec.encode(c.minor))
}
