package api

import (
	"time"

	"holdfast/internal/cluster/right"
)

// OpAudit searches a volume's audit log on all nodes that have a copy.
var OpAudit = public[AuditOptions, Audit]("GET /v1/volumes/{volume}/audit", right.Read, Costly)

// AuditOptions select records of the audit log. Each that is omitted matches all.
type AuditOptions struct {
	// Path is a path in the volume. It matches what was at or below it, and the renames and
	// administrators' actions that concern a directory above it.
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
	// Inode is the number of the file in the volume, if it is known.
	Inode  uint64 `json:"inode,omitempty"`
	Detail string `json:"detail,omitempty"`
	// FirstMissing, if set in a gap, means that the records from there to Seq are missing. They are
	// from the time between Since and Time.
	FirstMissing uint64    `json:"first_missing,omitempty"`
	Since        time.Time `json:"since,omitzero"`
}
