// Package peerreport defines the report that a volume's replicas send to their leader with each
// heartbeat: their disk usage, their newest digest, and their obstacles to serving clients.
package peerreport

import (
	"encoding/binary"

	"holdfast/internal/volume"
)

// Space says what a replica's disk has room for (see package capacity). Sizes are in bytes.
type Space struct {
	Free, Total uint64
	// Reserve is what must stay free: the volume's setting, or more if the disk's replicas need it.
	Reserve uint64
	// Files and AllFiles are the free and total inodes. Both are 0 if inodes are allocated on
	// demand.
	Files, AllFiles uint64
	// Below is set if the replica cannot take growth, and Exhausted if not even overwriting.
	Below, Exhausted bool
	// Ceiling, Brim, Share and LogEnd are the replica's limits for a gateway.Budget.
	Ceiling, Brim, Share, LogEnd uint64
}

// Report is the information that a replica sends to the leader with its heartbeats.
type Report struct {
	Space
	// Digest is the digest of the whole state at DigestIndex, the index of the last check.
	DigestIndex uint64
	Digest      volume.Digest
	// Checked, Repaired and Lost are the bytes of file data that the check has read, has repaired,
	// and could not repair.
	Checked, Repaired, Lost uint64
	// Digesting is set while the check is running.
	Digesting bool
	// Unreadable is set if there is no digest for DigestIndex because the replica is damaged.
	Unreadable bool
	// Damaged is set if the replica is known to be damaged.
	Damaged bool
	// NoSpace is set if the replica was sent a copy that did not fit, and must not be sent another
	// yet.
	NoSpace bool

	// Obstacles is a bit set of the reasons why this node could not serve the volume's clients.
	Obstacles uint64
	// View is the node's view of the client network, as encoded by reach.View.Encode.
	View string
	// Reaches is one plus the number of other members with which this node has two-way
	// connectivity, or 0 if unknown.
	Reaches uint64
	// Missing is the number of bytes that the replica has yet to fetch. It has fetched Fetched
	// bytes, recently at Rate bytes per second.
	Missing, Fetched, Rate uint64
}

const (
	fixedBytes            = 8 + 8 + 1 + 8 + 32
	reportBelow      byte = 1
	reportExhausted  byte = 2
	reportDigesting  byte = 4
	reportUnreadable byte = 8
	reportDamaged    byte = 16
	reportNoSpace    byte = 32
)

// Each field after the first fixedBytes consists of a type byte, a length byte, and the value. A
// reader skips unknown fields. Field numbers are never reused. A field with its zero value is
// omitted. The whole report must fit in replica.MaxReportBytes.
const fieldView byte = 2

// numbers returns the fields that hold a number, by field number.
func (r *Report) numbers() [18]*uint64 {
	return [...]*uint64{
		1: &r.Obstacles, 3: &r.Reaches, 4: &r.Files, 5: &r.AllFiles,
		7: &r.Missing, 8: &r.Fetched, 9: &r.Rate, 10: &r.Checked, 11: &r.Repaired, 12: &r.Lost,
		13: &r.Reserve, 14: &r.Ceiling, 15: &r.Brim, 16: &r.LogEnd, 17: &r.Share,
	}
}

// Encode serializes the report.
func (r *Report) Encode() []byte {
	b := make([]byte, 0, 2*fixedBytes)
	b = binary.BigEndian.AppendUint64(b, r.Free)
	b = binary.BigEndian.AppendUint64(b, r.Total)
	var flags byte
	if r.Below {
		flags |= reportBelow
	}
	if r.Exhausted {
		flags |= reportExhausted
	}
	if r.Digesting {
		flags |= reportDigesting
	}
	if r.Unreadable {
		flags |= reportUnreadable
	}
	if r.Damaged {
		flags |= reportDamaged
	}
	if r.NoSpace {
		flags |= reportNoSpace
	}
	b = append(b, flags)
	b = binary.BigEndian.AppendUint64(b, r.DigestIndex)
	b = append(b, r.Digest[:]...)
	return r.fields(b)
}

// fields appends the fields that follow the fixed part.
func (r *Report) fields(b []byte) []byte {
	for field, n := range r.numbers() {
		if n != nil {
			b = appendNumber(b, byte(field), *n)
		}
	}
	return appendField(b, fieldView, []byte(r.View))
}

// decodeField decodes the value of one field.
func (r *Report) decodeField(field byte, value []byte) {
	switch numbers := r.numbers(); {
	case field == fieldView:
		r.View = string(value)
	case int(field) < len(numbers) && numbers[field] != nil:
		*numbers[field] = fieldNumber(value)
	}
}

// appendField appends a field, unless it is empty.
func appendField(b []byte, field byte, value []byte) []byte {
	if len(value) == 0 {
		return b
	}
	return append(append(b, field, byte(len(value))), value...)
}

// appendNumber appends a field that holds a number, unless that is 0.
func appendNumber(b []byte, field byte, n uint64) []byte {
	if n == 0 {
		return b
	}
	return appendField(b, field, binary.AppendUvarint(nil, n))
}

// fieldNumber reads the value of a field that holds a number.
func fieldNumber(value []byte) uint64 {
	n, _ := binary.Uvarint(value)
	return n
}

// Decode decodes a peer's report. ok is false if b is not a report.
func Decode(b []byte) (r Report, ok bool) {
	if len(b) < fixedBytes {
		return r, false
	}
	r.Free = binary.BigEndian.Uint64(b)
	r.Total = binary.BigEndian.Uint64(b[8:])
	r.Below = b[16]&reportBelow != 0
	r.Exhausted = b[16]&reportExhausted != 0
	r.Digesting = b[16]&reportDigesting != 0
	r.Unreadable = b[16]&reportUnreadable != 0
	r.Damaged = b[16]&reportDamaged != 0
	r.NoSpace = b[16]&reportNoSpace != 0
	r.DigestIndex = binary.BigEndian.Uint64(b[17:])
	copy(r.Digest[:], b[25:])
	for b = b[fixedBytes:]; len(b) >= 2 && len(b) >= 2+int(b[1]); b = b[2+int(b[1]):] {
		r.decodeField(b[0], b[2:2+int(b[1])])
	}
	return r, true
}
