package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

// OpAudit searches a volume's audit log on all nodes that have a copy.
var OpAudit = public[AuditOptions, Audit]("GET /v1/volumes/{volume}/audit", right.Names, Costly)

// AuditOptions select records of the audit log. Each that is omitted matches all.
type AuditOptions struct {
	// Path is a path in the volume. It matches what was at or below it, and the renames and
	// administrators' actions that concern a directory above it. It also matches the opens and
	// removals of those files under other names.
	Path   string    `json:"path,omitempty"`
	Op     string    `json:"op,omitempty"`     // operations, separated by commas; "refused" stands for all refusals
	User   string    `json:"user,omitempty"`   // a UID, a principal or an administrator
	Client string    `json:"client,omitempty"` // an address or a network
	Since  time.Time `json:"since,omitzero"`
	Until  time.Time `json:"until,omitzero"`
	Limit  uint64    `json:"limit,omitempty"` // the number of newest records; 100 by default, at most 100,000
}

// AuditOps lists the values of AuditOptions.Op.
var AuditOps = []string{"create", "link", "remove", "rename", "setattr", "open", "refused", "admin", "gap"}

// The default and the maximum of AuditOptions.Limit.
const (
	DefaultAuditRecords = 100
	MaxAuditRecords     = 100_000
)

// MaxAuditRecordBytes limits a line of the audit log. With its header, it fits into the 2,048 bytes
// that every syslog server should accept (RFC 5424 section 6.1).
const MaxAuditRecordBytes = 1900

// AuditLoss describes the latest loss of records that were younger than the setting audit_days.
type AuditLoss struct {
	Records int `json:"records"`
	// Age is that of the youngest of them.
	Age time.Duration `json:"age_ns"`
	// User, Client and Export are set if most of the lost records had them in common. The log
	// deletes the records of the users that have filled it, so they name the cause.
	User   string `json:"user,omitempty"`
	Client string `json:"client,omitempty"`
	Export string `json:"export,omitempty"`
	// DiskFull means that the disk was full before the log had reached its size.
	DiskFull bool `json:"disk_full,omitempty"`
}

// Audit is the result of a search of the audit log.
type Audit struct {
	// Records are the matches, oldest first, together with all gaps among them.
	Records []AuditRecord `json:"records"`
	// More means that there may be older matches.
	More bool `json:"more,omitempty"`
	// Missing lists the nodes with a copy whose logs could not be searched.
	Missing []string `json:"missing,omitempty"`
}

// AuditRecord is one line of the audit log. Clients choose the names in it, which must be escaped
// for display. A text that is not valid UTF-8 is written as a quoted string with \x escapes.
type AuditRecord struct {
	Time   time.Time `json:"time"`
	Volume string    `json:"volume"`
	// Seq numbers the volume's records consecutively, and is the same on all nodes.
	Seq uint64 `json:"seq"`
	// Op is create, link, remove, rename, setattr, open, admin or gap. A refusal can also have the
	// name of another NFS operation.
	Op string `json:"op"`
	// Result is "ok" or the NFS error, such as ACCESS. A gap has none.
	Result string `json:"result,omitempty"`
	Export string `json:"export,omitempty"`
	Client string `json:"client,omitempty"`
	// User is the UID that the client sent, before any squashing, or an administrator's name.
	User      string `json:"user,omitempty"`
	Principal string `json:"principal,omitempty"`
	// Path is a path in the volume at the time of the record. It starts with "inode N" if a name in
	// it could not be found. To is the new path in a rename or a link.
	Path string `json:"path,omitempty"`
	To   string `json:"to,omitempty"`
	// PathHash and ToHash are set if "..." replaces the middle of a long path. They are the first
	// 32 hexadecimal digits of the SHA-256 of the whole path.
	PathHash string `json:"path_hash,omitempty"`
	ToHash   string `json:"to_hash,omitempty"`
	// Replaces means that a rename has removed the file at To, or that an administrator's action
	// has removed or replaced the files below Path.
	Replaces bool `json:"replaces,omitempty"`
	// Inode is the number of the file in the volume, if it is known.
	Inode  uint64 `json:"inode,omitempty"`
	Detail string `json:"detail,omitempty"`
	// FirstMissing, if set in a gap, means that the records from there to Seq are missing. They are
	// from the time between Since and Time.
	FirstMissing uint64    `json:"first_missing,omitempty"`
	Since        time.Time `json:"since,omitzero"`
	// Partial means that only some of the records in a gap are missing.
	Partial bool `json:"partial,omitempty"`
}
