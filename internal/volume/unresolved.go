package volume

import (
	"slices"
	"strings"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// UnresolvedRule is a rule that may apply to a client instead of its current rule for an export, or
// where it has none. It comes from a host name in a client list that has not been resolved yet.
type UnresolvedRule struct {
	Rule
	// Denied means that the client could not use the export at all.
	Denied bool
}

// Postponer is a Program whose calls can depend on an UnresolvedRule.
type Postponer interface {
	// Enters reports whether a call may reach target, which is one of exports. It may ignore
	// exports whose handles the call names, if Scoped reports them.
	Enters(req *Request, exports []Export, target Export) bool
	// Writes reports whether a call modifies an export, and is therefore rejected if the export is
	// read-only.
	Writes(req *Request) bool
	// Postpone appends results that ask the client to retry later. It returns false if the protocol
	// cannot express that.
	Postpone(req *Request, reply *xdr.Encoder) bool
}

// Affects reports whether the outcome of a request could differ if d applied instead of the
// client's current rule, now. writes is the result of Postponer.Writes.
func (d *UnresolvedRule) Affects(req *Request, now Rule, writes bool) bool {
	if d.Denied || writes && d.ReadOnly != now.ReadOnly || d.NamedGroups != now.NamedGroups && len(req.Call.Auth.Groups) >= rpc.MaxGroups {
		return true
	}
	a, b := req.Cred(now), req.Cred(d.Rule)
	return a.UID != b.UID || a.GID != b.GID || !slices.Equal(a.Groups, b.Groups)
}

// Has reports whether an export is in s.
func (s Scope) Has(export uint32) bool { return export != 0 && (s[0] == export || s[1] == export) }

// Within reports whether inner is nested in the export with the ID outer.
func Within(exports []Export, outer uint32, inner Export) bool {
	return slices.ContainsFunc(exports, func(x Export) bool {
		return x.ID == outer && x.ID != inner.ID && (x.Path == "/" || strings.HasPrefix(inner.Path, x.Path+"/"))
	})
}
