package gateway

import (
	"errors"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/volume"
	"holdfast/internal/wire/exportfs"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrRetryLater is returned by Decode when a call cannot be answered until a host name is resolved
// and the protocol has no "try again" status. The caller should close the connection after a delay,
// which makes the client retry.
var ErrRetryLater = errors.New("gateway: the client's access depends on a host name that is not resolved yet")

// dependsOnUnresolved reports whether a call's access depends on a host name that is not resolved
// yet.
func (g *Gateway) dependsOnUnresolved(req *Request, scope volume.Scope) bool {
	if g.cfg.UnresolvedRules == nil || req.Call.Proc == 0 {
		return false
	}
	unresolved := g.cfg.UnresolvedRules(req.source())
	p, ok := req.program.(volume.Postponer)
	if len(unresolved) == 0 || !ok {
		return false
	}
	// Refusing a client that has already mounted would cause errors in its applications. A new
	// mount has no applications yet, so it should fail rather than hang until the name server
	// recovers.
	if len(req.Rules) == 0 && (mount.Mounts(&req.Call) || req.compound.Mounts()) && g.cfg.Unresolvable != nil && g.cfg.Unresolvable(req.Client.Addr()) {
		return false
	}
	if len(req.Rules) == 0 && !allowedWithoutExport(&req.Call) {
		return true
	}
	exports := g.cfg.Volume.Exports()
	for i := range unresolved {
		d := &unresolved[i]
		if listed, ok := req.Listed(d.Export); ok && listed == d.Rule && !d.Denied {
			continue
		}
		now, has := req.Rule(d.Export)
		if has && !d.Affects(&req.Request, now, p.Writes(&req.Request)) {
			continue
		}
		if scope.Has(d.Export) {
			return true
		}
		for _, x := range exports {
			if x.ID == d.Export && p.Enters(&req.Request, exports, x) {
				return true
			}
		}
	}
	return false
}

// Postpone returns a reply that asks the client to retry. If the request has no such reply, the
// error is ErrRetryLater.
func (g *Gateway) Postpone(req *Request) ([]byte, error) {
	var e xdr.Encoder
	rpc.AppendAccepted(&e, req.Call.XID, rpc.Success)
	p, ok := req.program.(volume.Postponer)
	if !ok || !p.Postpone(&req.Request, &e) {
		return nil, ErrRetryLater
	}
	if (req.Mutates || p.Writes(&req.Request)) && req.Transport != exportfs.TransportUDP && !req.compound.InSession() {
		g.Rejected(req.Client, req.Call.XID)
	}
	return e.Bytes(), nil
}
