package gateway

import (
	"errors"

	"holdfast/internal/nfs/mount"
	"holdfast/internal/volume"
	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

// ErrLater is returned by Decode for a call that cannot be answered before a host name is known,
// where the protocol has no word for that. The connection is to be closed, after a while: the
// client comes again.
var ErrLater = errors.New("gateway: the client's rights follow from a host name that is not known yet")

// doubtful reports whether what a call may do follows from a host name whose address is not known.
func (g *Gateway) doubtful(req *Request, scope volume.Scope) bool {
	if g.cfg.Doubts == nil || req.Call.Proc == 0 {
		return false
	}
	doubts := g.cfg.Doubts(req.Client)
	p, ok := req.program.(volume.Postponer)
	if len(doubts) == 0 || !ok {
		return false
	}
	// A refusal would give errors to the programs of a client that has mounted already. A new mount
	// has none, and should fail rather than hang for as long as the name server does.
	if len(req.Rules) == 0 && (mount.Mounts(&req.Call) || req.compound.Mounts()) && g.cfg.Unresolvable != nil && g.cfg.Unresolvable(req.Client.Addr()) {
		return false
	}
	if len(req.Rules) == 0 && !forStrangers(&req.Call) {
		return true
	}
	exports := g.cfg.Volume.Exports()
	for i := range doubts {
		d := &doubts[i]
		now, has := req.Rule(d.Export)
		if has && !d.Turns(&req.Request, now, p.Writes(&req.Request)) {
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

// postpone returns what asks the client to come again.
func postpone(req *Request) ([]byte, error) {
	var e xdr.Encoder
	rpc.AppendAccepted(&e, req.Call.XID, rpc.Success)
	if !req.program.(volume.Postponer).Postpone(&req.Request, &e) {
		return nil, ErrLater
	}
	return e.Bytes(), nil
}
