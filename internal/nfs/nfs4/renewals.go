package nfs4

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/nfs/nfs4/state"
	"holdfast/internal/wire/nfsstatus"
)

// Linux reconnects after a failover only while it awaits a reply, and no recall can reach it before
// that. The leader therefore holds back the replies to the lease renewals of a client whose
// delegations a writer may need. "Reaching idle holders" in DESIGN.md has the rules and the
// reasons.

const (
	// maxHeld bounds the held renewals of a client, each of which occupies a slot of its session.
	maxHeld = 3
	// minSlotsToHold is the size of the smallest session that can spare those slots.
	minSlotsToHold = 8
	// maxIgnoredPrompts is the number of prompts in a row without a renewal after which a client
	// gets no more. Linux before 5.8 sends none.
	maxIgnoredPrompts = 2
)

// renewalTimes are in nanoseconds. The comments give their values for DefaultLease, with which
// Linux renews 13.3 s after its last request, and at least 5 s after the reply to a renewal.
type renewalTimes struct {
	// hold (24 s) is how long a reply is held. With the wait for the next sweep, it stays below the
	// idle timeouts of load balancers, which start at 30 s.
	hold int64
	// quiet (9 s) is the time since its last request after which a client renews again within 5 s.
	quiet int64
	// A lone SEQUENCE is a periodic renewal only if it comes no sooner than calm (3 s) after the
	// client's last request or error, and no later than late (15 s). Otherwise it may be part of a
	// recovery, for which all of the client's opens wait.
	calm, late int64
}

// renewals holds the replies to renewals. Its mutex may be taken under any other lock.
type renewals struct {
	times  renewalTimes
	active atomic.Bool // holders is not empty

	mu      sync.Mutex
	holders map[locks.ClientID]*holder
	// ignoredPrompts counts each client's prompts since it last reacted to one.
	ignoredPrompts map[locks.ClientID]int
}

// holder is a Linux client that has delegations in a writable export, or is about to get some.
type holder struct {
	held []heldRenewal // oldest first
	// releases counts how often all replies were released, so that a renewal which was being
	// executed at that time is not held.
	releases int

	// prompted is the request that the last prompt has refused, at promptedAt. awaited is set while
	// the renewal that it causes is due, and reacts once such a renewal has come.
	prompted        state.SequenceArgs
	promptedAt      int64
	awaited, reacts bool
	// principal is the Kerberos principal, if any, with which that renewal must come. If Linux
	// cannot use it, its state manager fills the gap with the machine's.
	principal string

	// lastRequest leaves out held renewals, and lastUse also the requests that release state, which
	// Linux sends together with its renewals. lastContact is any request or released reply.
	lastRequest, lastUse, lastContact int64

	// Code without a clock sets wants and failed, and the next sweep turns them into times.
	wants, failed             bool
	wantsUntil, recoversUntil int64
}

// heldRenewal is a lone SEQUENCE that has been executed.
type heldRenewal struct {
	slot  uint32
	since int64
	send  func()
}

// renewalNote is what the admission of a request has decided about renewals.
type renewalNote struct {
	holder   *holder // nil unless the reply should be held
	releases int     // holder.releases at that time
	prompts  bool    // the request was refused for a prompt
	// promptable is set if the session could spare the slots for held renewals, and would send one
	// if this request became a prompt.
	promptable bool
}

func newRenewals(lease time.Duration) *renewals {
	unit := int64(lease) / 60
	return &renewals{
		times:          renewalTimes{hold: 24 * unit, quiet: 9 * unit, calm: 3 * unit, late: 15 * unit},
		holders:        make(map[locks.ClientID]*holder),
		ignoredPrompts: make(map[locks.ClientID]int),
	}
}

// MayHold reports whether the reply to an admitted request should be passed to Leader.HoldRenewal.
func (s *Summary) MayHold() bool { return s.renewal.holder != nil }

// Prompts reports whether the leader has refused the request only to make its client send a
// renewal. The client repeats the request at once.
func (s *Summary) Prompts() bool { return s.renewal.prompts }

// isRenewal reports whether a compound in a session is a lone SEQUENCE with a short reply.
func (s *Summary) isRenewal() bool {
	return s.first.opCount == 1 && len(s.first.tag) <= maxUnloggedTagBytes
}

// mayPrompt reports whether Linux repeats the compound after state.PromptStatus, and does nothing
// else. Operations that change a stateid take that status literally.
func (s *Summary) mayPrompt() bool {
	if s.Target.Export == 0 {
		return false
	}

	switch s.Operation {
	case opnumGetAttr, opnumAccess, opnumLookup, opnumReaddir, opnumRead, opnumReadPlus, opnumWrite,
		opnumCreate, opnumRemove, opnumRename:
		return true
	case opnumOpen:
		return s.ordinaryOpen
	}
	return false
}

// admitSlot checks a request against its slot and renews its client's lease. For a holder, it also
// decides whether the request becomes a prompt, and whether its reply is held. session may be nil.
// principal is the caller's Kerberos principal, or empty.
func (f *Leader) admitSlot(
	session *leaderSession, args state.SequenceArgs, principal string, sum *Summary, logged bool, nowNS int64,
) nfsstatus.Status {
	slots := slotRecorder{leader: f}

	// A client with state protection would send the renewal with Kerberos, as a user who may have
	// no ticket.
	hasSlots := session != nil && session.fore.MaxRequests >= minSlotsToHold
	sum.renewal = renewalNote{promptable: hasSlots && (principal != "" || !session.hasStateProtection())}

	holder, promptDue := f.renewals.find(args, nowNS)
	if holder == nil {
		return f.leases.Admit(slots, args, nowNS, sum.Mutates, logged)
	}

	// A client that is told to bind a back channel first waits for all of its replies.
	mayHold := hasSlots && f.leases.StatusFlags(args.Session, true /* wantsBack */) == 0
	mayRenew := mayHold && sum.renewal.promptable
	if mayRenew && promptDue && sum.mayPrompt() {
		if prompted := f.leases.Prompt(slots, args); prompted {
			f.renewals.notePrompt(holder, args, nowNS)
		}
	}

	status := f.leases.Admit(slots, args, nowNS, sum.Mutates, logged)
	sendHeld(f.renewals.noteRequest(holder, sum, principal, status, mayHold, nowNS))
	return status
}

// HoldRenewal takes over the reply to a request for which Summary.MayHold is true. It calls send at
// most once, when the client should get the reply. send must not block.
func (f *Leader) HoldRenewal(sum *Summary, nowNS int64, send func()) {
	holder := sum.renewal.holder

	f.renewals.mu.Lock()
	holds := holder.releases == sum.renewal.releases && len(holder.held) < maxHeld
	if holds {
		holder.held = append(holder.held, heldRenewal{slot: sum.first.seq.slot, since: nowNS, send: send})
	}
	f.renewals.mu.Unlock()

	if !holds {
		send()
	}
}

func sendHeld(released []heldRenewal) {
	for _, renewal := range released {
		renewal.send()
	}
}

// find returns the holder that has sent a request, or nil, and whether it should be prompted.
func (r *renewals) find(args state.SequenceArgs, now int64) (found *holder, promptDue bool) {
	if !r.active.Load() {
		return nil, false
	}
	client := args.Session.Client()

	r.mu.Lock()
	defer r.mu.Unlock()

	found = r.holders[client]
	if found == nil {
		return nil, false
	}

	fresh := found.reacts && len(found.held) > 0 && now-found.held[len(found.held)-1].since < r.times.hold
	if fresh || found.recovers(now) || len(found.held) >= maxHeld {
		return found, false
	}
	justPrompted := found.promptedAt != 0 && now-found.promptedAt < r.times.calm
	if justPrompted || r.ignoredPrompts[client] >= maxIgnoredPrompts {
		return found, false
	}

	// Linux takes the lowest free slot, so only that one is certain to be used again.
	lowest := uint32(0)
	for found.holdsSlot(lowest) {
		lowest++
	}
	return found, args.Slot == lowest
}

// notePrompt records that a request is refused as a prompt.
func (r *renewals) notePrompt(h *holder, args state.SequenceArgs, now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	h.prompted = args
	h.promptedAt = max(now, 1)
	h.awaited = false
	r.ignoredPrompts[args.Session.Client()]++
}

// noteRequest records a holder's request, whose SEQUENCE has the given status, and fills in
// sum.renewal. It returns the replies that must be sent now.
func (r *renewals) noteRequest(
	h *holder, sum *Summary, principal string, status nfsstatus.Status, mayHold bool, now int64,
) (released []heldRenewal) {
	r.mu.Lock()
	defer r.mu.Unlock()

	seq := &sum.first.seq
	onPromptedSlot := seq.session == h.prompted.Session && seq.slot == h.prompted.Slot
	skips := onPromptedSlot && seq.seqid == h.prompted.Seq+1 && status == nfsstatus.ErrSeqMisordered
	fillsGap := onPromptedSlot && seq.seqid == h.prompted.Seq && h.awaited && principal == h.principal
	periodic := now-h.lastUse >= r.times.calm && now-h.lastContact <= r.times.late
	if onPromptedSlot && seq.seqid == h.prompted.Seq && h.awaited {
		periodic = false // The search for a ticket may have taken seconds.
	}
	h.lastContact = now

	switch {
	case status == state.PromptStatus:
		sum.renewal.prompts = true
	case skips:
		sum.renewal.prompts = true
		h.awaited = !sum.isRenewal() // A lone SEQUENCE would fill the gap itself.
		h.principal = principal
	case status != nfsstatus.OK:
		// Old kernels try the number 1 instead of filling the gap, and then replace their session.
		if onPromptedSlot && h.awaited && seq.seqid == 1 {
			r.ignoredPrompts[sum.client()] = maxIgnoredPrompts
		}
		h.recoversUntil = now + r.times.calm
		released = h.releaseAll(now)
	case !mayHold || h.holdsSlot(seq.slot):
		// A slot is used again if the connection of its renewal has broken.
		released = h.releaseAll(now)
	case sum.isRenewal() && (fillsGap || periodic) && !h.recovers(now):
		if fillsGap {
			h.awaited = false
			h.reacts = true
			delete(r.ignoredPrompts, sum.client())
		}
		sum.renewal = renewalNote{holder: h, releases: h.releases}
		return nil
	}

	h.lastRequest = now
	if !sum.OnlyReleases() {
		h.lastUse = now
	}
	return released
}

// noteRefusal sends a client's replies, because its SEQUENCE has failed before admitSlot.
func (r *renewals) noteRefusal(client locks.ClientID, now int64) {
	var released []heldRenewal
	r.mu.Lock()
	if h := r.holders[client]; h != nil {
		h.recoversUntil = now + r.times.calm
		released = h.releaseAll(now)
	}
	r.mu.Unlock()

	sendHeld(released)
}

// want records that a client could get a delegation in a writable export.
func (r *renewals) want(client locks.ClientID) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.holders[client] == nil {
		r.holders[client] = &holder{}
		r.active.Store(true)
	}
	r.holders[client].wants = true
}

// reachable reports whether a client would reconnect at once after a failover, and can be kept so.
func (r *renewals) reachable(client locks.ClientID) bool {
	if !r.active.Load() {
		return false
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	h := r.holders[client]
	return h != nil && h.reacts && len(h.held) > 0
}

// noteFailure has the next sweep release the client's held replies if the compound's status makes
// Linux recover its state, which it may begin by waiting for all of its replies.
func (c *compound) noteFailure(status nfsstatus.Status) {
	switch status {
	case nfsstatus.ErrBadStateID, nfsstatus.ErrExpired, nfsstatus.ErrDelegRevoked, nfsstatus.ErrOpenMode,
		nfsstatus.ErrBadSession:
	default:
		return
	}

	// Without a file, the request is a FREE_STATEID, whose result Linux ignores.
	leader := c.program.leader.Load()
	if leader == nil || (c.inSession && !c.cur.isSet) {
		return
	}

	leader.renewals.mu.Lock()
	defer leader.renewals.mu.Unlock()
	if h := leader.renewals.holders[c.seq.session.Client()]; h != nil {
		h.failed = true
	}
}

// sweepRenewals brings the set of holders up to date, and returns the replies that are due. The
// caller holds the tables' lock, and f.mu once the Leader is in use.
func (f *Leader) sweepRenewals(version uint32, nowNS int64) (due []heldRenewal) {
	if !f.program.cfg.HoldsRenewals {
		return nil
	}
	table := f.program.table
	exempt := func(export uint32) bool { return !f.program.delegatesWritable(export, version) }
	holding := table.Delegations.LinuxHolders(exempt)

	r := f.renewals
	r.mu.Lock()
	defer r.mu.Unlock()

	for client := range holding {
		if r.holders[client] == nil {
			r.holders[client] = &holder{lastRequest: nowNS, lastUse: nowNS, lastContact: nowNS}
		}
	}
	maps.DeleteFunc(r.ignoredPrompts, func(client locks.ClientID, _ int) bool { return !table.IsLinux(client) })

	for _, client := range slices.Sorted(maps.Keys(r.holders)) {
		h := r.holders[client]
		if h.wants {
			h.wants = false
			h.wantsUntil = nowNS + r.times.calm
		}
		if h.failed || table.Delegations.StatusFlags(client) != 0 {
			h.failed = false
			h.recoversUntil = nowNS + r.times.calm
		}

		// A client that has unmounted needs its replies before it destroys its session.
		needed := holding[client] || nowNS < h.wantsUntil
		if !needed {
			delete(r.holders, client)
		}

		// A client that gets no callbacks must be able to renew, which shows that it is alive.
		_, _, bound := f.leases.BackChannelOf(client)
		if needed && bound && !f.silence.unanswered[client] && !h.recovers(nowNS) {
			due = append(due, h.releaseOld(&r.times, nowNS)...)
		} else {
			due = append(due, h.releaseAll(nowNS)...)
		}
	}

	r.active.Store(len(r.holders) > 0)
	return due
}

func (h *holder) recovers(now int64) bool { return h.failed || now < h.recoversUntil }

func (h *holder) holdsSlot(slot uint32) bool {
	return slices.ContainsFunc(h.held, func(renewal heldRenewal) bool { return renewal.slot == slot })
}

// releaseAll removes and returns all held replies.
func (h *holder) releaseAll(now int64) []heldRenewal {
	h.releases++
	return h.release(len(h.held), now)
}

// releaseOld removes and returns the oldest reply if it has been held for long enough. The last one
// stays until the client has been quiet for so long that it will soon send another.
func (h *holder) releaseOld(times *renewalTimes, now int64) []heldRenewal {
	if len(h.held) == 0 || now-h.held[0].since < times.hold {
		return nil
	}
	if len(h.held) == 1 && now-h.lastRequest < times.quiet {
		return nil
	}
	return h.release(1, now)
}

// release removes and returns the oldest count replies.
func (h *holder) release(count int, now int64) []heldRenewal {
	if count == 0 {
		return nil
	}

	released := slices.Clone(h.held[:count])
	h.held = slices.Delete(h.held, 0, count)
	h.lastContact = now
	return released
}
