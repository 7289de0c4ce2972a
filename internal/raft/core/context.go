package core

import (
	"encoding/binary"
	"slices"
	"time"

	"holdfast/internal/raft/transport"
)

// This file has the encodings of everything that travels in Message.Context. Integers are
// big-endian.

// campaignTransfer is the Context that marks a MsgVote as part of a leadership transfer. It matches
// Raft's constant of the same name.
const campaignTransfer = "CampaignTransfer"

// heartbeat is the context of a MsgHeartbeat.
type heartbeat struct {
	sentAt int64         // the leader's clock
	lease  time.Duration // the requested length of the promise
	acks   []ack         // included periodically
}

// ack is the index that a member has acknowledged.
type ack struct{ member, index uint64 }

const (
	heartbeatBytes = 16 // without the acks
	ackBytes       = 16
)

func (h heartbeat) encode() []byte {
	b := make([]byte, 0, heartbeatBytes+len(h.acks)*ackBytes)
	b = binary.BigEndian.AppendUint64(b, uint64(h.sentAt))
	b = binary.BigEndian.AppendUint64(b, uint64(h.lease))
	for _, a := range h.acks {
		b = binary.BigEndian.AppendUint64(b, a.member)
		b = binary.BigEndian.AppendUint64(b, a.index)
	}
	return b
}

// decodeHeartbeat is the inverse of heartbeat.encode. It returns false if b is too short.
func decodeHeartbeat(b []byte) (heartbeat, bool) {
	if len(b) < heartbeatBytes {
		return heartbeat{}, false
	}

	beat := heartbeat{
		sentAt: int64(binary.BigEndian.Uint64(b)),
		lease:  decodeDuration(binary.BigEndian.Uint64(b[8:])),
	}
	for rest := b[heartbeatBytes:]; len(rest) >= ackBytes; rest = rest[ackBytes:] {
		beat.acks = append(beat.acks, ack{
			member: binary.BigEndian.Uint64(rest),
			index:  binary.BigEndian.Uint64(rest[8:]),
		})
	}
	return beat, true
}

// decodeDuration converts the nanoseconds that another member has sent.
func decodeDuration(ns uint64) time.Duration { return time.Duration(min(ns, maxAge)) }

// depositionCountMask selects the lowest bits of a deposition's delay, which hold its count.
// Release 1.1 takes them for nanoseconds, and its own make no difference but to the timing.
const depositionCountMask = 7

// encodeDeposition combines the delay for which a leader was deposed with the number of leaders
// that were deposed in a row, which must not exceed depositionCountMask.
func encodeDeposition(delay time.Duration, count int) uint64 {
	return uint64(delay)&^depositionCountMask | uint64(count)
}

// decodeDeposition is the inverse of encodeDeposition.
func decodeDeposition(encoded uint64) (delay time.Duration, count int) {
	return decodeDuration(encoded &^ depositionCountMask), int(encoded & depositionCountMask)
}

// echo is the context of a MsgHeartbeatResp. More values travel in fields of the message that
// neither Raft nor release 1.0 uses: Index is the length of the promise, and LogTerm the delay for
// which the sender was deposed (see encodeDeposition). Both are in nanoseconds. Vote is the
// sender's receivedIndex, which release 1.1 ignores too.
type echo struct {
	beatSentAt int64 // the heartbeat's clock value, or 0 if the sender made no promise
	peerReport
}

// peerReport is the status that a member sends in its heartbeat responses.
type peerReport struct {
	applied     uint64
	confIndex   uint64 // the last membership change that it durably knows to be committed
	flags       byte
	strayVoters int // number of voters that are in contact with the member but do not follow the leader
	report      []byte
}

// has reports whether any of the given flags is set.
func (r *peerReport) has(flags byte) bool { return r.flags&flags != 0 }

// hasAtMost reports whether no flag is set other than the tolerated ones.
func (r *peerReport) hasAtMost(tolerated byte) bool { return r.flags&^tolerated == 0 }

// healthy reports whether nothing keeps the member from following or, if need be, leading.
func (r *peerReport) healthy() bool { return r.hasAtMost(flagsMild) }

const (
	echoBytes = 25 // without the report

	flagNeedsSnapshot = 1  // the state machine has no valid state
	flagRecovering    = 2  // may be missing entries that it has acknowledged
	flagLowPriority   = 4  // has low election priority
	flagDiskHangs     = 8  // its disk or state machine makes no progress on pending work
	flagIncomplete    = 16 // see Config.Incomplete

	// flagsMild are the flags that do not keep a member from following or, if need be, leading.
	flagsMild = flagLowPriority | flagIncomplete

	flagBits  = 5 // the higher bits of the byte hold the count of strays
	flagMask  = 1<<flagBits - 1
	maxStrays = 7
)

// MaxReportBytes is the maximum size of a report passed to SetReport.
const MaxReportBytes = 512

// encode returns the context of a MsgHeartbeatResp. One byte holds both the flags, in its low bits,
// and strayVoters, which is capped to fit the high bits.
func (e echo) encode() []byte {
	strays := byte(min(e.strayVoters, maxStrays))

	b := make([]byte, 0, echoBytes+len(e.report))
	b = binary.BigEndian.AppendUint64(b, uint64(e.beatSentAt))
	b = binary.BigEndian.AppendUint64(b, e.applied)
	b = binary.BigEndian.AppendUint64(b, e.confIndex)
	b = append(b, strays<<flagBits|e.flags)
	return append(b, e.report...)
}

// decodeEcho is the inverse of echo.encode. It returns false if b is too short.
func decodeEcho(b []byte) (echo, bool) {
	if len(b) < echoBytes {
		return echo{}, false
	}

	end := min(len(b), echoBytes+MaxReportBytes)
	return echo{
		beatSentAt: int64(binary.BigEndian.Uint64(b)),
		peerReport: peerReport{
			applied:     binary.BigEndian.Uint64(b[8:]),
			confIndex:   binary.BigEndian.Uint64(b[16:]),
			flags:       b[24] & flagMask,
			strayVoters: int(b[24] >> flagBits),
			report:      slices.Clone(b[echoBytes:end]),
		},
	}, true
}

// appendSum appends the checksum of the next large entry to the context of a MsgApp.
func appendSum(b []byte, sum uint32) []byte { return binary.BigEndian.AppendUint32(b, sum) }

// cutSum removes the first checksum from the context of a MsgApp.
func cutSum(b []byte) (sum uint32, rest []byte, ok bool) {
	if len(b) < 4 {
		return 0, nil, false
	}
	return binary.BigEndian.Uint32(b), b[4:], true
}

// order is the context of a MsgPassOn.
type order struct {
	to uint64 // the member that gets the entries
	// join identifies that member's place in the chain, and acked is the last index that it has
	// acknowledged. Both are 0 if it may get the entries from elsewhere too.
	join, acked uint64
	// sums becomes the context of the MsgPassed. It is the digest of the MsgApp that the order
	// stands for, followed by that message's own context.
	sums []byte
}

const orderBytes = 24 // without the checksums

func (o order) encode() []byte {
	b := make([]byte, 0, orderBytes+len(o.sums))
	b = binary.BigEndian.AppendUint64(b, o.to)
	b = binary.BigEndian.AppendUint64(b, o.join)
	b = binary.BigEndian.AppendUint64(b, o.acked)
	return append(b, o.sums...)
}

// decodeOrder is the inverse of order.encode. It returns false if b is too short.
func decodeOrder(b []byte) (order, bool) {
	if len(b) < orderBytes {
		return order{}, false
	}

	return order{
		to:    binary.BigEndian.Uint64(b),
		join:  binary.BigEndian.Uint64(b[8:]),
		acked: binary.BigEndian.Uint64(b[16:]),
		sums:  b[orderBytes:],
	}, true
}

// encodeNonce returns the context of a MsgProbe, which the MsgProbeReply repeats.
func encodeNonce(nonce uint64) []byte { return binary.BigEndian.AppendUint64(nil, nonce) }

func decodeNonce(b []byte) (nonce uint64, ok bool) {
	if len(b) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(b), true
}

// encodeResignation returns the start of the context of a MsgTimeoutNow. count is the number of
// leaders in a row that have resigned, including the sender, or 0 for an orderly transfer. diskHung
// says whether the sender's disk is hung. A testimony follows if the sender has one.
func encodeResignation(count byte, diskHung bool) []byte {
	if diskHung {
		return []byte{count, 1}
	}
	return []byte{count, 0}
}

// cutResignation removes the output of encodeResignation from the context of a MsgTimeoutNow.
func cutResignation(b []byte) (count byte, diskHung bool, rest []byte) {
	if len(b) < 2 {
		return 0, false, nil
	}
	return b[0], b[1] != 0, b[2:]
}

// testimony is what a member knows about the last leader that served. It is the context of a
// MsgVoteResp and a MsgPreVoteResp. Its times travel as ages.
type testimony struct {
	Succession
	term      uint64 // the leader's term
	lastIndex uint64 // the sender's last index
}

const (
	testimonyBytes = 49 // without the note
	// maxAge bounds the durations in a message, so that arithmetic on them cannot overflow.
	maxAge = 1 << 60

	testimonyGone       = 1
	testimonyHandedOver = 2
	testimonyResigned   = 4
	testimonyCampaigned = 8
)

// append appends the encoding of t to b. Times are encoded as ages at now, because the members'
// clocks cannot be compared.
func (t testimony) append(b []byte, now int64) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(t.From))
	b = binary.BigEndian.AppendUint64(b, t.term)
	b = binary.BigEndian.AppendUint64(b, t.lastIndex)
	b = binary.BigEndian.AppendUint64(b, uint64(now-t.LastServed))
	b = binary.BigEndian.AppendUint64(b, uint64(now-t.Campaigned))
	b = binary.BigEndian.AppendUint64(b, uint64(t.DiskHungNS))
	b = append(b, t.flags())
	return append(b, t.Note...)
}

func (t testimony) flags() byte {
	var flags byte
	if t.Gone {
		flags |= testimonyGone
	}
	if t.HandedOver {
		flags |= testimonyHandedOver
	}
	if t.Resigned {
		flags |= testimonyResigned
	}
	// An age cannot express "never", so a flag says whether there was a campaign.
	if t.Campaigned != 0 {
		flags |= testimonyCampaigned
	}
	return flags
}

// decodeTestimony is the inverse of testimony.append. It turns the ages into times before now.
func decodeTestimony(b []byte, now int64) (testimony, bool) {
	if len(b) < testimonyBytes || len(b) > testimonyBytes+MaxNoteBytes {
		return testimony{}, false
	}

	// The words are numbered in the order in which testimony.append writes them.
	word := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	age := func(i int) int64 { return int64(min(word(i), maxAge)) }
	flags := b[testimonyBytes-1]

	facts := Succession{
		From:       transport.MemberID(word(0)),
		LastServed: now - age(3),
		DiskHungNS: age(5),
		Note:       string(b[testimonyBytes:]),
		Gone:       flags&testimonyGone != 0,
		HandedOver: flags&testimonyHandedOver != 0,
		Resigned:   flags&testimonyResigned != 0,
	}
	if flags&testimonyCampaigned != 0 {
		facts.Campaigned = now - age(4)
	}
	return testimony{Succession: facts, term: word(1), lastIndex: word(2)}, true
}
