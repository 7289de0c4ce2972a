package state

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// SequenceArgs are the SEQUENCE arguments that SessionTracker checks (RFC 8881 section 18.46.1).
type SequenceArgs struct {
	Session SessionID
	Slot    uint32
	Highest uint32 // sa_highest_slotid
	Seq     uint32
	XID     uint32 // of the call
}

// Recorder provides the replicated state of a slot. Tables implements it. A caller of Admit that
// does not hold the volume's lock must wrap Tables in a View.
type Recorder interface {
	// Slot returns the recorded state of a slot, or an error status if the slot does not exist.
	Slot(id SessionID, slot uint32) (SlotInfo, nfsstatus.Status)
}

// DefaultLease is the default of TrackerConfig.Lease, in nanoseconds.
const DefaultLease = int64(time.Minute)

// DefaultCourtesy is a day, in nanoseconds.
const DefaultCourtesy = int64(24 * time.Hour)

// TrackerConfig sets the timers of a SessionTracker, in nanoseconds.
type TrackerConfig struct {
	Lease int64 // the lease period; 0 means DefaultLease
	// Courtesy is the longest time that a courtesy client keeps its state; 0 means DefaultCourtesy.
	Courtesy int64
}

// SessionTracker is the leader's in-memory view of the sessions. C identifies a connection. All
// methods may be called concurrently.
type SessionTracker[C comparable] struct {
	leaseNS int64
	// courtesyTimeout is TrackerConfig.Courtesy.
	courtesyTimeout int64
	firstOwnCounter uint64 // sessions whose counter is at least firstOwnCounter were created under this leader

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

// leaseWithMargin returns how long a client may be silent before its lease expires; see Expired.
func (f *SessionTracker[C]) leaseWithMargin() int64 { return f.leaseNS + f.leaseNS/2 }

// renew renews the lease unless it has expired. logged is true if the request goes through the log.
// If the lease has expired, renew returns NFS4ERR_DELAY, except for a logged request of a courtesy
// client.
func (f *SessionTracker[C]) renew(client *trackedClient, now int64, logged bool) nfsstatus.Status {
	switch {
	case client.phase == renewable:
		client.renewedAt = now
	case client.phase == courtesy && logged:
		// Applying the request will reinstate the client, so Expired must not drop it meanwhile.
		client.promisedUntil = now + f.leaseWithMargin()
	default:
		return nfsstatus.ErrDelay
	}
	return nfsstatus.OK
}

// trackedSlot is this leader's view of a slot.
type trackedSlot struct {
	lastSeq uint32
	seen    slotSeen
	// adopted is true if the slot's first sequence number was accepted without verification. That
	// number, and the next one too, may have come from a stale request left in a socket buffer
	// since an earlier term. Forward jumps therefore remain allowed. Only going backward is unsafe,
	// and that is still rejected.
	adopted bool
	prompt  *prompt // the last one on this slot, or nil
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
	return &SessionTracker[C]{
		leaseNS:         cmp.Or(cfg.Lease, DefaultLease),
		courtesyTimeout: cmp.Or(cfg.Courtesy, DefaultCourtesy),
		firstOwnCounter: next,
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
// recorder is consulted on the first use of a slot and in rare ambiguous cases, never under the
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
func (f *SessionTracker[C]) Admit(
	recorder Recorder, args SequenceArgs, now int64, mutating, logged bool,
) nfsstatus.Status {
	f.mu.Lock()
	session := f.sessions[args.Session]
	if session == nil || session.needsRecord(args.Slot) {
		f.mu.Unlock()
		info, status := recorder.Slot(args.Session, args.Slot)
		if status != nfsstatus.OK {
			return status
		}

		// Another request may have used the slot while the mutex was released.
		f.mu.Lock()
		session = f.loadSession(args, info, now)
		if slot := &session.slots[args.Slot]; slot.seen == seenNothing {
			defer f.mu.Unlock()
			if status := f.renew(session.client, now, logged); status != nfsstatus.OK {
				return status
			}
			return slot.adopt(args, info, mutating)
		}
	}

	if status := f.renew(session.client, now, logged); status != nfsstatus.OK {
		f.mu.Unlock()
		// There is no point in asking the client to retry if its session is gone.
		if _, slotStatus := recorder.Slot(args.Session, args.Slot); slotStatus != nfsstatus.OK {
			return slotStatus
		}
		return status
	}

	status, checkRecord := session.checkSeq(args, mutating)
	f.mu.Unlock()
	if !checkRecord {
		return status
	}

	// The last request seen was a read, and a mutating request now uses the same number. If that is
	// the recorded number, the read was a probe that this leader admitted and this request is a
	// late retry, which apply answers from the record.
	info, status := recorder.Slot(args.Session, args.Slot)
	lateRetry := status == nfsstatus.OK && info.Used && info.Seq == args.Seq
	if lateRetry {
		return nfsstatus.OK
	}
	return nfsstatus.ErrSeqFalseRetry
}

// needsRecord reports whether the Recorder must be consulted before a request on a slot is checked.
func (s *trackedSession[C]) needsRecord(slot uint32) bool {
	// Bind creates entries that have no slots yet.
	if len(s.slots) == 0 {
		return true
	}
	return s.hasSlot(slot) && s.slots[slot].seen == seenNothing
}

func (s *trackedSession[C]) hasSlot(slot uint32) bool { return uint64(slot) < uint64(len(s.slots)) }

// loadSession returns the session's entry, creating or completing it from the tables. f.mu is held.
func (f *SessionTracker[C]) loadSession(args SequenceArgs, info SlotInfo, now int64) *trackedSession[C] {
	session := f.session(args.Session, now)
	if len(session.slots) > 0 {
		return session
	}

	session.slots = make([]trackedSlot, info.Slots)

	// No earlier leader has used the slots of a new session, so their numbers are known to start at
	// 1.
	createdByThisLeader := args.Session.counter() >= f.firstOwnCounter
	if createdByThisLeader {
		for i := range session.slots {
			session.slots[i].seen = seenNewSession
		}
	}
	return session
}

// session returns the session's entry, creating an empty one if needed. f.mu is held.
func (f *SessionTracker[C]) session(id SessionID, now int64) *trackedSession[C] {
	session := f.sessions[id]
	if session == nil {
		client := f.client(id.Client(), now)
		client.sessions = append(client.sessions, id)
		session = &trackedSession[C]{client: client}
		f.sessions[id] = session
	}
	return session
}

// client returns the client's entry, creating one whose lease starts now if needed. f.mu is held.
func (f *SessionTracker[C]) client(id locks.ClientID, now int64) *trackedClient {
	client := f.clients[id]
	if client == nil {
		client = &trackedClient{renewedAt: now}
		f.clients[id] = client
	}
	return client
}

// adopt accepts the first sequence number that this leader sees on a slot of a session that was
// created under an earlier leader. info is the slot's replicated state, by which a late duplicate
// is recognized and refused.
func (sl *trackedSlot) adopt(args SequenceArgs, info SlotInfo, mutating bool) nfsstatus.Status {
	if args.Highest >= info.Slots {
		return nfsstatus.ErrBadHighSlot
	}
	if info.Used && IsLateDuplicate(info.Seq, args.Seq) {
		return nfsstatus.ErrSeqMisordered
	}

	sl.recordRequest(args.Seq, mutating)
	sl.adopted = true
	return nfsstatus.OK
}

// recordRequest records the latest request on the slot.
func (sl *trackedSlot) recordRequest(seq uint32, mutating bool) {
	sl.lastSeq = seq
	sl.seen = seenRead
	if mutating {
		sl.seen = seenMutating
	}
}

// checkSeq compares a sequence number with the last one seen on its slot, and advances the slot if
// the request is new. checkRecord is true if a mutating request repeats the number of a read. The
// caller may then admit the request only if the replicated slot has that number too.
func (s *trackedSession[C]) checkSeq(args SequenceArgs, mutating bool) (status nfsstatus.Status, checkRecord bool) {
	if !s.hasSlot(args.Slot) {
		return nfsstatus.ErrBadSlot, false
	}
	if !s.hasSlot(args.Highest) {
		return nfsstatus.ErrBadHighSlot, false
	}

	slot := &s.slots[args.Slot]
	if slot.prompt != nil {
		if status := slot.checkPrompt(args); status != nfsstatus.OK {
			return status, false
		}
	}

	isNext := args.Seq == slot.lastSeq+1
	permittedJump := slot.adopted && int32(args.Seq-slot.lastSeq) > 0
	if isNext || permittedJump {
		slot.recordRequest(args.Seq, mutating)
		return nfsstatus.OK, false
	}

	// An unused slot has no last request that this one could repeat.
	repeatsLast := args.Seq == slot.lastSeq && slot.seen != seenNewSession
	if !repeatsLast {
		return nfsstatus.ErrSeqMisordered, false
	}

	// The number is repeated, which is a retry if the request is of the same kind as the last.
	if slot.seen == seenMutating && !mutating {
		return nfsstatus.ErrSeqFalseRetry, false
	}
	checkRecord = slot.seen == seenRead && mutating
	return nfsstatus.OK, checkRecord
}

// Renew renews a client's lease for a request without a session. It returns NFS4ERR_DELAY as Admit
// does, in which case the request must not be executed.
func (f *SessionTracker[C]) Renew(id locks.ClientID, now int64, logged bool) nfsstatus.Status {
	f.mu.Lock()
	defer f.mu.Unlock()

	client := f.client(id, now)
	return f.renew(client, now, logged)
}

// contestPause is the longest pause within a series of calls to Contest, in nanoseconds.
const contestPause = int64(20 * time.Second)

// Contest records that another machine wants to replace a client. It reports whether the client has
// renewed its lease since that machine began to ask, which shows that both are running. Calls that
// are at most contestPause apart count as one series of attempts by that machine.
func (f *SessionTracker[C]) Contest(id locks.ClientID, now int64) (running bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	client := f.client(id, now)
	startsSeries := client.contestedUntil == 0 || now > client.contestedUntil
	if startsSeries {
		client.contestedSince = now
	}
	client.contestedUntil = now + contestPause
	return client.renewedAt > client.contestedSince
}

// IsProposed reports whether the last request that was admitted on a slot is a mutating one with
// the given sequence number.
func (f *SessionTracker[C]) IsProposed(id SessionID, slot, seq uint32) bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	session := f.sessions[id]
	if session == nil || !session.hasSlot(slot) {
		return false
	}
	return session.slots[slot].seen == seenMutating && session.slots[slot].lastSeq == seq
}

// RenewedAt returns when a client last renewed its lease, or 0 if it is unknown.
func (f *SessionTracker[C]) RenewedAt(id locks.ClientID) int64 {
	f.mu.Lock()
	defer f.mu.Unlock()

	if client := f.clients[id]; client != nil {
		return client.renewedAt
	}
	return 0
}

// Call identifies a request within its session.
type Call struct{ Slot, Seq uint32 }

// LastMutations returns the mutating requests of a session whose replies the client may still
// await, because it has not used their slots again.
func (f *SessionTracker[C]) LastMutations(recorder Recorder, id SessionID) (calls []Call) {
	var seen []trackedSlot
	f.mu.Lock()
	if session := f.sessions[id]; session != nil {
		seen = slices.Clone(session.slots)
	}
	f.mu.Unlock()

	for slot := uint32(0); ; slot++ {
		info, status := recorder.Slot(id, slot)
		if status != nfsstatus.OK {
			return calls
		}

		var last trackedSlot
		if int(slot) < len(seen) {
			last = seen[slot]
		}
		if last.seen == seenMutating {
			calls = append(calls, Call{Slot: slot, Seq: last.lastSeq})
		} else if last.seen == seenNothing && info.Used {
			calls = append(calls, Call{Slot: slot, Seq: info.Seq})
		}
	}
}
