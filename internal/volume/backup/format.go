package backup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"holdfast/internal/volume"
)

// magic is the first line of a stream.
const magic = "Holdfast backup 1\n"

// formatVersion is Header.Format.
const formatVersion = 1

const (
	kindHeader = 'H'
	kindEnd    = 'E'

	recordHeadBytes = 9
	endFieldBytes   = 24
	endBytes        = endFieldBytes + 32
	// maxHeaderBytes and maxRecordBytes bound the records that a reader accepts. A record holds one
	// client write or one metadata value.
	maxHeaderBytes = 64 << 10
	maxRecordBytes = 64 << 20
)

var (
	// ErrDamaged is returned for a backup whose checksums are wrong, or that cannot have been
	// written by Holdfast.
	ErrDamaged = errors.New("backup: damaged: use another copy of the backup")
	// ErrTruncated is returned for a backup that ends before its end record.
	ErrTruncated = errors.New("backup: truncated: it was not completely written or copied")
	// ErrNotBackup is returned for a file that is not a backup.
	ErrNotBackup = errors.New("backup: not a Holdfast backup")
	// ErrTooNew is returned for a backup from a newer release.
	ErrTooNew = errors.New("backup: written by a newer release of Holdfast: restore it with that release")
	// ErrChain is returned for backups that do not form a chain because of a gap, a wrong order, or
	// a different volume.
	ErrChain = errors.New("backup: these backups do not form a chain")
	// ErrNone is returned if the requested backup does not exist.
	ErrNone = errors.New("backup: there is no backup")
)

// Header identifies the source of a backup.
type Header struct {
	Format  int    `json:"format"`
	Cluster string `json:"cluster"`
	// ClusterID distinguishes clusters with the same name.
	ClusterID string    `json:"clusterID,omitempty"`
	Volume    string    `json:"volume"`
	VolumeID  uint32    `json:"volumeID"`
	Since     uint64    `json:"since"` // index of the base backup; 0 for a full backup
	Begun     time.Time `json:"begun"`
	// Exports are the paths that clients could mount.
	Exports []string `json:"exports,omitempty"`
	// NFS4Root is the export that NFSv4 clients saw as /, if there was one.
	NFS4Root string `json:"nfs4Root,omitempty"`
	// AsIs is nonzero if the backup was taken from a replica that was not known to be up to date.
	// The backup then contains at least the changes acknowledged before this time.
	AsIs time.Time `json:"asIs,omitzero"`
}

// Summary describes a complete backup.
type Summary struct {
	Header
	Index  uint64    // the log index that the backup reflects
	Ended  time.Time // when the index was reached
	Pieces uint64
	Bytes  int64 // size of the stream
}

// sameVolume reports whether two backups are of the same volume, which may have been renamed.
func (h *Header) sameVolume(o *Header) bool {
	return h.VolumeID == o.VolumeID && h.Cluster == o.Cluster && (h.ClusterID == o.ClusterID || h.ClusterID == "" || o.ClusterID == "")
}

// Full reports whether this is a full backup rather than an incremental one.
func (h *Header) Full() bool { return h.Since == 0 }

// String returns a human-readable summary.
func (s *Summary) String() string {
	kind := "full"
	if !s.Full() {
		kind = fmt.Sprintf("since %d", s.Since)
	}
	return fmt.Sprintf("volume %s (%d) at %d, %s", s.Volume, s.VolumeID, s.Index, kind)
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// beginRecord reserves space in b for a record's head. endRecord fills it in after the body has
// been appended.
func beginRecord(b []byte) []byte { return append(b, make([]byte, recordHeadBytes)...) }

func endRecord(b []byte, at int, kind byte) []byte {
	head := b[at : at+recordHeadBytes]
	head[0] = kind
	binary.BigEndian.PutUint32(head[1:], uint32(len(b)-at-recordHeadBytes))
	sum := crc32.Update(crc32.Checksum(head[:5], castagnoli), castagnoli, b[at+recordHeadBytes:])
	binary.BigEndian.PutUint32(head[5:], sum)
	return b
}

// appendPiece appends the record of a piece.
func appendPiece(b []byte, p *volume.Piece) []byte {
	at := len(b)
	b = beginRecord(b)
	b = binary.AppendUvarint(b, uint64(p.Ino))
	b = binary.AppendUvarint(b, p.Off)
	b = binary.AppendUvarint(b, p.Length)
	b = binary.AppendUvarint(b, uint64(len(p.Key)))
	b = append(b, p.Key...)
	b = append(b, p.Data...)
	return endRecord(b, at, byte(p.Kind))
}

// decodePiece decodes the body of a record written by appendPiece. p.Key and p.Data alias body.
func decodePiece(kind byte, body []byte, p *volume.Piece) error {
	var fields [4]uint64
	for i := range fields {
		v, n := binary.Uvarint(body)
		if n <= 0 {
			return fmt.Errorf("%w: a piece is truncated", ErrDamaged)
		}
		fields[i], body = v, body[n:]
	}
	if fields[3] > uint64(len(body)) {
		return fmt.Errorf("%w: a key extends past the end of its record", ErrDamaged)
	}
	*p = volume.Piece{
		Kind: volume.PieceKind(kind), Ino: volume.Ino(fields[0]), Off: fields[1], Length: fields[2], Key: body[:fields[3]], Data: body[fields[3]:],
	}
	return nil
}
