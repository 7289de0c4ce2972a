package core

import (
	"encoding/binary"
	"slices"

	"holdfast/internal/raft/transport"
)

// This file has the encodings of everything that travels in Message.Context. Integers are
// big-endian.

// campaignTransfer is the Context that marks a MsgVote as part of a leadership transfer. It matches
// Raft's constant of the same name.
const campaignTransfer = "CampaignTransfer"

// heartbeat is the context of a MsgHeartbeat.
type heartbeat struct {
	sent  int64  // the leader's clock
	lease uint64 // the requested duration of the promise, in ns
	acks  []ack  // included periodically
}

// ack is the index that a member has acknowledged.
type ack struct{ member, index uint64 }

const heartbeatBytes, ackBytes = 16, 16

func (h heartbeat) encode() []byte {
	b := make([]byte, 0, heartbeatBytes+len(h.acks)*ackBytes)
	b = binary.BigEndian.AppendUint64(b, uint64(h.sent))
	b = binary.BigEndian.AppendUint64(b, h.lease)
	for _, a := range h.acks {
		b = binary.BigEndian.AppendUint64(b, a.member)
		b = binary.BigEndian.AppendUint64(b, a.index)
	}
	return b
}

func decodeHeartbeat(b []byte) (h heartbeat, ok bool) {
	if len(b) < heartbeatBytes {
		return h, false
	}
	h.sent, h.lease = int64(binary.BigEndian.Uint64(b)), binary.BigEndian.Uint64(b[8:])
	for b = b[heartbeatBytes:]; len(b) >= ackBytes; b = b[ackBytes:] {
		h.acks = append(h.acks, ack{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])})
	}
	return h, true
}

// echo is the context of a MsgHeartbeatResp.
type echo struct {
	sent int64 // the heartbeat's clock value, or 0 if the sender made no promise
	peerReport
}

// peerReport is the status that a member sends in its heartbeat responses.
type peerReport struct {
	applied uint64
	conf    uint64 // the last membership change that it durably knows to be committed
	flags   byte
	strays  int // number of voters that are in contact with the member but do not follow the leader
	report  []byte
}

const (
	echoBytes = 25 // without the report

	flagNeedsSnapshot = 1  // the state machine has no valid state
	flagRecovering    = 2  // may not vote or lead yet
	flagLowPriority   = 4  // has low election priority
	flagDiskHangs     = 8  // its disk or state machine makes no progress on pending work
	flagIncomplete    = 16 // see Config.Incomplete

	// flagsMild are the flags that do not keep a member from following or, if need be, leading.
	flagsMild = flagLowPriority | flagIncomplete

	flagBits  = 5 // the higher bits of the byte hold the count of strays
	maxStrays = 7
)

// MaxReportBytes is the maximum size of a report passed to SetReport.
const MaxReportBytes = 512

func (e echo) encode() []byte {
	b := make([]byte, 0, echoBytes+len(e.report))
	b = binary.BigEndian.AppendUint64(b, uint64(e.sent))
	b = binary.BigEndian.AppendUint64(b, e.applied)
	b = binary.BigEndian.AppendUint64(b, e.conf)
	b = append(b, e.flags|byte(min(e.strays, maxStrays))<<flagBits)
	return append(b, e.report...)
}

func decodeEcho(b []byte) (e echo, ok bool) {
	if len(b) < echoBytes {
		return e, false
	}
	return echo{int64(binary.BigEndian.Uint64(b)), peerReport{
		applied: binary.BigEndian.Uint64(b[8:]),
		conf:    binary.BigEndian.Uint64(b[16:]),
		flags:   b[24] & (1<<flagBits - 1),
		strays:  int(b[24] >> flagBits),
		report:  slices.Clone(b[echoBytes:min(len(b), echoBytes+MaxReportBytes)]),
	}}, true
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

// encodeNonce returns the context of a MsgProbe, which the MsgProbeReply repeats.
func encodeNonce(nonce uint64) []byte { return binary.BigEndian.AppendUint64(nil, nonce) }

func decodeNonce(b []byte) (nonce uint64, ok bool) {
	if len(b) != 8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(b), true
}

// encodeResignation returns the start of the context of a MsgTimeoutNow from the last of count
// leaders in a row that resigned. count is 0 for an orderly transfer, and disk means that the
// leader's disk is hung. A testimony follows if the leader has one.
func encodeResignation(count byte, disk bool) []byte {
	if disk {
		return []byte{count, 1}
	}
	return []byte{count, 0}
}

func cutResignation(b []byte) (count byte, disk bool, rest []byte) {
	if len(b) < 2 {
		return 0, false, nil
	}
	return b[0], b[1] != 0, b[2:]
}

// testimony is what a member knows about the last leader that served. It is the context of a
// MsgVoteResp and a MsgPreVoteResp. Its times travel as ages.
type testimony struct {
	Succession
	term uint64 // the leader's term
	last uint64 // the sender's last index
}

const (
	testimonyBytes = 49 // without the note
	// maxAge bounds the durations in a testimony, so that arithmetic on them cannot overflow.
	maxAge = 1 << 60

	testimonyGone       = 1
	testimonyHandedOver = 2
	testimonyResigned   = 4
	testimonyCampaigned = 8
)

func (t testimony) append(b []byte, now int64) []byte {
	var flags byte
	for i, set := range []bool{t.Gone, t.HandedOver, t.Resigned, t.Campaigned != 0} {
		if set {
			flags |= 1 << i
		}
	}
	for _, n := range []uint64{uint64(t.From), t.term, t.last, uint64(now - t.LastServed), uint64(now - t.Campaigned), uint64(t.DiskHungNS)} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return append(append(b, flags), t.Note...)
}

func decodeTestimony(b []byte, now int64) (t testimony, ok bool) {
	if len(b) < testimonyBytes || len(b) > testimonyBytes+MaxNoteBytes {
		return t, false
	}
	word := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	age := func(i int) int64 { return int64(min(word(i), maxAge)) }
	flags := b[testimonyBytes-1]
	t = testimony{term: word(1), last: word(2), Succession: Succession{
		From: transport.MemberID(word(0)), LastServed: now - age(3), DiskHungNS: age(5), Note: string(b[testimonyBytes:]),
		Gone: flags&testimonyGone != 0, HandedOver: flags&testimonyHandedOver != 0, Resigned: flags&testimonyResigned != 0,
	}}
	if flags&testimonyCampaigned != 0 {
		t.Campaigned = now - age(4)
	}
	return t, true
}
