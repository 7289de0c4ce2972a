package nfs4

import (
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
)

// Summary holds the information that the leader needs about a compound before it is executed. The
// compound is decoded once to fill it. A Summary aliases the request's record. The zero value
// describes a call that is not a compound, for which all methods that take a Summary do nothing.
type Summary struct {
	// Mutates is set if Execute may reach an operation that can change state.
	Mutates bool
	// Unlogged is set if the compound's only such operation is an OPEN or a CLOSE that the leader
	// may be able to answer from its memory. It is then tried on a read-only Tx first, and proposed
	// only if that sets volume.Request.NeedsLog.
	Unlogged bool
	// Operation is the number of the compound's main operation, for statistics.
	Operation uint32
	// Target is the file of the main operation, with the bytes of all READs and WRITEs.
	Target volume.Target
	// Scope holds the exports of the compound's file handles. It is valid only if Scoped is true.
	// Scoped is false if the compound can reach other exports through the pseudo file system.
	Scope  volume.Scope
	Scoped bool

	// Bulk is the part of the arguments that can go into a pack (see volume.BulkOf), if the main
	// operation is a WRITE.
	Bulk volume.Span

	// Notes is filled in as the leader prepares the request.
	Notes Notes

	// decoded holds the operations of a mutating compound, for the leader's several looks at it.
	decoded *walker
	first   firstOp
	// v40 is nil unless the compound names an NFSv4.0 client or stateid, or sets a client ID.
	v40 *summary40
	// ownerAttrs holds the attribute lists in the request that set users or groups.
	ownerAttrs []fattr
	// askedAttrs holds the attributes that the compound reads or compares, and repliesNames is set
	// if they have users or groups by name.
	askedAttrs   bitmap
	repliesNames bool
	// opensToRead is set if the main operation is an OPEN without write access. open then
	// describes its file, and wantsDelegation is set if it asks for a delegation.
	opensToRead     bool
	open            openHistoryKey
	wantsDelegation bool
	// ordinaryOpen is set if the main operation is an OPEN with openArgs.ordinaryClaim.
	ordinaryOpen bool
	renewal      renewalNote
	// stateUses lists the stateids that may be those of unlogged opens.
	stateUses []stateUse
	firstUse  [1]stateUse // the memory of stateUses for most compounds
	// destroyedClient is the client of a DESTROY_CLIENTID.
	destroyedClient locks.ClientID
	// copyBytes is the result of LimitCopy.
	copyBytes int
	// acquires is set if an operation on a file does more than release state or accompany that.
	acquires bool
	// estimate is for Demand.
	estimate estimator
	// listsDir and cookie are for Listing.
	listsDir     bool
	listingBytes int
	cookie       uint64
}

// firstOp is the first operation of a compound, which determines the leader's admission checks.
type firstOp struct {
	op      uint32 // 0 if the compound has no valid first operation
	opCount uint32 // number of operations in the compound
	tag     []byte

	seq      sequenceArgs    // SEQUENCE
	session  state.SessionID // BIND_CONN_TO_SESSION, DESTROY_SESSION
	channels uint32          // BIND_CONN_TO_SESSION
	exchange exchangeArgs    // EXCHANGE_ID
	client   locks.ClientID  // CREATE_SESSION
}

// Decode fills s from a call to this program. It uses the same decoders as Execute, so a compound
// that it reports as read-only cannot reach a mutating operation. Malformed compounds are left for
// Execute to reject.
//
// Decode attaches s to req, so that nothing before apply decodes a mutating compound again.
func (s *Summary) Decode(req *volume.Request) {
	w := walkerPool.Get().(*walker)
	*s = Summary{}
	s.stateUses = s.firstUse[:0]
	s.fill(w, req)
	req.Decoded = s
	if s.Mutates && w.all() != nil {
		s.decoded = w
	} else {
		w.release()
	}
}

// Release recycles the memory of the decoded operations. Calling it is optional, and s stays valid.
func (s *Summary) Release() {
	if s.decoded != nil {
		s.decoded.release()
		s.decoded = nil
	}
}

// fill turns an empty s into the summary of a request, which it decodes with w.
func (s *Summary) fill(w *walker, req *volume.Request) {
	s.Scoped = true
	s.Notes.Owners.usesNames = req.Call.Auth.Principal != ""

	var current volume.Target
	brief := true // All operations so far have short results.
	w.walk(req, func(op uint32, info *opInfo, args *opArgs) bool {
		isFirst := s.first.op == 0
		if isFirst {
			s.first = firstOp{
				op:       op,
				opCount:  w.header.opCount,
				tag:      w.header.tag,
				seq:      args.seq,
				session:  args.session,
				channels: args.count,
				exchange: args.exchange,
				client:   locks.ClientID(args.clientID),
			}
		}

		switch op {
		case opnumPutFH:
			export, ok := schema.HandleExport(args.fh)
			if !ok {
				return false // Execute fails here.
			}
			s.addToScope(export)
			current = volume.TargetOf(args.fh)
		case opnumPutRootFH, opnumPutPubFH:
			current = volume.Target{}
		}

		s.recordArgs(op, args)
		s.estimate.add(op, args, current.Export)
		s.recordFlags(op, info, args)

		// A compound can bypass the log only if all operations around its OPEN or CLOSE are brief.
		readsACL := op == opnumGetAttr && args.attrMask.has(attrACL)
		briefReport := info.flags&opReports != 0 && !readsACL
		if s.Mutates {
			s.Unlogged = s.Unlogged && briefReport
			return true
		}
		s.Unlogged = brief && s.mayBypassLog(op, args)
		briefOp := op == opnumSequence || info.flags&opNavigates != 0 || briefReport
		brief = brief && briefOp

		s.recordOperation(op, info, args, current)
		if op == opnumWrite {
			s.Bulk = volume.BulkOf(req.Call.Args, args.data[:min(len(args.data), MaxIOBytes)], args.offset)
		}
		return true
	})

	s.repliesNames = s.Notes.Owners.usesNames && !s.askedAttrs.and(attrsOwners).empty()
}

// addToScope records the export of a file handle. Export 0 is the pseudo file system, from which
// any export can be reached.
func (s *Summary) addToScope(export uint32) {
	if export == 0 {
		s.Scoped = false
	} else if s.Scoped {
		s.Scoped = s.Scope.Add(export)
	}
}

// recordArgs keeps what the leader needs from the arguments of particular operations.
func (s *Summary) recordArgs(op uint32, args *opArgs) {
	switch op {
	case opnumCopy, opnumClone:
		s.recordUse(args.source.stateid, true /* checks */)
	case opnumReaddir:
		s.listsDir = true
		s.listingBytes += int(min(args.count, MaxIOBytes))
		s.cookie = max(s.cookie, args.cookie)
		s.askedAttrs = s.askedAttrs.or(args.attrMask)
	case opnumGetAttr:
		s.askedAttrs = s.askedAttrs.or(args.attrMask)
	case opnumVerify, opnumNverify:
		s.askedAttrs = s.askedAttrs.or(args.attrs.mask)
	case opnumDestroyClientID:
		s.destroyedClient = locks.ClientID(args.clientID)
	case opnumRead, opnumReadPlus:
		s.Target.Reads += min(args.count, MaxIOBytes)
	case opnumWrite:
		s.Target.Writes += uint32(min(len(args.data), MaxIOBytes))
	case opnumOpen:
		s.recordOwners(args.open.attrs)
	case opnumCreate, opnumSetattr:
		s.recordOwners(args.attrs)
	}
}

// ListingBytes returns how many bytes of directory entries the compound asks for.
func (s *Summary) ListingBytes() int { return s.listingBytes }

// recordFlags keeps what follows from the flags of an operation.
func (s *Summary) recordFlags(op uint32, info *opInfo, args *opArgs) {
	if info.flags&opLeavesExport != 0 {
		s.Scoped = false
	}
	prepares := op == opnumSequence || op == opnumPutFH
	releases := info.flags&opReleases != 0
	if !prepares && !releases {
		s.acquires = true
	}

	if info.flags&(opChecksState|opUsesState) != 0 {
		s.recordUse(args.stateid, info.flags&opChecksState != 0)
	}
	if info.flags&opV40 != 0 {
		s.record40(op, info, args)
	}
}

// mayBypassLog reports whether an operation is an OPEN or a CLOSE that may change nothing but the
// leader's unlogged opens. The leader keeps the reply of such a compound, so its other operations
// must be brief.
func (s *Summary) mayBypassLog(op uint32, args *opArgs) bool {
	inSession := s.first.op == opnumSequence
	small := s.first.opCount <= maxUnloggedOps && len(s.first.tag) <= maxUnloggedTagBytes
	if !inSession || !small {
		return false
	}

	switch op {
	case opnumOpen:
		open := &args.open
		acceptsExisting := !open.create || open.createMode == createUnchecked
		return open.deny == 0 && open.ordinaryClaim() && acceptsExisting
	case opnumClose:
		_, unlogged := args.stateid.OpenID(s.client())
		// A provisional open has not been upgraded, so its seqid is 1, or 0 for "the current one".
		mayBeProvisional := args.stateid.Seqid <= 1
		return unlogged || mayBeProvisional
	}
	return false
}

// recordUse keeps a stateid for Leader.Prepare if it has the form of an unlogged open. checks means
// that the operation only checks what the open permits.
func (s *Summary) recordUse(stateid locks.StateID, checks bool) {
	if _, ok := stateid.OpenID(s.client()); ok && !stateid.Special() {
		s.stateUses = append(s.stateUses, stateUse{stateid: stateid, onlyChecks: checks})
	}
}

// recordOperation updates the summary for one operation. It is called for each operation up to and
// including the first mutating operation. current is the last file handle in the request so far.
// The compound's main operation is its first mutating one, or else the first of those with the
// highest significance.
func (s *Summary) recordOperation(op uint32, info *opInfo, args *opArgs, current volume.Target) {
	s.Mutates = info.flags&opMutates != 0
	if s.Mutates || significance(op) > significance(s.Operation) {
		s.Operation = op
		s.Target.Export = current.Export
		s.Target.Ino = current.Ino
	}

	// An OPEN's key in the openHistory consists of its client, the preceding handle and any name.
	switch op {
	case opnumPutFH:
		s.open.ino, _ = schema.HandleInode(args.fh)
	case opnumOpen:
		s.open.client = s.client()
		s.ordinaryOpen = args.open.ordinaryClaim()
		s.opensToRead = args.open.readOnly()
		if args.open.claim == claimNull {
			s.open.name = args.open.name
		}
		s.wantsDelegation = args.open.wantsDelegation()
	}
}

// client returns the client whose session the compound uses, or 0.
func (s *Summary) client() locks.ClientID {
	if s.first.op != opnumSequence {
		return 0
	}
	return s.first.seq.session.Client()
}

// isPlainWrite reports whether the compound is known to be SEQUENCE, PUTFH, WRITE and perhaps
// GETATTR, as clients send it.
func (s *Summary) isPlainWrite() bool {
	ops := []uint32{opnumSequence, opnumPutFH, opnumWrite, opnumGetAttr}
	steps := s.decoded.all()
	if len(steps) < len(ops)-1 || len(steps) > len(ops) {
		return false
	}

	for i := range steps {
		if steps[i].op != ops[i] {
			return false
		}
	}
	return true
}

// IsWrite reports whether the compound's main operation is a WRITE.
func (s *Summary) IsWrite() bool { return s.Operation == opnumWrite }

// InSession reports whether the compound starts with SEQUENCE.
func (s *Summary) InSession() bool { return s.first.op == opnumSequence }

// UsesFiles reports whether the compound may reach an export.
func (s *Summary) UsesFiles() bool { return !s.Scoped || s.Scope != volume.Scope{} }

// OnlyReleases reports whether the compound does nothing but release opens, locks or delegations.
func (s *Summary) OnlyReleases() bool { return s.Mutates && !s.acquires }

// Listing reports whether the compound has a READDIR, and its cookie.
func (s *Summary) Listing() (cookie uint64, ok bool) { return s.cookie, s.listsDir }

// Mounts reports whether the compound is the EXCHANGE_ID or SETCLIENTID with which a mount starts.
func (s *Summary) Mounts() bool {
	return s.first.op == opnumExchangeID || s.first.op == opnumSetClientID
}

// Mutates implements volume.Program. The gateway uses a Summary instead.
func (p *Program) Mutates(req *volume.Request) bool {
	var sum Summary
	w := walkerPool.Get().(*walker)
	defer w.release()
	sum.fill(w, req)
	return sum.Mutates
}
