// Package peerreport is what a volume's replicas tell their leader with each heartbeat: their disk,
// their newest digest, and what keeps them from serving clients.
package peerreport

import (
	"encoding/binary"

	"holdfast/internal/volume"
)

// Report is what a replica tells the leader with its heartbeats.
type Report struct {
	Free  uint64 // bytes
	Total uint64
	// Below tells that the replica is below its reserve.
	Below bool
	// Digest of the whole state at DigestIndex, the index of the last check.
	DigestIndex uint64
	Digest      volume.Digest
	// DigestBusy: file data changed while it was digested, so the digest means nothing.
	DigestBusy bool
	// Digesting: the digest is still to come.
	Digesting bool
	// Unreadable: there is no digest of DigestIndex, as the copy is damaged.
	Unreadable bool
	// Damaged: the copy is known to be damaged.
	Damaged bool
	// NoRoom: the replica was sent a copy that did not fit, and is not to be sent another one yet.
	NoRoom bool

	// Obstacles are why this node could not serve the volume's clients, a bit for each.
	Obstacles uint64
	// View is what it sees of the clients' network, as reach.View.Encode writes it.
	View string
	// Reaches is how many other members of the volume this node reaches in both directions, and one
	// more; 0: not known.
	Reaches uint64
	// Files is how many inodes are free on the replica's disk, of AllFiles; both are 0 where they
	// are made as they are needed.
	Files, AllFiles uint64
}

const (
	fixedBytes            = 8 + 8 + 1 + 8 + 32
	reportBelow      byte = 1
	reportBusy       byte = 2
	reportDigesting  byte = 4
	reportUnreadable byte = 8
	reportDamaged    byte = 16
	reportNoRoom     byte = 32
)

// The fields behind the first fixedBytes: a byte that says which it is, one with the length of
// the value, and the value. A reader passes over those that it does not know. Numbers are never
// used again.
//
// To add a field: give it a number here, a line in fields, and one in takeField. It is left out
// when it has its zero value. All together have to fit into replica.MaxReportBytes.
const (
	fieldObstacles byte = 1
	fieldView      byte = 2
	fieldReaches   byte = 3
	fieldFiles     byte = 4
	fieldAllFiles  byte = 5
)

// Encode serializes the report.
func (r *Report) Encode() []byte {
	b := make([]byte, 0, 2*fixedBytes)
	b = binary.BigEndian.AppendUint64(b, r.Free)
	b = binary.BigEndian.AppendUint64(b, r.Total)
	var flags byte
	if r.Below {
		flags |= reportBelow
	}
	if r.DigestBusy {
		flags |= reportBusy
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
	if r.NoRoom {
		flags |= reportNoRoom
	}
	b = append(b, flags)
	b = binary.BigEndian.AppendUint64(b, r.DigestIndex)
	b = append(b, r.Digest[:]...)
	return r.fields(b)
}

// fields appends the fields that came later.
func (r *Report) fields(b []byte) []byte {
	b = appendNumber(b, fieldObstacles, r.Obstacles)
	b = appendField(b, fieldView, []byte(r.View))
	b = appendNumber(b, fieldReaches, r.Reaches)
	b = appendNumber(b, fieldFiles, r.Files)
	return appendNumber(b, fieldAllFiles, r.AllFiles)
}

// takeField reads the value of one field.
func (r *Report) takeField(field byte, value []byte) {
	switch field {
	case fieldObstacles:
		r.Obstacles = fieldNumber(value)
	case fieldView:
		r.View = string(value)
	case fieldReaches:
		r.Reaches = fieldNumber(value)
	case fieldFiles:
		r.Files = fieldNumber(value)
	case fieldAllFiles:
		r.AllFiles = fieldNumber(value)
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

// Decode reads a peer's report; ok is false for something else.
func Decode(b []byte) (r Report, ok bool) {
	if len(b) < fixedBytes {
		return r, false
	}
	r.Free = binary.BigEndian.Uint64(b)
	r.Total = binary.BigEndian.Uint64(b[8:])
	r.Below = b[16]&reportBelow != 0
	r.DigestBusy = b[16]&reportBusy != 0
	r.Digesting = b[16]&reportDigesting != 0
	r.Unreadable = b[16]&reportUnreadable != 0
	r.Damaged = b[16]&reportDamaged != 0
	r.NoRoom = b[16]&reportNoRoom != 0
	r.DigestIndex = binary.BigEndian.Uint64(b[17:])
	copy(r.Digest[:], b[25:])
	for b = b[fixedBytes:]; len(b) >= 2 && len(b) >= 2+int(b[1]); b = b[2+int(b[1]):] {
		r.takeField(b[0], b[2:2+int(b[1])])
	}
	return r, true
}
