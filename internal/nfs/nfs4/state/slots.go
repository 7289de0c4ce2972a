package state

import (
	"encoding/binary"

	"holdfast/internal/nfs/locks"
	"holdfast/internal/wire/nfsstatus"
)

// slot is the recorded part of a session slot: the sequence number, fingerprint and flags, 4 bytes
// each, followed by the reply. It is kept in its stored form so that recording a reply copies it
// only once. It is nil until the slot is first used.
type slot []byte

const (
	slotHeaderBytes = 12
	// slotUncached marks a slot whose reply was too big to keep, or must not be kept.
	slotUncached = 1
	// slotKeepBytes is the size up to which a slot's buffer is retained for later, longer replies.
	slotKeepBytes = 1024
	// slotSpareBytes avoids a new buffer whenever an attribute is slightly longer than last time.
	slotSpareBytes = 16
)

func (s slot) used() bool          { return s != nil }
func (s slot) seq() uint32         { return binary.BigEndian.Uint32(s) }
func (s slot) fingerprint() uint32 { return binary.BigEndian.Uint32(s[4:]) }
func (s slot) flags() uint32       { return binary.BigEndian.Uint32(s[8:]) }

func (s slot) reply() []byte {
	if s == nil {
		return nil
	}
	return s[slotHeaderBytes:]
}

// lateWindow is how far below the recorded sequence number a request counts as a late duplicate,
// rather than as a new request after wraparound. A duplicate can lag only while it is between
// SessionTracker and the log, which takes seconds at most, and a slot cannot handle a million
// requests in that time. Conversely, a client can hit the window by accident only after 2^32
// consecutive reads on one slot.
const lateWindow = 1 << 20

// IsLateDuplicate reports whether seq is slightly below the recorded sequence number, in which case
// its request must be a duplicate that newer requests have overtaken.
func IsLateDuplicate(recorded, seq uint32) bool {
	lag := recorded - seq
	return lag > 0 && lag <= lateWindow
}

// SlotInfo is the recorded part of a slot.
type SlotInfo struct {
	Slots uint32 // number of slots in the session
	Seq   uint32 // of the last recorded request
	Used  bool   // a request was recorded
}

// Slot implements Recorder. It returns the recorded state of a slot, NFS4ERR_BADSESSION or
// NFS4ERR_BADSLOT.
func (t *Tables) Slot(id SessionID, slot uint32) (SlotInfo, nfsstatus.Status) {
	session := t.sessions[id]
	if session == nil {
		return SlotInfo{}, nfsstatus.ErrBadSession
	}

	info := SlotInfo{Slots: uint32(len(session.slots))}
	if slot >= info.Slots {
		return info, nfsstatus.ErrBadSlot
	}
	if recorded := session.slots[slot]; recorded.used() {
		info.Seq = recorded.seq()
		info.Used = true
	}
	return info, nfsstatus.OK
}

// BeginMutating decides, inside apply, whether a mutating request is new. fingerprint must be the
// same for every retry of the request (so it may cover the operations, but not the XID); 0 matches
// anything.
//
// A request with the recorded sequence number is a retry. It gets the recorded reply, or
// NFS4ERR_SEQ_FALSE_RETRY if the fingerprints differ, or NFS4ERR_RETRY_UNCACHED_REP if the reply
// was too big to keep. A number slightly below the recorded one is a late duplicate and gets
// NFS4ERR_SEQ_MISORDERED. Any other number is new, because read-only requests may have advanced the
// slot without being recorded.
//
// Late duplicates arise as follows. A client sends number 5, and its connection breaks just before
// the server proposes the request. The client retries 5 on another connection, gets its reply, and
// continues with 6. If the first copy of 5 is proposed only now, it follows 6 in the log, and
// treating it as new would execute it twice.
func (t *Tables) BeginMutating(
	id SessionID, slot, seq, fingerprint uint32,
) (verdict Verdict, reply []byte, status nfsstatus.Status) {
	session := t.sessions[id]
	if session == nil {
		return New, nil, nfsstatus.ErrBadSession
	}
	if uint64(slot) >= uint64(len(session.slots)) {
		return New, nil, nfsstatus.ErrBadSlot
	}

	recorded := session.slots[slot]
	if !recorded.used() {
		return New, nil, nfsstatus.OK
	}
	if IsLateDuplicate(recorded.seq(), seq) {
		return New, nil, nfsstatus.ErrSeqMisordered
	}
	if seq != recorded.seq() {
		return New, nil, nfsstatus.OK
	}

	// The request has the recorded number, so it claims to be a retry.
	bothKnown := fingerprint != 0 && recorded.fingerprint() != 0
	if bothKnown && fingerprint != recorded.fingerprint() {
		return New, nil, nfsstatus.ErrSeqFalseRetry
	}
	if recorded.flags()&slotUncached != 0 {
		return New, nil, nfsstatus.ErrRetryUncachedRep
	}
	return Replay, recorded.reply(), nfsstatus.OK
}

// Record stores a copy of the reply to a request that BeginMutating found to be new. It does
// nothing if the request destroyed its own session. A reply that exceeds the limits is recorded as
// too big, so that BeginMutating answers its retry with NFS4ERR_RETRY_UNCACHED_REP.
func (t *Tables) Record(kv locks.KV, id SessionID, slot, seq, fingerprint uint32, reply []byte) {
	t.record(kv, id, slot, seq, fingerprint, 0 /* flags */, reply)
}

// RecordUncached is like Record for a reply that must not be kept. A retry gets
// NFS4ERR_RETRY_UNCACHED_REP, as it does for a reply that is too big.
func (t *Tables) RecordUncached(kv locks.KV, id SessionID, slot, seq, fingerprint uint32) {
	t.record(kv, id, slot, seq, fingerprint, slotUncached, nil /* reply */)
}

// record overwrites a slot, in its existing buffer if that has a suitable size. A reply that is too
// long, or for which the reply cache has no room, is left out, and the slot is marked as uncached.
func (t *Tables) record(kv locks.KV, id SessionID, slot, seq, fingerprint, flags uint32, reply []byte) {
	session := t.sessions[id]
	if session == nil || uint64(slot) >= uint64(len(session.slots)) {
		return
	}

	// The previous reply is released first, so that the new one can use its space.
	client := session.client
	recorded := session.slots[slot]
	t.countReply(client, -len(recorded.reply()))
	cacheable := len(reply) <= int(t.limits.MaxCached) && t.hasSpaceForReply(client, len(reply))
	if !cacheable {
		flags = slotUncached
		reply = nil
	}

	need := slotHeaderBytes + len(reply)
	oversized := cap(recorded) > slotKeepBytes && cap(recorded) > 2*need
	if cap(recorded) < need || oversized {
		recorded = make([]byte, 0, need+slotSpareBytes)
	}

	recorded = binary.BigEndian.AppendUint32(recorded[:0], seq)
	recorded = binary.BigEndian.AppendUint32(recorded, fingerprint)
	recorded = binary.BigEndian.AppendUint32(recorded, flags)
	recorded = append(recorded, reply...)

	session.slots[slot] = recorded
	t.countReply(client, len(reply))
	kv.Put(t.slotKey(id, slot), recorded)
}

// hasSpaceForReply reports whether there is space to record a reply of n bytes. Small replies
// always have space, so that one client's large replies cannot displace those of another client.
func (t *Tables) hasSpaceForReply(client *client, n int) bool {
	if n <= smallReplyBytes {
		return true
	}
	return client.replyBytes+n <= t.limits.ReplyPerClient && t.replyBytes+n <= t.limits.ReplyBytes
}

// countReply accounts for n more bytes in a client's recorded replies. n may be negative.
func (t *Tables) countReply(client *client, n int) {
	t.locks.Budget.Charge(client.Client, n)
	client.replyBytes += n
	t.replyBytes += n
}
