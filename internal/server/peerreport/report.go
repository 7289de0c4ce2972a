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
	// Unusable is the part of Total that is neither used nor free; see vfs.Space.
	Unusable uint64
	// Files and AllFiles are the free and total inodes. Both are 0 if inodes are allocated on
	// demand.
	Files, AllFiles uint64
	// Below is set if the disk has no room for the volume to grow, usually because its free space
	// is below Reserve. Exhausted is set if it has no room for overwriting either.
	Below, Exhausted bool
	// Ceiling, Brim, Share, LogEnd and RemovalEnd are the replica's limits for a gateway.Budget.
	Ceiling, Brim, Share, LogEnd, RemovalEnd uint64
	// HasNeighbors is set if other volumes have replicas on the disk.
	HasNeighbors bool
	// Fast is zero unless the replica has a fast part. Exhausted and LogEnd then cover both parts,
	// RemovalEnd describes the fast part, and the other fields the disk with the file data.
	Fast FastSpace
}

// FastSpace is like Space for the disk that holds a replica's log and metadata.
type FastSpace struct {
	Free, Total, Reserve uint64
	Unusable             uint64
	Files, AllFiles      uint64
	Below                bool
	// Ceiling and Brim are the replica's limits for a txn.MetadataRoom.
	Ceiling, Brim uint64
}

// Full reports whether either part keeps the volume from growing.
func (s *Space) Full() bool { return s.Below || s.Fast.Below }

// NearlyFull reports whether either part is full, or has less than twice its reserve free.
func (s *Space) NearlyFull() bool {
	return s.Full() || s.Free/2 < s.Reserve || s.Fast.Free/2 < s.Fast.Reserve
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

	// Obstacles holds the placement.Reasons why this node could not serve the volume's clients.
	Obstacles uint64
	// View is the node's view of the client network, as encoded by reach.View.Encode.
	View string
	// Reaches is one plus the number of other members with which this node has two-way
	// connectivity, or 0 if unknown.
	Reaches uint64
	// Missing is the number of bytes that the replica has yet to fetch. It has fetched Fetched
	// bytes, recently at Rate bytes per second.
	Missing, Fetched, Rate uint64
	// Count is the cluster.State.Count of the node's cluster state, or 0 if it is unknown.
	Count uint64
	// CPULimit and CPUAvailable are those of the node's resources.CPUShare, in thousandths of a
	// CPU, or 0 if they are unknown.
	CPULimit, CPUAvailable uint64
}

// numbers and flags list the fields in the order of the encoding. A later release may only append
// to them: a reader ignores what it does not know, and takes what is missing as zero.
func (r *Report) numbers() [31]*uint64 {
	return [...]*uint64{
		&r.Free, &r.Total, &r.Reserve, &r.Files, &r.AllFiles, &r.Ceiling, &r.Brim, &r.Share, &r.LogEnd,
		&r.DigestIndex, &r.Checked, &r.Repaired, &r.Lost, &r.Obstacles, &r.Reaches, &r.Missing, &r.Fetched, &r.Rate,
		&r.Fast.Free, &r.Fast.Total, &r.Fast.Reserve, &r.Fast.Files, &r.Fast.AllFiles, &r.Fast.Ceiling, &r.Fast.Brim,
		&r.Count, &r.RemovalEnd, &r.CPULimit, &r.CPUAvailable, &r.Unusable, &r.Fast.Unusable,
	}
}

// flags lists the boolean fields in the order of their bits in the encoding, the lowest first.
func (r *Report) flags() [8]*bool {
	return [...]*bool{
		&r.Below, &r.Exhausted, &r.Digesting, &r.Unreadable, &r.Damaged, &r.NoSpace, &r.Fast.Below, &r.HasNeighbors,
	}
}

// Encode serializes the report: the digest, the view after a byte with its length, and then the
// flags and each number as varints. The result must fit in core.MaxReportBytes.
func (r *Report) Encode() []byte {
	encoded := make([]byte, 0, 128)
	encoded = append(encoded, r.Digest[:]...)
	encoded = append(encoded, byte(len(r.View)))
	encoded = append(encoded, r.View...)

	var flags uint64
	for i, set := range r.flags() {
		if *set {
			flags |= 1 << i
		}
	}
	encoded = binary.AppendUvarint(encoded, flags)

	for _, number := range r.numbers() {
		encoded = binary.AppendUvarint(encoded, *number)
	}
	return encoded
}

// Decode decodes a peer's report. ok is false if encoded is not a report.
func Decode(encoded []byte) (report Report, ok bool) {
	digestBytes := copy(report.Digest[:], encoded)
	rest := encoded[digestBytes:]
	if len(rest) == 0 {
		return Report{}, false
	}

	// The view follows a byte with its length.
	viewEnd := 1 + int(rest[0])
	if len(rest) < viewEnd {
		return Report{}, false
	}
	report.View = string(rest[1:viewEnd])
	rest = rest[viewEnd:]

	// next returns 0 for a number that is malformed, or missing because the peer's release is
	// older.
	next := func() uint64 {
		number, size := binary.Uvarint(rest)
		rest = rest[max(size, 0):]
		return number
	}

	flags := next()
	for i, set := range report.flags() {
		*set = flags&(1<<i) != 0
	}
	for _, number := range report.numbers() {
		*number = next()
	}
	return report, true
}
