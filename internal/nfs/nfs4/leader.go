package nfs4

import (
	"context"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/limit"
	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// BackChannel is the Leader's view of a client connection: an identity and a way to send callbacks
// (RFC 8881 section 2.10.3.1). Implementations must be comparable. *rpc.Conn implements it.
type BackChannel interface {
	// Call calls a procedure of the client and returns its results.
	Call(ctx context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error)
}

// Leader is the leader-side half of the program. It tracks the order of requests on slots, leases,
// and the connections that carry back channels. It is created anew for each term. Its state is not
// replicated, and its decisions reach the replicas only in log entries (Notes.SeqFlags and
// commands). It is safe for concurrent use.
//
// The node calls Admit for every NFSv4 request before reading or proposing it, SeqFlags and Prepare
// after a successful Admit, DueCommands every second, and ConnClosed for each closed
// connection. It runs Run, WatchLockOffers and RunSettle for as long as it is the leader.
type Leader struct {
	program         *Program
	vol             *volume.Volume
	leases          *state.SessionTracker[BackChannel]
	waitersToNotify chan locks.Waiter
	// recallStarted is signaled when there are new delegations to recall.
	recallStarted chan struct{}
	// probeQueue holds the clients to probe for liveness.
	probeQueue chan locks.ClientID
	// delegationsEnded is signaled when delegations are returned or revoked.
	delegationsEnded wait.Changes
	// leasesEnded is signaled when the expiry of a lease may have been completed.
	leasesEnded wait.Changes
	openHistory openHistory
	rereading   rereading
	bulkChange  bulkChange
	opens       *unloggedOpens
	renewals    *renewals
	// longWaits limits the requests that wait for MaxConflictWait.
	longWaits *limit.Semaphores
	awaited   awaitedFiles
	// noDelegationsUntil is the monotonic time before which no delegation is granted; see
	// RecallAll.
	noDelegationsUntil atomic.Int64
	// offerStarted is signaled when a lock is offered to a waiter; see WatchLockOffers.
	offerStarted chan struct{}

	mu               sync.Mutex // guards the following fields
	sessions         map[state.SessionID]*leaderSession
	pendingSessions  map[locks.ClientID]pendingSession
	recallTimer      map[uint64]recallTimer // by delegation
	lastOverdueCheck int64
	silence          silence
	outdatedScan     locks.Scan
	refusals         []Refusal
	replacedOwners   []owner // owners whose records were replaced, most recent last
	probes           map[locks.ClientID]*probeState
	lockOffers       map[uint64]lockOffer
}

// leaderSession is the Leader's state for a session that it has seen.
type leaderSession struct {
	wantsBackChannel bool
	fore             state.ChannelAttrs
	back             backSlot
	conns            sessionConns
	machineCred      *state.Principal // nil without state protection
}

// hasStateProtection reports whether the session's client has a machine credential (SP4_MACH_CRED).
func (s *leaderSession) hasStateProtection() bool { return s.machineCred != nil }

// sequenceResultBytes is the size of a COMPOUND4res that ends with the SEQUENCE result, excluding
// the tag. It covers the status, tag length and result count, followed by the opcode, status,
// session ID and five more numbers.
const sequenceResultBytes = 3*4 + 2*4 + 16 + 5*4

// checkLimits checks a compound against the limits of its session. A compound that exceeds them
// must leave the slot unchanged (RFC 8881 section 18.46.3), so this check precedes the slot check.
func (s *leaderSession) checkLimits(op *firstOp, argBytes int) nfsstatus.Status {
	switch {
	case op.opCount > s.fore.MaxOps:
		return nfsstatus.ErrTooManyOps
	case argBytes > int(s.fore.MaxRequest):
		return nfsstatus.ErrReqTooBig
	}

	maxBytes, cache := op.seq.replyLimit(&s.fore)
	switch {
	case sequenceResultBytes+len(op.tag) <= maxBytes:
		return nfsstatus.OK
	case cache:
		return nfsstatus.ErrRepTooBigToCache
	}
	return nfsstatus.ErrRepTooBig
}

// pendingSession is an admitted CREATE_SESSION. RFC 8881 section 18.36.3 binds its connection to
// the new session, but the session ID is not known until the request is applied. The connection is
// therefore bound when the session is first used, or by DueCommands.
type pendingSession struct {
	conn       BackChannel
	clientAddr netip.AddrPort
	minCounter uint64           // lower bound for the session's counter
	session    *state.SessionID // set once the request is applied
}

// maxPendingSessions limits the connections tracked for sessions that have not been used yet. A
// client whose connection is not tracked binds it explicitly when it sees SEQ4_STATUS_CB_PATH_DOWN.
const maxPendingSessions = 1024

// NewLeader returns the Leader for a new term, replacing any earlier Leader of the same program.
// All leases restart. Here and in all methods, nowNS is monotonic time in nanoseconds.
func NewLeader(program *Program, vol *volume.Volume, nowNS int64) *Leader {
	leader := &Leader{
		program:          program,
		vol:              vol,
		waitersToNotify:  make(chan locks.Waiter, maxQueuedNotifications),
		recallStarted:    make(chan struct{}, 1),
		offerStarted:     make(chan struct{}, 1),
		probeQueue:       make(chan locks.ClientID, maxProbes),
		probes:           make(map[locks.ClientID]*probeState),
		lastOverdueCheck: nowNS,
		silence:          newSilence(nowNS),
		renewals:         newRenewals(program.cfg.Lease),
		longWaits:        limit.NewSemaphores(maxLongWaits),
		sessions:         make(map[state.SessionID]*leaderSession),
		pendingSessions:  make(map[locks.ClientID]pendingSession),
		lockOffers:       make(map[uint64]lockOffer),
	}
	leader.noDelegationsUntil.Store(nowNS)

	vol.View(func(tx *volume.Tx) {
		leader.opens = newUnloggedOpens(program, tx, nowNS)
		cfg := state.TrackerConfig{Lease: int64(program.cfg.Lease), Courtesy: int64(program.cfg.Courtesy)}
		leader.leases = state.NewSessionTracker[BackChannel](cfg, program.sessions.NextCounter(), nowNS)
		for _, id := range program.table.CourtesyClientIDs() {
			leader.leases.MarkLapsed(id, nowNS)
		}
		leader.sweepRenewals(tx.Version(), nowNS) // It finds the holders. No reply is held yet.
		program.leader.Store(leader)
	})
	return leader
}

// slotRecorder reads the replicated slots under the volume's lock.
type slotRecorder struct{ leader *Leader }

// Slot implements state.Recorder.
func (r slotRecorder) Slot(id state.SessionID, slot uint32) (info state.SlotInfo, status nfsstatus.Status) {
	r.leader.vol.View(func(*volume.Tx) { info, status = r.leader.program.sessions.Slot(id, slot) })
	return info, status
}

// Admit decides whether a request from conn may be executed or proposed, renews the client's lease
// and binds connections to sessions. If done is true, reply is the complete RPC record to send and
// nothing may be executed. logged indicates that the request goes through the log, which applies to
// mutating requests and to all requests for which FromCourtesyClient is true.
func (f *Leader) Admit(
	conn BackChannel, req *volume.Request, sum *Summary, logged bool, nowNS int64,
) (reply []byte, done bool) {
	if status := f.admit(conn, req, sum, logged, nowNS); status != nfsstatus.OK {
		return firstOpError(req, &sum.first, status), true
	}
	return nil, false
}

// admit implements Admit. A status other than OK is that of the compound's first operation.
func (f *Leader) admit(conn BackChannel, req *volume.Request, sum *Summary, logged bool, nowNS int64) nfsstatus.Status {
	if sum.namesV40Client() {
		return f.admit40(req, sum.v40, logged, nowNS)
	}

	op := &sum.first
	switch op.op {
	case opnumSequence:
		return f.admitSequence(req, sum, logged, nowNS)
	case opnumBindConn:
		return f.admitBindConn(conn, req, op, nowNS)
	case opnumDestroySession:
		// Only a connection of the session may destroy it. A longer compound is left for execution
		// to reject, because it does not start with SEQUENCE.
		session := f.session(op.session, nowNS)
		if session != nil && op.opCount == 1 && !session.conns.mayDestroy(req.Client) {
			return nfsstatus.ErrConnNotBound
		}
	case opnumExchangeID:
		// An update cannot replace another machine's record.
		if op.exchange.flags&exchangeUpdateConfirmed == 0 {
			return f.admitOwner(req, &op.exchange, nowNS)
		}
	case opnumCreateSession:
		if f.wouldReplaceLiveClient(op.client, req.Time, nowNS) {
			return nfsstatus.ErrDelay
		}
		return f.admitCreateSession(conn, req, op.client, nowNS)
	}
	return nfsstatus.OK
}

// admitSequence checks a compound against its session and its slot, and renews the client's lease.
func (f *Leader) admitSequence(req *volume.Request, sum *Summary, logged bool, nowNS int64) nfsstatus.Status {
	op := &sum.first
	seq := &op.seq

	session := f.session(seq.session, nowNS)
	if session != nil {
		if status := f.admitProtected(req, op, session); status != nfsstatus.OK {
			f.renewals.noteRefusal(sum.client(), nowNS)
			return status
		}
		// Without state protection, using a connection is enough to bind it.
		if !session.hasStateProtection() {
			session.conns.add(req.Client)
		}
		if status := session.checkLimits(op, len(req.Call.Args)); status != nfsstatus.OK {
			f.renewals.noteRefusal(sum.client(), nowNS)
			return status
		}
	}

	slots := slotRecorder{leader: f}
	args := state.SequenceArgs{
		Session: seq.session,
		Slot:    seq.slot,
		Highest: seq.highestSlot,
		Seq:     seq.seqid,
		XID:     req.Call.XID,
	}
	if status := f.admitSlot(session, args, req.Call.Auth.Principal, sum, logged, nowNS); status != nfsstatus.OK {
		// NFS4ERR_BADSESSION takes precedence over errors of the slot, because only that status
		// makes the client create a new session.
		if _, slotStatus := slots.Slot(seq.session, seq.slot); slotStatus == nfsstatus.ErrBadSession {
			return slotStatus
		}
		return status
	}

	f.noteSuspect(sum, nowNS)
	return nfsstatus.OK
}

// admitBindConn binds a connection to a session. It leaves an unknown session for opBindConn to
// report.
func (f *Leader) admitBindConn(conn BackChannel, req *volume.Request, op *firstOp, nowNS int64) nfsstatus.Status {
	session := f.session(op.session, nowNS)
	if session == nil {
		return nfsstatus.OK
	}
	if status := f.admitProtected(req, op, session); status != nfsstatus.OK {
		return status
	}

	session.conns.add(req.Client)

	// A new back channel can deliver the lock offers that have not reached the client.
	if op.channels != bindFore {
		f.leases.Bind(op.session, conn, nowNS)
		f.resendLockOffers(op.session.Client())
	}
	return nfsstatus.OK
}

// admitOwner delays an EXCHANGE_ID or a SETCLIENTID whose client owner belongs to another machine
// that may still be running.
func (f *Leader) admitOwner(req *volume.Request, exchange *exchangeArgs, nowNS int64) nfsstatus.Status {
	machine := state.Machine{Verifier: exchange.verifier, Addr: req.Client.String()}
	if f.ownerInUse(string(exchange.owner), machine, req.Time, nowNS) {
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// Renew renews the lease of a compound's session in advance of Admit. A client whose slots are all
// taken by delayed requests cannot send another request to renew its lease.
func (f *Leader) Renew(sum *Summary, nowNS int64) {
	if sum.InSession() && f.session(sum.first.seq.session, nowNS) != nil {
		_ = f.leases.Renew(sum.client(), nowNS, false /* logged */) // Admit reports any failure.
	}
}

// FromCourtesyClient reports whether a request comes from a courtesy client, that is, a client
// whose lease has expired. Any such request must go through the log, because that is how the client
// is reinstated.
func (f *Leader) FromCourtesyClient(sum *Summary) bool {
	switch {
	case !f.leases.AnyCourtesy():
		return false
	case sum.namesV40Client():
		return slices.ContainsFunc(f.clients40(sum.v40), f.leases.IsCourtesy)
	}
	return sum.first.op == opnumSequence && f.leases.IsCourtesy(sum.client())
}

// admitCreateSession records the connection of a CREATE_SESSION and renews the client's lease. If
// the result is not OK, the request must not be proposed.
func (f *Leader) admitCreateSession(
	conn BackChannel, req *volume.Request, id locks.ClientID, nowNS int64,
) nfsstatus.Status {
	known := false
	var next uint64
	f.vol.View(func(*volume.Tx) {
		next = f.program.sessions.NextCounter()
		// BeginCreateSession is called only to learn whether the client exists, so the sequence
		// number does not matter.
		_, _, status := f.program.sessions.BeginCreateSession(id, 0 /* seq */)
		machine, protected := f.program.sessions.MachineCredential(id)
		authorized := !protected || machine == principalOf(&req.Call.Auth)
		known = status != nfsstatus.ErrStaleClientID && authorized
	})
	if !known {
		return nfsstatus.OK // The operation itself reports the error.
	}

	if status := f.leases.Renew(id, nowNS, true /* logged */); status != nfsstatus.OK {
		return status
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	_, tracked := f.pendingSessions[id]
	hasRoom := len(f.pendingSessions) < maxPendingSessions
	if tracked || hasRoom {
		f.pendingSessions[id] = pendingSession{conn: conn, clientAddr: req.Client, minCounter: next}
	}
	return nfsstatus.OK
}

// session returns the Leader's entry for a session, or nil if the tables have no such session. On
// first use it creates the entry and binds the connection that created the session.
func (f *Leader) session(id state.SessionID, nowNS int64) *leaderSession {
	f.mu.Lock()
	session := f.sessions[id]
	f.mu.Unlock()
	if session != nil {
		return session
	}

	var info state.SessionInfo
	var status nfsstatus.Status
	f.vol.View(func(*volume.Tx) { info, status = f.program.sessions.Session(id) })
	if status != nfsstatus.OK {
		return nil
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if existing := f.sessions[id]; existing != nil {
		return existing // Another request has created it meanwhile.
	}

	session = &leaderSession{
		wantsBackChannel: info.Flags&state.SessionBackChan != 0,
		fore:             info.Fore,
		back:             backSlot{busy: make(chan struct{}, 1)},
	}
	if info.Protected {
		session.machineCred = new(info.Principal)
	}
	session.back.lastSeq.Store(info.CBSeq)
	f.sessions[id] = session

	// The second half of a session ID is a counter. If it is below pending.minCounter, the session
	// is older than the pending CREATE_SESSION, and that request's connection is not this
	// session's.
	counter := binary.BigEndian.Uint64(id[8:])
	if pending, ok := f.pendingSessions[info.Client]; ok && counter >= pending.minCounter {
		delete(f.pendingSessions, info.Client)
		session.conns.add(pending.clientAddr)
		session.back.seqIsExact = true // no earlier leader has sent callbacks on it
		if session.wantsBackChannel {
			f.leases.Bind(id, pending.conn, nowNS)
		}
	}
	return session
}

// firstOpError returns the complete reply record for a compound whose first operation, such as
// SEQUENCE or CREATE_SESSION, failed.
func firstOpError(req *volume.Request, op *firstOp, status nfsstatus.Status) []byte {
	e := xdr.NewEncoder(make([]byte, 0, 64+len(op.tag)))
	rpc.AppendAccepted(e, req.Call.XID, rpc.Success)
	failFirstOp(e, op.tag, op.op, status)
	return e.Bytes()
}

// failFirstOp appends the COMPOUND4res of a compound whose first operation failed.
func failFirstOp(e *xdr.Encoder, tag []byte, op uint32, status nfsstatus.Status) {
	e.Uint32(uint32(status))
	e.Opaque(tag)
	e.Uint32(1) // the number of results
	failOp(e, op, status)
}

// failOp appends the nfs_resop4 of an operation that failed.
func failOp(e *xdr.Encoder, op uint32, status nfsstatus.Status) {
	e.Uint32(op)
	e.Uint32(uint32(status))
	if op == opnumSetattr { // SETATTR4res includes attrsset regardless of the status
		bitmap{}.encode(e)
	}
}

// SeqFlags returns sr_status_flags for the reply to an admitted request (RFC 8881 section 18.46.3).
// The caller stores it in Notes.SeqFlags. A back channel lost in a failover is reported as down,
// never as faulty: a client binds a new connection in the first case but discards its session in
// the second.
func (f *Leader) SeqFlags(sum *Summary) uint32 {
	op := &sum.first
	if op.op != opnumSequence {
		return 0
	}

	f.mu.Lock()
	session := f.sessions[op.seq.session]
	f.mu.Unlock()
	if session == nil {
		return 0
	}
	return f.leases.StatusFlags(op.seq.session, session.wantsBackChannel)
}

// DueCommands returns the command payloads (Program.Command) to propose for clients whose leases
// have expired, for delegations that were not returned, and for waiters that have not claimed an
// offered lock. It also removes sessions that no longer exist. If a command is lost, a later call
// returns it again. Once a client's expiry has been returned, its requests get NFS4ERR_DELAY.
// DueCommands also sends the replies of HoldRenewal that are due.
func (f *Leader) DueCommands(nowNS int64) [][]byte {
	f.bindCreated(nowNS)

	// Requests that prepare40 holds back check again, because their client may be gone by now.
	defer f.leasesEnded.Signal()

	var commands [][]byte
	var replies []heldRenewal
	f.vol.View(func(tx *volume.Tx) {
		for _, end := range f.leases.Expired(f.program.sessions, nowNS) {
			kind := byte(commandExpire)
			if end.Lapse {
				kind = commandLapse
			}
			commands = append(commands, clientCommand(kind, end.Client))
		}
		f.opens.pruneSlots(f.program.sessions, nowNS)

		f.mu.Lock()
		defer f.mu.Unlock()
		commands = append(commands, f.checkLockOffers(nowNS)...)
		commands = append(commands, f.overdueCommands(nowNS)...)
		commands = append(commands, f.outdatedCommands(tx)...)
		commands = append(commands, f.silenceCommands(tx.Version(), nowNS)...)
		replies = f.sweepRenewals(tx.Version(), nowNS)
		if command := f.callbackSeqCommand(); command != nil {
			commands = append(commands, command)
		}

		for id := range f.sessions {
			if _, status := f.program.sessions.Session(id); status != nfsstatus.OK {
				delete(f.sessions, id)
			}
		}
		maps.DeleteFunc(f.probes, func(_ locks.ClientID, probe *probeState) bool {
			return !probe.pending && nowNS-probe.startedAt >= probeFailureTTL
		})
	})

	sendHeld(replies)
	return commands
}

// ConnClosed removes the state of a closed connection.
func (f *Leader) ConnClosed(conn BackChannel) {
	f.leases.Unbind(conn)

	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.pendingSessions, func(_ locks.ClientID, pending pendingSession) bool {
		return pending.conn == conn
	})
}
