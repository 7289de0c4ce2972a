package state

import (
	"cmp"
	"sync"
	"sync/atomic"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// SequenceArgs are the SEQUENCE arguments that SessionTracker checks (RFC 8881 section 18.46.1).
type SequenceArgs struct {
	Session SessionID
	Slot    uint32
	Highest uint32 // sa_highest_slotid
	Seq     uint32
}

// Recorder provides the replicated state of a slot. Tables implements it. A caller of Admit that
// does not hold the volume's lock must wrap Tables in a View.
type Recorder interface {
	// Slot returns the recorded state of a slot, or an error status if the slot does not exist.
	Slot(id SessionID, slot uint32) (SlotInfo, nfsstatus.Status)
}

// DefaultLease is the lease_time attribute, in nanoseconds.
const DefaultLease int64 = 60e9

// DefaultCourtesy is a day, in nanoseconds.
const DefaultCourtesy int64 = 24 * 3600e9

// TrackerConfig sets the timers of a SessionTracker, in nanoseconds.
type TrackerConfig struct {
	Lease int64 // the lease_time attribute; 0 means DefaultLease
	// Courtesy is the longest time that a courtesy client keeps its state; 0 means DefaultCourtesy.
	Courtesy int64
}

// SessionTracker is the leader's in-memory view of the sessions. C identifies a connection. All
// methods may be called concurrently.
type SessionTracker[C comparable] struct {
	lease int64
	// courtesyTimeout is TrackerConfig.Courtesy.
	courtesyTimeout int64
	next            uint64 // sessions whose counter is at least next were created under this leader

	// courtesyCount is the number of tracked courtesy clients.
	courtesyCount atomic.Int32

	mu        sync.Mutex
	sessions  map[SessionID]*trackedSession[C]
	clients   map[locks.ClientID]*trackedClient
	conns     map[C][]SessionID // back channels
	lastSweep int64
}

type trackedSession[C comparable] struct {
	client *trackedClient
	slots  []trackedSlot
	conns  []C // back channel connections, most recent last
}

type trackedClient struct {
	renewedAt int64 // time of the last renewal or, for a courtesy client, when it became a courtesy client
	phase     leasePhase
	sessions  []SessionID
	// promisedUntil is the time until which a courtesy client may rely on a lease, because one of
	// its requests is going through the log.
	promisedUntil int64
	// contestedSince and contestedUntil delimit the latest series of calls to Contest.
	contestedSince, contestedUntil int64
}

// leasePhase is the state of a client's lease.
type leasePhase uint8

const (
	renewable leasePhase = iota
	// lapsing and ending mean that Expired has reported the client. The proposal that makes it a
	// courtesy client (lapsing) or drops it (ending) may be applied at any moment.
	lapsing
	ending
	// courtesy means that the lease has expired and the client keeps its state until a request
	// conflicts with it. Only a request that goes through the log ends this phase, because an
	// unlogged read could be answered while an entry that revokes the client's locks is in flight.
	courtesy
)

// renew renews the lease unless it has expired. logged is true if the request goes through the log.
func (f *SessionTracker[C]) renew(c *trackedClient, now int64, logged bool) nfsstatus.Status {
	switch {
	case c.phase == renewable:
		c.renewedAt = now
	case c.phase != courtesy || !logged:
		return nfsstatus.ErrDelay
	default:
		c.promisedUntil = now + f.lease + f.lease/2
	}
	return nfsstatus.OK
}

// trackedSlot is this leader's view of a slot.
type trackedSlot struct {
	last uint32
	seen slotSeen
	// adopted is true if the slot's first sequence number was accepted without verification. That
	// number, and the next one too, may have come from a stale request left in a socket buffer
	// since an earlier term. Forward jumps therefore remain allowed. Only going backward is unsafe,
	// and that is still rejected.
	adopted bool
}

type slotSeen uint8

const (
	seenNothing    slotSeen = iota // ask the Recorder
	seenNewSession                 // an unused slot of a new session: its first sequence number is 1
	seenRead                       // last was a read-only request
	seenMutating                   // last was a mutating request
)

// maxBackConns bounds the connections kept for one session's back channel.
const maxBackConns = 16

// NewSessionTracker returns the tracker for a new leader. next is the result of Tables.NextCounter.
// Sessions with that counter or a higher one are new, so they are tracked from their first request.
// now is monotonic time in nanoseconds. All leases restart.
func NewSessionTracker[C comparable](cfg TrackerConfig, next uint64, now int64) *SessionTracker[C] {
	cfg.Lease = cmp.Or(cfg.Lease, DefaultLease)
	return &SessionTracker[C]{
		lease:           cfg.Lease,
		courtesyTimeout: cmp.Or(cfg.Courtesy, DefaultCourtesy),
		next:            next,
		sessions:        make(map[SessionID]*trackedSession[C]),
		clients:         make(map[locks.ClientID]*trackedClient),
		conns:           make(map[C][]SessionID),
		lastSweep:       now,
	}
}

// Admit checks a SEQUENCE, advances the slot and renews the client's lease. It returns OK,
// NFS4ERR_SEQ_MISORDERED, NFS4ERR_SEQ_FALSE_RETRY, NFS4ERR_BADSESSION, NFS4ERR_BADSLOT,
// NFS4ERR_DELAY or NFS4ERR_BAD_HIGH_SLOT. For a mutating request, OK means that it may be proposed;
// apply decides whether it is a retry.
//
// rec is consulted on the first use of a slot and in rare ambiguous cases, never under the
// tracker's lock. A destroyed session may still be admitted, in which case executing the request
// detects that. A client whose expiry is in progress (see Expired) gets NFS4ERR_DELAY, and so does
// a courtesy client unless the request goes through the log (logged).
//
// The rules are (RFC 8881 section 2.10.6.1):
//   - The number after the last one seen is a new request.
//   - The last number seen is a retry if the request is of the same kind: reads run again, and
//     mutating requests are proposed again. A request of the other kind is reusing the number and
//     gets NFS4ERR_SEQ_FALSE_RETRY. The Linux client probes the slots of interrupted calls this
//     way, with a lone SEQUENCE, and then advances.
//   - On a slot that this leader has not seen, any number may be correct, because reads under the
//     previous leader left no trace. The number is adopted unless it is late (see BeginMutating).
//     Forward jumps are accepted from then on, because the adopted number may have come from a
//     stale copy. A read with the recorded number is not treated as a false retry: it is a probe,
//     or the number has wrapped. Running it is harmless, whereas rejecting it might not be.
func (f *SessionTracker[C]) Admit(rec Recorder, a SequenceArgs, now int64, mutating, logged bool) nfsstatus.Status {
	f.mu.Lock()
	s := f.sessions[a.Session]
	if s == nil || (uint64(a.Slot) < uint64(len(s.slots)) && s.slots[a.Slot].seen == seenNothing) || len(s.slots) == 0 {
		f.mu.Unlock()
		info, st := rec.Slot(a.Session, a.Slot)
		if st != nfsstatus.OK {
			return st
		}
		f.mu.Lock()
		s = f.loadSession(a, info, now)
		if sl := &s.slots[a.Slot]; sl.seen == seenNothing {
			defer f.mu.Unlock()
			if st := f.renew(s.client, now, logged); st != nfsstatus.OK {
				return st
			}
			return sl.adopt(a, info, mutating)
		}
	}
	if st := f.renew(s.client, now, logged); st != nfsstatus.OK {
		f.mu.Unlock()
		if _, gone := rec.Slot(a.Session, a.Slot); gone != nfsstatus.OK {
			return gone
		}
		return st
	}
	st, checkRecord := s.checkSeq(a, mutating)
	f.mu.Unlock()
	if !checkRecord {
		return st
	}
	// The last request seen was a read, and a mutating request now uses the same number. If that is
	// the recorded number, the read was a probe that this leader admitted and this request is a
	// late retry, which apply answers from the record.
	if info, st := rec.Slot(a.Session, a.Slot); st == nfsstatus.OK && info.Used && info.Seq == a.Seq {
		return nfsstatus.OK
	}
	return nfsstatus.ErrSeqFalseRetry
}

// loadSession returns the session's entry, creating or completing it from the tables. f.mu is held.
func (f *SessionTracker[C]) loadSession(a SequenceArgs, info SlotInfo, now int64) *trackedSession[C] {
	s := f.session(a.Session, now)
	if len(s.slots) == 0 {
		s.slots = make([]trackedSlot, info.Slots)
		if a.Session.counter() >= f.next {
			for i := range s.slots {
				s.slots[i].seen = seenNewSession
			}
		}
	}
	return s
}

// session returns the session's entry, creating an empty one if needed. f.mu is held.
func (f *SessionTracker[C]) session(id SessionID, now int64) *trackedSession[C] {
	s := f.sessions[id]
	if s == nil {
		c := f.client(id.Client(), now)
		c.sessions = append(c.sessions, id)
		s = &trackedSession[C]{client: c}
		f.sessions[id] = s
	}
	return s
}

// client returns the client's entry, creating one whose lease starts now if needed. f.mu is held.
func (f *SessionTracker[C]) client(id locks.ClientID, now int64) *trackedClient {
	c := f.clients[id]
	if c == nil {
		c = &trackedClient{renewedAt: now}
		f.clients[id] = c
	}
	return c
}

// adopt accepts the first sequence number that this leader sees on a slot of an older session.
func (sl *trackedSlot) adopt(a SequenceArgs, info SlotInfo, mutating bool) nfsstatus.Status {
	if a.Highest >= info.Slots {
		return nfsstatus.ErrBadHighSlot
	}
	if info.Used && IsLateDuplicate(info.Seq, a.Seq) {
		return nfsstatus.ErrSeqMisordered
	}
	sl.see(a.Seq, mutating)
	sl.adopted = true
	return nfsstatus.OK
}

func (sl *trackedSlot) see(seq uint32, mutating bool) {
	sl.last = seq
	sl.seen = seenRead
	if mutating {
		sl.seen = seenMutating
	}
}

// checkSeq compares a sequence number with the last one seen. If checkRecord is true, the caller
// must also check the recorded slot.
func (s *trackedSession[C]) checkSeq(a SequenceArgs, mutating bool) (st nfsstatus.Status, checkRecord bool) {
	if uint64(a.Slot) >= uint64(len(s.slots)) {
		return nfsstatus.ErrBadSlot, false
	}
	if uint64(a.Highest) >= uint64(len(s.slots)) {
		return nfsstatus.ErrBadHighSlot, false
	}
	sl := &s.slots[a.Slot]
	switch {
	case a.Seq == sl.last+1, sl.adopted && int32(a.Seq-sl.last) > 0:
		sl.see(a.Seq, mutating)
		return nfsstatus.OK, false
	case a.Seq != sl.last || sl.seen == seenNewSession:
		return nfsstatus.ErrSeqMisordered, false
	case sl.seen == seenMutating && !mutating:
		return nfsstatus.ErrSeqFalseRetry, false
	}
	return nfsstatus.OK, sl.seen == seenRead && mutating
}

// Renew renews a client's lease for a request without a session. It returns NFS4ERR_DELAY as Admit
// does, in which case the request must not be executed.
func (f *SessionTracker[C]) Renew(id locks.ClientID, now int64, logged bool) nfsstatus.Status {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.renew(f.client(id, now), now, logged)
}

// contestPause is the longest pause within a series of calls to Contest, in nanoseconds.
const contestPause int64 = 20e9

// Contest records that another machine wants to replace a client. It reports whether the client has
// renewed its lease since that machine began to ask, which shows that both are running.
func (f *SessionTracker[C]) Contest(id locks.ClientID, now int64) (running bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	c := f.client(id, now)
	if c.contestedUntil == 0 || now > c.contestedUntil {
		c.contestedSince = now
	}
	c.contestedUntil = now + contestPause
	return c.renewedAt > c.contestedSince
}

// IsProposed reports whether the last request that was admitted on a slot is a mutating one with a
// sequence number.
func (f *SessionTracker[C]) IsProposed(id SessionID, slot, seq uint32) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.sessions[id]
	return s != nil && uint64(slot) < uint64(len(s.slots)) && s.slots[slot].seen == seenMutating && s.slots[slot].last == seq
}
