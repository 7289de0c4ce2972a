package nfs4

import (
	"context"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/volume/schema"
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
// after a successful Admit, Expired every few seconds, and ConnClosed for each closed connection.
// It runs Run, WatchOffers and RunSettle for as long as it is the leader.
type Leader struct {
	p      *Program
	v      *volume.Volume
	leases *state.SessionTracker[BackChannel]
	notify chan locks.Waiter
	// recalls is signaled when there are new delegations to recall.
	recalls chan struct{}
	// probeQueue holds the clients to probe for liveness.
	probeQueue chan locks.ClientID
	// returns is signaled when delegations are returned or revoked.
	returns wait.Changes
	// leasesEnded is signaled when the expiry of a lease may have been completed.
	leasesEnded wait.Changes
	openHistory openHistory
	opens       *unloggedOpens
	// holdUntil is the monotonic time before which no delegation is granted; see RecallAll.
	holdUntil atomic.Int64
	// offerStarted is signaled when a lock is offered to a waiter; see WatchOffers.
	offerStarted chan struct{}

	mu               sync.Mutex // guards the following fields
	sessions         map[state.SessionID]*leaderSession
	pendingSessions  map[locks.ClientID]pendingSession
	recallTimer      map[uint64]recallTimer // by delegation
	lastOverdueCheck int64
	checkedHandles   *schema.Handles // under which no delegation's handle was stale
	refusals         []Refusal
	owners           []owner // owners whose records were replaced, most recent last
	probes           map[locks.ClientID]*probeState
	offers           map[uint64]lockOffer
}

// leaderSession is the Leader's state for a session that it has seen.
type leaderSession struct {
	wantsBack bool
	fore      state.ChannelAttrs
	back      backSlot
	users     sessionConns
	machine   *state.Principal // nil without state protection
}

// sequenceResultBytes is the size of a COMPOUND4res that ends with the SEQUENCE result, excluding
// the tag. It covers the status, tag length and result count, followed by the opcode, status,
// session ID and five more numbers.
const sequenceResultBytes = 3*4 + 2*4 + 16 + 5*4

// fits checks a compound against the limits of its session. A compound that exceeds them must leave
// the slot unchanged (RFC 8881 section 18.46.3), so this check precedes the slot check.
func (s *leaderSession) fits(op *firstOp, argBytes int) nfsstatus.Status {
	switch {
	case op.ops > s.fore.MaxOps:
		return nfsstatus.ErrTooManyOps
	case argBytes > int(s.fore.MaxRequest):
		return nfsstatus.ErrReqTooBig
	}
	switch limit, cache := op.seq.replyLimit(&s.fore); {
	case sequenceResultBytes+len(op.tag) <= limit:
		return nfsstatus.OK
	case cache:
		return nfsstatus.ErrRepTooBigToCache
	}
	return nfsstatus.ErrRepTooBig
}

// pendingSession is an admitted CREATE_SESSION. RFC 8881 section 18.36.3 binds its connection to
// the new session, but the session ID is not known until the request is applied. The connection is
// therefore bound when the session is first used, or by Expired.
type pendingSession struct {
	conn    BackChannel
	from    netip.AddrPort
	next    uint64           // lower bound for the session's counter
	session *state.SessionID // set once the request is applied
}

// maxPendingSessions limits the connections tracked for sessions that have not been used yet. A
// client whose connection is not tracked binds it explicitly when it sees SEQ4_STATUS_CB_PATH_DOWN.
const maxPendingSessions = 1024

// NewLeader returns the Leader for a new term, replacing any earlier Leader of the same program.
// All leases restart. Here and in all methods, nowNS is monotonic time in nanoseconds.
func NewLeader(p *Program, v *volume.Volume, nowNS int64) *Leader {
	f := &Leader{
		p:                p,
		v:                v,
		notify:           make(chan locks.Waiter, notifyQueue),
		recalls:          make(chan struct{}, 1),
		offerStarted:     make(chan struct{}, 1),
		probeQueue:       make(chan locks.ClientID, maxProbes),
		probes:           make(map[locks.ClientID]*probeState),
		lastOverdueCheck: nowNS,
		sessions:         make(map[state.SessionID]*leaderSession),
		pendingSessions:  make(map[locks.ClientID]pendingSession),
		offers:           make(map[uint64]lockOffer),
	}
	f.holdUntil.Store(nowNS)
	v.View(func(tx *volume.Tx) {
		f.opens = newUnloggedOpens(p, tx, nowNS)
		f.leases = state.NewSessionTracker[BackChannel](state.TrackerConfig{Lease: int64(p.cfg.Lease), Courtesy: int64(p.cfg.Courtesy)}, p.sessions.NextCounter(), nowNS)
		for _, id := range p.table.CourtesyClientIDs() {
			f.leases.MarkLapsed(id, nowNS)
		}
		p.leader.Store(f)
	})
	return f
}

// slotRecorder reads the replicated slots under the volume's lock.
type slotRecorder struct{ f *Leader }

func (r slotRecorder) Slot(id state.SessionID, slot uint32) (info state.SlotInfo, st nfsstatus.Status) {
	r.f.v.View(func(*volume.Tx) { info, st = r.f.p.sessions.Slot(id, slot) })
	return info, st
}

// Admit decides whether a request from conn may be executed or proposed, renews the client's lease
// and binds connections to sessions. If done is true, reply is the complete RPC record to send and
// nothing may be executed. logged indicates that the request goes through the log, which applies to
// mutating requests and to all requests for which Silent is true.
func (f *Leader) Admit(conn BackChannel, req *volume.Request, sum *Summary, logged bool, nowNS int64) (reply []byte, done bool) {
	op := &sum.first
	if sum.v40 != nil {
		if st := f.admit40(req, sum.v40, logged, nowNS); st != nfsstatus.OK {
			return firstOpError(req, op, st), true
		}
		return nil, false
	}
	switch op.op {
	case opnumSequence:
		s := &op.seq
		if known := f.session(s.session, nowNS); known != nil {
			if st := f.admitProtected(req, op, known); st != nfsstatus.OK {
				return firstOpError(req, op, st), true
			}
			if known.machine == nil {
				known.users.add(req.Client)
			}
			if st := known.fits(op, len(req.Call.Args)); st != nfsstatus.OK {
				return firstOpError(req, op, st), true
			}
		}
		args := state.SequenceArgs{Session: s.session, Slot: s.slot, Highest: s.highest, Seq: s.seqid}
		if st := f.leases.Admit(slotRecorder{f}, args, nowNS, sum.Mutates, logged); st != nfsstatus.OK {
			if _, gone := (slotRecorder{f}).Slot(s.session, s.slot); gone == nfsstatus.ErrBadSession {
				st = gone // takes precedence over slot errors: only this status makes the client create a new session
			}
			return firstOpError(req, op, st), true
		}
		f.noteUse(sum, nowNS)
	case opnumBindConn:
		known := f.session(op.session, nowNS)
		if known == nil {
			break
		}
		if st := f.admitProtected(req, op, known); st != nfsstatus.OK {
			return firstOpError(req, op, st), true
		}
		known.users.add(req.Client)
		if op.channels != bindFore {
			f.leases.Bind(op.session, conn, nowNS)
			f.resendOffers(op.session.Client())
		}
	case opnumDestroySession:
		if known := f.session(op.session, nowNS); known != nil && op.ops == 1 && !known.users.has(req.Client) {
			return firstOpError(req, op, nfsstatus.ErrConnNotBound), true
		}
	case opnumExchangeID:
		if x := &op.exchange; x.flags&exchangeUpdateConfirmed == 0 && f.ownerInUse(string(x.owner), state.Machine{Verifier: x.verifier, Addr: req.Client.String()}, req.Time, nowNS) {
			return firstOpError(req, op, nfsstatus.ErrDelay), true
		}
	case opnumCreateSession:
		if f.wouldReplaceLiveClient(op.client, req.Time, nowNS) {
			return firstOpError(req, op, nfsstatus.ErrDelay), true
		}
		if st := f.admitCreateSession(conn, req, op.client, nowNS); st != nfsstatus.OK {
			return firstOpError(req, op, st), true
		}
	}
	return nil, false
}

// Renew renews the lease of a compound's session in advance of Admit. A client whose slots are all
// taken by delayed requests cannot do that itself.
func (f *Leader) Renew(sum *Summary, nowNS int64) {
	if sum.InSession() && f.session(sum.first.seq.session, nowNS) != nil {
		f.leases.Renew(sum.client(), nowNS, false) // Admit reports any failure
	}
}

// FromCourtesyClient reports whether a request comes from a courtesy client, that is, a client
// whose lease has expired. Any such request must go through the log, because that is how the client
// is reinstated.
func (f *Leader) FromCourtesyClient(sum *Summary) bool {
	switch {
	case !f.leases.AnyCourtesy():
		return false
	case sum.v40 != nil:
		return slices.ContainsFunc(f.clients40(sum.v40), f.leases.IsCourtesy)
	}
	return sum.first.op == opnumSequence && f.leases.IsCourtesy(sum.client())
}

// admitCreateSession records the connection of a CREATE_SESSION and renews the client's lease. If
// the result is not OK, the request must not be proposed.
func (f *Leader) admitCreateSession(conn BackChannel, req *volume.Request, id locks.ClientID, nowNS int64) nfsstatus.Status {
	known := false
	var next uint64
	f.v.View(func(*volume.Tx) {
		next = f.p.sessions.NextCounter()
		_, _, st := f.p.sessions.BeginCreateSession(id, 0)
		machine, protected := f.p.sessions.MachineCredential(id)
		known = st != nfsstatus.ErrStaleClientID && (!protected || machine == principalOf(&req.Call.Auth))
	})
	if !known {
		return nfsstatus.OK
	}
	if st := f.leases.Renew(id, nowNS, true); st != nfsstatus.OK {
		return st
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.pendingSessions[id]; ok || len(f.pendingSessions) < maxPendingSessions {
		f.pendingSessions[id] = pendingSession{conn: conn, from: req.Client, next: next}
	}
	return nfsstatus.OK
}

// session returns the Leader's entry for a session, or nil if the tables have no such session. On
// first use it creates the entry and binds the connection that created the session.
func (f *Leader) session(id state.SessionID, nowNS int64) *leaderSession {
	f.mu.Lock()
	s := f.sessions[id]
	f.mu.Unlock()
	if s != nil {
		return s
	}
	var info state.SessionInfo
	var st nfsstatus.Status
	f.v.View(func(*volume.Tx) { info, st = f.p.sessions.Session(id) })
	if st != nfsstatus.OK {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if s = f.sessions[id]; s != nil {
		return s
	}
	s = &leaderSession{wantsBack: info.Flags&state.SessionBackChan != 0, fore: info.Fore, back: backSlot{busy: make(chan struct{}, 1)}}
	if info.Protected {
		s.machine = new(info.Principal)
	}
	s.back.last.Store(info.CBSeq)
	f.sessions[id] = s
	if c, ok := f.pendingSessions[info.Client]; ok && binary.BigEndian.Uint64(id[8:]) >= c.next {
		delete(f.pendingSessions, info.Client)
		s.users.add(c.from)
		s.back.exact = true // no earlier leader has sent callbacks on it
		if s.wantsBack {
			f.leases.Bind(id, c.conn, nowNS)
		}
	}
	return s
}

// firstOpError returns the complete reply record for a compound whose first operation, such as
// SEQUENCE or CREATE_SESSION, failed.
func firstOpError(req *volume.Request, op *firstOp, st nfsstatus.Status) []byte {
	e := xdr.NewEncoder(make([]byte, 0, 64+len(op.tag)))
	rpc.AppendAccepted(e, req.Call.XID, rpc.Success)
	failFirstOp(e, op.tag, op.op, st)
	return e.Bytes()
}

// failFirstOp appends the COMPOUND4res of a compound whose first operation failed.
func failFirstOp(e *xdr.Encoder, tag []byte, op uint32, st nfsstatus.Status) {
	e.Uint32(uint32(st))
	e.Opaque(tag)
	e.Uint32(1)
	failOp(e, op, st)
}

// failOp appends the nfs_resop4 of an operation that failed.
func failOp(e *xdr.Encoder, op uint32, st nfsstatus.Status) {
	e.Uint32(op)
	e.Uint32(uint32(st))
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
	s := f.sessions[op.seq.session]
	f.mu.Unlock()
	if s == nil {
		return 0
	}
	return f.leases.StatusFlags(op.seq.session, s.wantsBack)
}

// Expired returns the command payloads (Program.Command) to propose for clients whose leases have
// expired, for delegations that were not returned, and for waiters that have not claimed an offered
// lock. It also removes sessions that no longer exist. If a command is lost, a later call returns
// it again. Once a client's expiry has been returned, its requests get NFS4ERR_DELAY.
func (f *Leader) Expired(nowNS int64) [][]byte {
	f.bindCreated(nowNS)
	defer f.leasesEnded.Signal()
	var out [][]byte
	f.v.View(func(tx *volume.Tx) {
		for _, end := range f.leases.Expired(f.p.sessions, nowNS) {
			kind := byte(commandExpire)
			if end.Lapse {
				kind = commandLapse
			}
			out = append(out, clientCommand(kind, end.Client))
		}
		f.opens.pruneSlots(f.p.sessions, nowNS)
		f.mu.Lock()
		defer f.mu.Unlock()
		out = append(out, f.checkOffers(nowNS)...)
		out = append(out, f.overdueCommands(nowNS)...)
		out = append(out, f.outdatedCommands(tx.Handles())...)
		if command := f.callbackSeqCommand(); command != nil {
			out = append(out, command)
		}
		for id := range f.sessions {
			if _, st := f.p.sessions.Session(id); st != nfsstatus.OK {
				delete(f.sessions, id)
			}
		}
		maps.DeleteFunc(f.probes, func(_ locks.ClientID, a *probeState) bool { return !a.pending && nowNS-a.at >= probeFailureTTL })
	})
	return out
}

// ConnClosed removes the state of a closed connection.
func (f *Leader) ConnClosed(conn BackChannel) {
	f.leases.Unbind(conn)
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.pendingSessions, func(_ locks.ClientID, c pendingSession) bool { return c.conn == conn })
}
