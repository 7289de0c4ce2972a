package volume

import (
	"slices"
	"strings"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// Doubt is a rule that may count for a client instead of the one that it has for an export, or of
// none: that follows from a host name in a client list whose address is not known yet.
type Doubt struct {
	Rule
	// Shut: the client may not use the export at all then.
	Shut bool
}

// Postponer is a Program whose calls can depend on a Doubt.
type Postponer interface {
	// Enters reports whether a call may come to an export, the target, which is one of exports. It
	// need not know of those whose handles the call names, if Scoped does.
	Enters(req *Request, exports []Export, target Export) bool
	// Writes reports whether a call changes what is in an export, and so is refused where that is
	// read-only.
	Writes(req *Request) bool
	// Postpone appends the results that ask a client to come again. It returns false if the
	// protocol has no word for that.
	Postpone(req *Request, reply *xdr.Encoder) bool
}

// Turns reports whether the outcome of a request, of a client that has the rule now, may be another
// one if the doubt is true. writes is Postponer's.
func (d *Doubt) Turns(req *Request, now Rule, writes bool) bool {
	if d.Shut || writes && d.ReadOnly != now.ReadOnly || d.NamedGroups != now.NamedGroups && len(req.Call.Auth.Groups) >= rpc.MaxGroups {
		return true
	}
	a, b := req.Cred(now), req.Cred(d.Rule)
	return a.UID != b.UID || a.GID != b.GID || !slices.Equal(a.Groups, b.Groups)
}

// Has reports whether an export is in s.
func (s Scope) Has(export uint32) bool { return export != 0 && (s[0] == export || s[1] == export) }

// Within reports whether an export lies within another, which is named by its ID.
func Within(exports []Export, outer uint32, inner Export) bool {
	return slices.ContainsFunc(exports, func(x Export) bool {
		return x.ID == outer && x.ID != inner.ID && (x.Path == "/" || strings.HasPrefix(inner.Path, x.Path+"/"))
	})
}
