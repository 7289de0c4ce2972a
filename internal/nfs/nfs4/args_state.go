package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// sequenceArgs is SEQUENCE4args (RFC 8881 section 18.46.1).
type sequenceArgs struct {
	session     state.SessionID
	seqid       uint32
	slot        uint32
	highestSlot uint32
	cacheThis   bool
}

func (s *sequenceArgs) decode(d *xdr.Decoder) {
	s.session = decodeSessionID(d)
	s.seqid = d.Uint32()
	s.slot = d.Uint32()
	s.highestSlot = d.Uint32()
	s.cacheThis = d.Bool()
}

func decodeSequence(args *opArgs, d *xdr.Decoder) { args.seq.decode(d) }

// Values of OPEN4args (RFC 8881 section 18.16.1).
const (
	openNoCreate = 0
	openCreate   = 1

	createUnchecked   = 0
	createGuarded     = 1
	createExclusive   = 2
	createExclusive41 = 3

	claimNull         = 0
	claimPrevious     = 1
	claimDelegateCur  = 2
	claimDelegatePrev = 3
	claimFH           = 4
	claimDelegCurFH   = 5
	claimDelegPrevFH  = 6
)

// openArgs is OPEN4args. The seqid and the owner's client ID are ignored in NFSv4.1 (section
// 18.16.3).
type openArgs struct {
	access, deny uint32
	owner        []byte
	create       bool
	createMode   uint32 // createmode4
	attrs        fattr
	verifier     []byte
	claim        uint32
	name         []byte
	delegType    uint32
	delegation   locks.StateID
}

func decodeOpen(args *opArgs, d *xdr.Decoder) {
	open := &args.open
	*open = openArgs{}
	args.seqid = d.Uint32()
	open.access = d.Uint32()
	open.deny = d.Uint32()
	open.owner = args.decodeOwner(d)

	switch d.Uint32() {
	case openNoCreate:
	case openCreate:
		open.create = true
		open.decodeHow(args, d)
	default:
		d.Fail(errBadEnum)
	}

	open.claim = d.Uint32()
	switch open.claim {
	case claimNull, claimDelegatePrev:
		open.name = d.Opaque(maxNameOnWire)
	case claimPrevious:
		open.delegType = d.Uint32()
	case claimDelegateCur:
		open.delegation = decodeStateid(d)
		open.name = d.Opaque(maxNameOnWire)
	case claimFH, claimDelegPrevFH:
	case claimDelegCurFH:
		open.delegation = decodeStateid(d)
	default:
		d.Fail(errBadEnum)
	}
}

// decodeHow reads a createhow4.
func (o *openArgs) decodeHow(args *opArgs, d *xdr.Decoder) {
	o.createMode = d.Uint32()
	switch o.createMode {
	case createUnchecked, createGuarded:
		o.attrs = args.decodeFattr(d)
	case createExclusive:
		o.verifier = d.Fixed(verifierBytes)
	case createExclusive41:
		o.verifier = d.Fixed(verifierBytes)
		o.attrs = args.decodeFattr(d)
	default:
		d.Fail(errBadEnum)
	}
}

// decodeOwner reads a state_owner4. It returns the owner's name, and stores the client ID in a.
// Only NFSv4.0 uses that ID; NFSv4.1 uses the session's (RFC 8881 sections 2.4, 18.10.3 and
// 18.16.3).
func (a *opArgs) decodeOwner(d *xdr.Decoder) []byte {
	a.clientID = d.Uint64()
	return d.Opaque(maxOpaqueBytes)
}

func decodeOpenDowngrade(args *opArgs, d *xdr.Decoder) {
	args.stateid = decodeStateid(d)
	args.seqid = d.Uint32()
	args.open.access = d.Uint32()
	args.open.deny = d.Uint32()
}

func decodeClose(args *opArgs, d *xdr.Decoder) {
	args.seqid = d.Uint32()
	args.stateid = decodeStateid(d)
}

// lockArgs are the arguments of LOCK, LOCKT and LOCKU (RFC 8881 sections 18.10 to 18.12).
type lockArgs struct {
	typ      locks.LockType
	reclaim  bool
	newOwner bool
	owner    []byte
	seqid    uint32 // of a new owner, in NFSv4.0
}

// writes reports whether the lock is exclusive.
func (l *lockArgs) writes() bool { return l.typ == locks.LockWrite || l.typ == locks.LockWriteW }

func (l *lockArgs) decodeType(d *xdr.Decoder) {
	l.typ = locks.LockType(d.Uint32())
	if !l.typ.Valid() {
		d.Fail(errBadEnum)
	}
}

// decodeLock reads LOCK4args. A new lock-owner presents the stateid and seqid of its open
// (open_to_lock_owner4), and an existing one its own (exist_lock_owner4).
func decodeLock(args *opArgs, d *xdr.Decoder) {
	lock := &args.lock
	lock.decodeType(d)
	lock.reclaim = d.Bool()
	args.offset = d.Uint64()
	args.length = d.Uint64()

	lock.owner = nil
	lock.newOwner = d.Bool()
	if lock.newOwner {
		args.seqid = d.Uint32()
		args.stateid = decodeStateid(d)
		lock.seqid = d.Uint32()
		lock.owner = args.decodeOwner(d)
		return
	}

	args.stateid = decodeStateid(d)
	args.seqid = d.Uint32()
}

func decodeLockt(args *opArgs, d *xdr.Decoder) {
	args.lock.decodeType(d)
	args.offset = d.Uint64()
	args.length = d.Uint64()
	args.lock.owner = args.decodeOwner(d)
}

func decodeLocku(args *opArgs, d *xdr.Decoder) {
	args.lock.decodeType(d)
	args.seqid = d.Uint32()
	args.stateid = decodeStateid(d)
	args.offset = d.Uint64()
	args.length = d.Uint64()
}

// State protection of EXCHANGE_ID (RFC 8881 section 18.35.1).
const (
	protectNone     = 0
	protectMachCred = 1
	protectSSV      = 2
)

// exchangeArgs is EXCHANGE_ID4args.
type exchangeArgs struct {
	verifier       [8]byte
	owner          []byte
	flags          uint32
	protect        uint32
	implementation []byte // nii_name
	allow          bitmap // spo_must_allow
}

func decodeExchangeID(args *opArgs, d *xdr.Decoder) {
	exchange := &args.exchange
	*exchange = exchangeArgs{}
	copy(exchange.verifier[:], d.Fixed(verifierBytes))
	exchange.owner = d.Opaque(maxOpaqueBytes)
	exchange.flags = d.Uint32()

	exchange.protect = d.Uint32()
	switch exchange.protect {
	case protectNone:
	case protectMachCred:
		decodeBitmap(d) // spo_must_enforce
		exchange.allow = decodeBitmap(d)
	case protectSSV:
		skipSSVParams(d)
	default:
		d.Fail(errBadEnum)
	}

	const minImplIDBytes = 20
	for range d.Count(maxImplIDs, minImplIDBytes) {
		d.Opaque(maxOpaqueBytes) // nii_domain
		exchange.implementation = d.Opaque(maxOpaqueBytes)
		skipTime(d) // nii_date
	}
}

// skipSSVParams reads an ssv_sp_parms4 and discards it.
func skipSSVParams(d *xdr.Decoder) {
	decodeBitmap(d) // spo_must_enforce
	decodeBitmap(d) // spo_must_allow
	for range 2 {   // ssp_hash_algs and ssp_encr_algs
		for range d.Count(maxOIDs, wordBytes) {
			d.Opaque(maxOpaqueBytes)
		}
	}
	d.Uint32() // ssp_window
	d.Uint32() // ssp_num_gss_handles
}

// createSessionArgs is CREATE_SESSION4args (RFC 8881 section 18.36.1).
type createSessionArgs struct {
	sequence   uint32
	flags      uint32
	fore, back state.ChannelAttrs
	cbProgram  uint32
	sec        callbackSec
}

func decodeCreateSession(args *opArgs, d *xdr.Decoder) {
	create := &args.createSession
	*create = createSessionArgs{}
	args.clientID = d.Uint64()
	create.sequence = d.Uint32()
	create.flags = d.Uint32()
	create.fore = decodeChannel(d)
	create.back = decodeChannel(d)
	create.cbProgram = d.Uint32()
	create.sec.decode(d)
}

func decodeBackchannelCtl(args *opArgs, d *xdr.Decoder) {
	args.createSession.cbProgram = d.Uint32()
	args.createSession.sec.decode(d)
}

// decodeChannel reads a channel_attrs4 (RFC 8881 section 18.36.1).
func decodeChannel(d *xdr.Decoder) state.ChannelAttrs {
	channel := state.ChannelAttrs{
		HeaderPad:   d.Uint32(),
		MaxRequest:  d.Uint32(),
		MaxResponse: d.Uint32(),
		MaxCached:   d.Uint32(),
		MaxOps:      d.Uint32(),
		MaxRequests: d.Uint32(),
	}
	for range d.Count(1 /* limit */, wordBytes) {
		d.Uint32() // ca_rdma_ird
	}
	return channel
}

// callbackSec holds the first usable entry of the security parameters that the client offers for
// its back channel (callback_sec_parms4<>, RFC 8881 section 18.36.1).
type callbackSec struct {
	offered bool
	usable  bool
	flavor  uint32
	sys     []byte // the body of an AUTH_SYS credential, as encoded in a call header
}

// decode reads the whole list of security parameters, and keeps the first entry with AUTH_NONE or
// AUTH_SYS.
func (s *callbackSec) decode(d *xdr.Decoder) {
	*s = callbackSec{}
	for range d.Count(maxSecParms, wordBytes) {
		s.offered = true
		flavor := d.Uint32()
		var body []byte
		switch flavor {
		case rpc.AuthNone:
		case rpc.AuthSys:
			body = decodeAuthSys(d)
		case rpc.AuthGSS:
			// The server sends no callbacks with RPCSEC_GSS, so this entry is skipped.
			d.Uint32()               // gcbp_service
			d.Opaque(maxOpaqueBytes) // gcbp_handle_from_server
			d.Opaque(maxOpaqueBytes) // gcbp_handle_from_client
			continue
		default:
			d.Fail(errBadEnum)
			return
		}

		if !s.usable {
			s.usable = true
			s.flavor = flavor
			s.sys = body
		}
	}
}

// Limits of an authsys_parms.
const (
	maxMachineNameBytes = 255
	maxAuthSysGroups    = 16
)

// decodeAuthSys validates an authsys_parms (RFC 5531 appendix A) and returns its bytes.
func decodeAuthSys(d *xdr.Decoder) []byte {
	rest := d.Rest()
	start := d.Offset()

	d.Uint32() // stamp
	d.Opaque(maxMachineNameBytes)
	d.Uint32() // uid
	d.Uint32() // gid
	for range d.Count(maxAuthSysGroups, wordBytes) {
		d.Uint32()
	}

	if d.Err() != nil {
		return nil
	}
	return rest[:d.Offset()-start]
}

func decodeBindConn(args *opArgs, d *xdr.Decoder) {
	args.session = decodeSessionID(d)
	args.count = d.Uint32() // bctsa_dir
	switch args.count {
	case bindFore, bindBack, bindForeOrBoth, bindBackOrBoth:
	default:
		d.Fail(errBadEnum)
	}
	args.flag = d.Bool() // bctsa_use_conn_in_rdma_mode
}
