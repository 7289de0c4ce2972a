package nfs4

import (
	"context"
	"encoding/binary"
	"net/netip"
	"sync"
	"sync/atomic"

	"holdfast/internal/base/wait"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// BackChannel is a client's connection as the leader's front knows it: an identity, and the way to
// call the client back (RFC 8881 section 2.10.3.1). Implementations must be comparable; *rpc.Conn
// is one.
type BackChannel interface {
	// Call calls a procedure of the client and returns its results.
	Call(ctx context.Context, prog, vers, proc uint32, auth *rpc.Auth, args []byte) ([]byte, error)
}

// Front is what only the leader knows and decides: the order of requests on slots, leases, and
// which connections carry back channels. A new leader makes a new one; nothing in it is replicated,
// and what it decides reaches the replicas only in log entries (Request.SeqFlags, commands). Safe
// for concurrent use.
//
// The node calls Admit for every NFSv4 request before it reads or proposes, SeqFlags after a
// successful Admit, Expired every few seconds, ConnClosed for each connection that ends, and Run
// and WatchTurns for as long as it leads.
type Front struct {
	p      *Program
	v      *volume.Volume
	leases *state.Front[BackChannel]
	notify chan state.Waiter
	// recalls has an element when there is something new to recall.
	recalls chan struct{}
	// asks are clients to ask whether they are there.
	asks chan state.ClientID
	// returns tells that delegations have come back, or were revoked.
	returns *wait.Changes
	opened  opened
	// holdUntil is the monotonic time before which no delegation is granted; see RecallAll.
	holdUntil atomic.Int64
	// turnBegan has an element when a waiter has got its turn; see WatchTurns.
	turnBegan chan struct{}

	mu       sync.Mutex // guards what follows
	sessions map[state.SessionID]*frontSession
	creating map[state.ClientID]creation
	due      map[uint64]due // by delegation
	lastDue  int64
	refused  []Refused
	owners   []owner // whose records were replaced, the latest last
	asked    map[state.ClientID]*asked
	turns    map[uint64]turn
	absent   map[state.ClientID]bool // holders that were waited for in vain; see Inquiry.AskAll
	written  map[uint64]lastWrite    // by delegation
	// hasty counts down from when a holder last failed to answer CB_GETATTR in time.
	hasty int
}

// frontSession is what the front remembers of a session that it has seen.
type frontSession struct {
	wantsBack bool
	fore      state.ChannelAttrs
	back      backSlot
	users     sessionUsers
}

// sequenceResultBytes is how long a COMPOUND4res is that ends with the result of SEQUENCE, without
// the tag: status, length of the tag, count; number, status, session and five more numbers.
const sequenceResultBytes = 3*4 + 2*4 + 16 + 5*4

// fits reports whether a compound is within the limits of its session. One that is not must leave
// the slot as it is (RFC 8881 section 18.46.3), and so is refused before the slot is looked at.
func (s *frontSession) fits(op *firstOp, argBytes int) status {
	switch {
	case op.ops > s.fore.MaxOps:
		return errTooManyOps
	case argBytes > int(s.fore.MaxRequest):
		return errReqTooBig
	}
	switch limit, cache := op.seq.replyLimit(&s.fore); {
	case sequenceResultBytes+len(op.tag) <= limit:
		return statusOK
	case cache:
		return errRepTooBigToCache
	}
	return errRepTooBig
}

// creation is a CREATE_SESSION that was let through. The session's number is not known before it is
// applied; the connection is bound when the session is first used, or by Expired (RFC 8881 section
// 18.36.3: the connection of the CREATE_SESSION is bound to the session).
type creation struct {
	conn BackChannel
	from netip.AddrPort
	next uint64           // the session's counter is at least this
	made *state.SessionID // once it is applied
}

// maxCreating bounds the connections remembered for sessions not used yet; a client beyond it binds
// explicitly when it sees SEQ4_STATUS_CB_PATH_DOWN.
const maxCreating = 1024

// NewFront returns the front of a new leader, which takes over from an earlier front of the same
// program. nowNS is monotonic time, as for all methods. Leases start afresh.
func NewFront(p *Program, v *volume.Volume, nowNS int64) *Front {
	f := &Front{
		p:         p,
		v:         v,
		notify:    make(chan state.Waiter, notifyQueue),
		recalls:   make(chan struct{}, 1),
		turnBegan: make(chan struct{}, 1),
		asks:      make(chan state.ClientID, maxAsked),
		asked:     make(map[state.ClientID]*asked),
		returns:   wait.NewChanges(),
		lastDue:   nowNS,
		sessions:  make(map[state.SessionID]*frontSession),
		creating:  make(map[state.ClientID]creation),
		turns:     make(map[uint64]turn),
		absent:    make(map[state.ClientID]bool),
	}
	f.holdUntil.Store(nowNS)
	v.View(func(*volume.Tx) {
		f.leases = state.NewFront[BackChannel](state.FrontConfig{Lease: int64(p.cfg.Lease), Courtesy: int64(p.cfg.Courtesy)}, p.tables.NextCounter(), nowNS)
		for _, id := range p.tables.Courtesy() {
			f.leases.Lapsed(id, nowNS)
		}
		p.front.Store(f)
	})
	return f
}

// slotRecorder reads the replicated slots under the volume's lock.
type slotRecorder struct{ f *Front }

func (r slotRecorder) Slot(id state.SessionID, slot uint32) (info state.SlotInfo, st state.Status) {
	r.f.v.View(func(*volume.Tx) { info, st = r.f.p.tables.Slot(id, slot) })
	return info, st
}

// Admit decides whether a request from conn may be executed or proposed,
// renews the client's lease and binds connections to sessions. When done is true, reply is the
// whole RPC record to answer with and nothing may be executed. logged tells that the request goes
// through the log, as those that mutate do, and all those for which Silent is true.
func (f *Front) Admit(conn BackChannel, req *volume.Request, sum *Summary, logged bool, nowNS int64) (reply []byte, done bool) {
	op := &sum.first
	switch op.op {
	case opnumSequence:
		s := &op.seq
		if known := f.session(s.session, nowNS); known != nil {
			known.users.add(req.Client)
			if st := known.fits(op, len(req.Call.Args)); st != statusOK {
				return firstOpError(req, op, st), true
			}
		}
		args := state.SequenceArgs{Session: s.session, Slot: s.slot, Highest: s.highest, Seq: s.seqid}
		if st := f.leases.Admit(slotRecorder{f}, args, nowNS, sum.Mutates, logged); st != statusOK {
			if _, gone := (slotRecorder{f}).Slot(s.session, s.slot); gone == state.ErrBadSession {
				st = gone // whatever its slots were like: only this has the client make a new one
			}
			return firstOpError(req, op, st), true
		}
	case opnumBindConn:
		known := f.session(op.session, nowNS)
		if known == nil {
			break
		}
		if known.users.add(req.Client); op.channels != bindFore {
			f.leases.Bind(op.session, conn, nowNS)
			f.noteAbsent(op.session.Client(), false)
			f.reached(op.session.Client())
		}
	case opnumDestroySession:
		if known := f.session(op.session, nowNS); known != nil && op.ops == 1 && !known.users.has(req.Client) {
			return firstOpError(req, op, errConnNotBound), true
		}
	case opnumExchangeID:
		if x := &op.exchange; x.flags&exchangeUpdateConfirmed == 0 && f.taken(string(x.owner), state.Machine{Verifier: x.verifier, Addr: req.Client.String()}, req.Time, nowNS) {
			return firstOpError(req, op, errDelay), true
		}
	case opnumCreateSession:
		if f.takes(op.client, req.Time, nowNS) {
			return firstOpError(req, op, errDelay), true
		}
		if st := f.creatingSession(conn, req.Client, op.client, nowNS); st != statusOK {
			return firstOpError(req, op, st), true
		}
	}
	return nil, false
}

// Silent reports whether a request is one of a courtesy client, which has been silent for longer
// than its lease. It must go through the log whatever it is, as that is what ends the courtesy.
func (f *Front) Silent(sum *Summary) bool {
	return sum.first.op == opnumSequence && f.leases.AnySilent() && f.leases.Silent(sum.first.seq.session)
}

// creatingSession remembers the connection of a CREATE_SESSION and renews the client's lease. If
// the result is not OK the request must not be proposed.
func (f *Front) creatingSession(conn BackChannel, from netip.AddrPort, id state.ClientID, nowNS int64) status {
	known := false
	var next uint64
	f.v.View(func(*volume.Tx) {
		next = f.p.tables.NextCounter()
		_, _, st := f.p.tables.BeginCreateSession(id, 0)
		known = st != state.ErrStaleClientID
	})
	if !known {
		return statusOK
	}
	if st := f.leases.Renew(id, nowNS); st != statusOK {
		return st
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.creating[id]; ok || len(f.creating) < maxCreating {
		f.creating[id] = creation{conn: conn, from: from, next: next}
	}
	return statusOK
}

// session returns the front's entry for a session, made on first sight; nil if the tables have no
// such session. On first sight the connection that created the session is bound to it.
func (f *Front) session(id state.SessionID, nowNS int64) *frontSession {
	f.mu.Lock()
	s := f.sessions[id]
	f.mu.Unlock()
	if s != nil {
		return s
	}
	var info state.SessionInfo
	var st state.Status
	f.v.View(func(*volume.Tx) { info, st = f.p.tables.Session(id) })
	if st != statusOK {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if s = f.sessions[id]; s != nil {
		return s
	}
	s = &frontSession{wantsBack: info.Flags&state.SessionBackChan != 0, fore: info.Fore, back: backSlot{busy: make(chan struct{}, 1)}}
	s.back.last.Store(info.CBSeq)
	f.sessions[id] = s
	if c, ok := f.creating[info.Client]; ok && binary.BigEndian.Uint64(id[8:]) >= c.next {
		delete(f.creating, info.Client)
		s.users.add(c.from)
		s.back.exact = true // nobody else has called it
		if s.wantsBack {
			f.leases.Bind(id, c.conn, nowNS)
		}
	}
	return s
}

// firstOpError is the whole reply record of a compound whose first operation failed: SEQUENCE, or
// CREATE_SESSION.
func firstOpError(req *volume.Request, op *firstOp, st status) []byte {
	e := xdr.NewEncoder(make([]byte, 0, 64+len(op.tag)))
	rpc.AppendAccepted(e, req.Call.XID, rpc.Success)
	e.Uint32(uint32(st))
	e.Opaque(op.tag)
	e.Uint32(1)
	e.Uint32(op.op)
	e.Uint32(uint32(st))
	return e.Bytes()
}

// SeqFlags returns what the reply to an admitted request says in sr_status_flags (RFC 8881 section
// 18.46.3); it belongs into Request.SeqFlags. A back channel that a failover cut off is "down",
// never "faulty": a client binds a new connection for the one and throws its session away for the
// other.
func (f *Front) SeqFlags(sum *Summary) uint32 {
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

// Expired returns the payloads of the commands (Program.Command) to propose for clients whose lease
// has run out, for delegations that were not returned, and for those who may have a lock and do not
// come for it, and forgets sessions that are gone. A command that is lost is returned again by a
// later call. From the first call on that returns the end of a client its requests are answered
// with NFS4ERR_DELAY.
func (f *Front) Expired(nowNS int64) [][]byte {
	f.bindCreated(nowNS)
	var out [][]byte
	f.v.View(func(tx *volume.Tx) {
		for _, end := range f.leases.Expired(f.p.tables, nowNS) {
			kind := byte(commandExpire)
			if end.Lapse {
				kind = commandLapse
			}
			out = append(out, clientCommand(kind, end.Client))
		}
		out = append(out, returnCommands(f.idle(tx, nowNS))...)
		f.mu.Lock()
		defer f.mu.Unlock()
		out = append(out, f.lookAtTurns(nowNS)...)
		out = append(out, f.overdue(nowNS)...)
		if command := f.called(); command != nil {
			out = append(out, command)
		}
		for id := range f.sessions {
			if _, st := f.p.tables.Session(id); st != statusOK {
				delete(f.sessions, id)
			}
		}
		f.hasty = max(f.hasty-1, 0)
		for id := range f.absent {
			if !f.p.tables.HoldsDelegations(id) {
				delete(f.absent, id)
			}
		}
		for id, a := range f.asked {
			if !a.pending && nowNS-a.at >= silentLasts {
				delete(f.asked, id)
			}
		}
	})
	return out
}

// ConnClosed forgets a connection.
func (f *Front) ConnClosed(conn BackChannel) {
	f.leases.Unbind(conn)
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, c := range f.creating {
		if c.conn == conn {
			delete(f.creating, id)
		}
	}
}
