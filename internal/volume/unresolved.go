package volume

import (
	"slices"
	"strings"

	"holdfast/internal/volume/schema"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// UnresolvedRule is a rule that may turn out to apply to a client once a host name in an export's
// client list has been resolved. It would replace the client's current rule for that export, if
// there is one.
type UnresolvedRule struct {
	exportfs.Rule
	// Denied means that this rule would deny the client all access to the export.
	Denied bool
}

// Postponer is a Program that can ask a client to retry a call whose outcome depends on an
// UnresolvedRule.
type Postponer interface {
	// Enters reports whether a call may reach the export target, an element of exports. It may
	// ignore exports that the call names directly by handle, provided that Scoped.Scope reports
	// them.
	Enters(req *Request, exports []schema.Export, target schema.Export) bool
	// Writes reports whether a call modifies an export, and is therefore rejected if the export is
	// read-only.
	Writes(req *Request) bool
	// Postpone appends results that ask the client to retry later. It returns false if the protocol
	// cannot express that.
	Postpone(req *Request, reply *xdr.Encoder) bool
}

// Affects reports whether the outcome of a request could differ if d replaced the client's current
// rule. The current argument is the result of Request.Rule, and writes is that of Postponer.Writes.
func (d *UnresolvedRule) Affects(req *Request, current exportfs.Rule, writes bool) bool {
	resolved, ok := req.EffectiveRule(d.Rule)
	if d.Denied || !ok {
		return true
	}
	if writes && resolved.ReadOnly != current.ReadOnly {
		return true
	}

	// NamedGroups decides whether the leader adds the groups for which a call has no room.
	groupsMayBeTruncated := len(req.Call.Auth.Groups) >= rpc.MaxGroups
	if d.NamedGroups != current.NamedGroups && groupsMayBeTruncated {
		return true
	}

	before := req.Cred(current)
	after := req.Cred(resolved)
	sameIdentity := before.UID == after.UID && before.GID == after.GID && slices.Equal(before.Groups, after.Groups)
	return !sameIdentity || before.NoSnapshotDir != after.NoSnapshotDir
}

// Has reports whether an export is in s.
func (s Scope) Has(export uint32) bool { return export != 0 && (s[0] == export || s[1] == export) }

// Within reports whether inner is nested in the export with the ID outer.
func Within(exports []schema.Export, outer uint32, inner schema.Export) bool {
	return slices.ContainsFunc(exports, func(export schema.Export) bool {
		if export.ID != outer || export.ID == inner.ID {
			return false
		}
		return export.Path == "/" || strings.HasPrefix(inner.Path, export.Path+"/")
	})
}
