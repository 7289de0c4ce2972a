package state

import "holdfast/internal/wire/nfsstatus"

// PromptStatus is the result of a SEQUENCE that is refused as a prompt. Linux repeats the request
// at once, but skips a sequence number. On NFS4ERR_SEQ_MISORDERED it then moves the request to
// another slot, and fills the gap with a lone SEQUENCE for which no program waits. See
// ../DESIGN.md.
const PromptStatus = nfsstatus.ErrOldStateID

// prompt identifies the two requests that a prompt refuses. The client repeats both under other
// numbers, so no late copy of either may be executed.
type prompt struct {
	seq, xid uint32
	// skipped is set once the request with the next number has arrived, whose XID is skipXID.
	skipped bool
	skipXID uint32
}

// Prompt makes Admit refuse a request with PromptStatus. It does nothing and returns false unless
// it is certain that the request has not been executed.
func (f *SessionTracker[C]) Prompt(recorder Recorder, args SequenceArgs) bool {
	info, status := recorder.Slot(args.Session, args.Slot)
	recorded := info.Used && (info.Seq == args.Seq || IsLateDuplicate(info.Seq, args.Seq))
	if status != nfsstatus.OK || recorded {
		return false
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	session := f.sessions[args.Session]
	if session == nil || !session.hasSlot(args.Slot) {
		return false
	}
	slot := &session.slots[args.Slot]
	if slot.seen == seenNothing || args.Seq != slot.lastSeq+1 {
		return false
	}
	if slot.prompt != nil && slot.checkPrompt(args) != nfsstatus.OK {
		return false // It is a copy of a request that the last prompt has refused.
	}

	slot.prompt = &prompt{seq: args.Seq, xid: args.XID}
	return true
}

// checkPrompt returns the status with which the slot's prompt refuses a request, or OK.
func (sl *trackedSlot) checkPrompt(args SequenceArgs) nfsstatus.Status {
	last := sl.prompt
	if args.Seq == last.seq && args.XID == last.xid {
		return PromptStatus
	}
	if args.Seq != last.seq+1 {
		return nfsstatus.OK
	}

	// An adopted slot would permit the jump.
	if !last.skipped && sl.lastSeq+1 == last.seq {
		last.skipped = true
		last.skipXID = args.XID
	}
	if last.skipped && args.XID == last.skipXID {
		return nfsstatus.ErrSeqMisordered
	}
	return nfsstatus.OK
}
