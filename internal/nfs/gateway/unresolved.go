package gateway

import (
	"errors"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrRetryLater is returned by Decode and Postpone when a call cannot be answered yet, for example
// until a host name is resolved, and the protocol has no "try again" status. The caller should
// close the connection after a delay, which makes the client retry.
var ErrRetryLater = errors.New("gateway: the call cannot be answered yet")

// dependsOnUnresolved reports whether a call's access depends on a host name that is not resolved
// yet. scope holds the exports of the call's handles.
func (g *Gateway) dependsOnUnresolved(req *Request, scope volume.Scope) bool {
	if g.cfg.UnresolvedRules == nil || req.Call.Proc == procNull {
		return false
	}
	unresolved := g.cfg.UnresolvedRules(req.source())
	program, ok := req.program.(volume.Postponer)
	if len(unresolved) == 0 || !ok {
		return false
	}

	admittedNowhere := len(req.Rules) == 0
	if admittedNowhere {
		// Refusing a client that has already mounted would cause errors in its applications. A new
		// mount has no applications yet, so it should fail rather than hang until the name server
		// recovers.
		mounts := mount.IsMountCall(&req.Call) || req.compound.Mounts()
		givesUp := mounts && g.cfg.Unresolvable != nil && g.cfg.Unresolvable(req.Client.Addr())
		if givesUp {
			return false
		}

		// The call would be refused outright, but any of the unresolved rules would prevent that.
		if !allowedWithoutExport(&req.Call) {
			return true
		}
	}

	exports := g.cfg.Volume.Exports()
	for i := range unresolved {
		candidate := &unresolved[i]
		if !changesAccess(req, program, candidate) {
			continue
		}

		// The rule matters only if the call can reach its export.
		if scope.Has(candidate.Export) {
			return true
		}
		for _, export := range exports {
			if export.ID == candidate.Export && program.Enters(&req.Request, exports, export) {
				return true
			}
		}
	}
	return false
}

// changesAccess reports whether the request could have another outcome in the candidate's export if
// the candidate applied. A candidate is a rule that applies only if an unresolved host name turns
// out to match the client.
func changesAccess(req *Request, program volume.Postponer, candidate *volume.UnresolvedRule) bool {
	listed, ok := req.ListedRule(candidate.Export)
	alreadyInForce := ok && listed == candidate.Rule && !candidate.Denied
	if alreadyInForce {
		return false
	}

	current, admitted := req.Rule(candidate.Export)
	return !admitted || candidate.Affects(&req.Request, current, program.Writes(&req.Request))
}

// Postpone returns a reply that asks the client to retry. If the request has no such reply, the
// error is ErrRetryLater.
func (g *Gateway) Postpone(req *Request) ([]byte, error) {
	program, ok := req.program.(volume.Postponer)
	if !ok {
		return nil, ErrRetryLater
	}

	var e xdr.Encoder
	rpc.AppendAccepted(&e, req.Call.XID, rpc.Success)
	if !program.Postpone(&req.Request, &e) {
		return nil, ErrRetryLater
	}

	// The call may be the retransmission of one that was executed; see rejections.
	mutates := req.Mutates || program.Writes(&req.Request)
	if mutates && req.tracksRejections() {
		g.NoteRejection(req.Client, req.Call.XID)
	}
	return e.Bytes(), nil
}
