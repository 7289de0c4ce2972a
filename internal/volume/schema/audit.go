package schema

import (
	"net/netip"

	"holdfast/internal/wire/nfsstatus"
	"holdfast/internal/wire/xdr"
)

// The values of AuditRecord.Op for changes and opens. A refusal may also have the name of any other
// NFS operation in lower case.
const (
	AuditCreate  = "create"
	AuditLink    = "link"
	AuditRemove  = "remove"
	AuditRename  = "rename"
	AuditSetAttr = "setattr"
	AuditOpen    = "open"
	AuditAdmin   = "admin" // an administrator's action
	AuditGap     = "gap"   // records may be missing here
)

// AuditRecord is a record of the audit log as apply knows it. It has inode numbers in place of
// paths, because finding a path may take many reads.
type AuditRecord struct {
	Time   int64
	Op     string
	Status nfsstatus.Status
	Export string // the export's path
	Client netip.Addr
	// User is the UID that the client sent, or the name of an administrator.
	User, Principal string
	// At is the name that the operation concerns. If its Dir is 0, its Name is a path in the
	// volume, or "" to stand for that of Ino. To is the new name in a rename or link.
	At, To Place
	// Ino is the file, if it is known, and Replaced the one that had the name To. In an
	// administrator's action that removes files, Replaced is RootIno.
	Ino, Replaced Ino
	Detail        string

	// The following fields are for the leader, and are not encoded.

	// Collected means that apply does not store the record. The leader logs it later, within its
	// limits.
	Collected bool
	// Implied and Writes describe an open. Implied means that the client has only read or written
	// the file, which needs no record if a recent open covers it.
	Implied, Writes bool
}

// Place is a name in a directory.
type Place struct {
	Dir  Ino
	Name string
}

// Append appends the encoding of r.
func (r *AuditRecord) Append(b []byte) []byte {
	b = AppendNumbers(b, uint64(r.Time), uint64(r.Status))
	b = AppendNumbers(b, uint64(r.At.Dir), uint64(r.To.Dir), uint64(r.Ino), uint64(r.Replaced))

	var e xdr.Encoder
	e.Reset(b)
	e.Opaque(r.Client.AsSlice())
	for _, text := range [...]string{r.Op, r.Export, r.User, r.Principal, r.At.Name, r.To.Name, r.Detail} {
		e.String(text)
	}
	return e.Bytes()
}

// Decode is the inverse of Append. Errors are left in d.
func (r *AuditRecord) Decode(d *xdr.Decoder) {
	r.Time = d.Int64()
	r.Status = nfsstatus.Status(d.Uint64())
	r.At.Dir = Ino(d.Uint64())
	r.To.Dir = Ino(d.Uint64())
	r.Ino = Ino(d.Uint64())
	r.Replaced = Ino(d.Uint64())

	// An administrator's record has no address, which gives the zero value.
	const maxAddressBytes = 16
	r.Client, _ = netip.AddrFromSlice(d.Opaque(maxAddressBytes))
	for _, text := range [...]*string{&r.Op, &r.Export, &r.User, &r.Principal, &r.At.Name, &r.To.Name, &r.Detail} {
		*text = d.String(uint32(d.Remaining()))
	}
}

// AuditKey returns the key under which a record waits until it is in this replica's audit log.
func AuditKey(seq uint64) []byte {
	key := make([]byte, 0, 2+8)
	key = append(key, prefixLocal, '#')
	return AppendNumbers(key, seq)
}

// auditRecordsPerEpoch is more than the records of any epoch.
const auditRecordsPerEpoch = 1 << 40

// SkipAudit leaves a gap in the numbers of the audit log, because entries may have been lost whose
// records some replica has.
func (s *State) SkipAudit() {
	if s.Audited > 0 {
		// The numbers continue after the next multiple of auditRecordsPerEpoch.
		s.Audited += auditRecordsPerEpoch - s.Audited%auditRecordsPerEpoch
	}
}
