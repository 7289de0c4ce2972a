package gateway

import (
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/wire/rpc"
)

// Demand returns the export that a decoded request works on, or 0, and the bytes of file data that
// it carries or asks for. limited is false for a request that no rate limit may delay, because it
// keeps a lease alive or releases what other clients may be waiting for.
func (r *Request) Demand() (export uint32, bytes int, limited bool) {
	bytes = int(r.Target.Reads) + int(r.Target.Writes) + nfs3.ReadBytes(&r.Call)
	if _, admitted := r.Rule(r.Target.Export); admitted { // the handle is not verified yet
		export = r.Target.Export
	}
	if r.Call.Proc == 0 || r.Call.Prog != rpc.ProgNFS && r.Call.Prog != rpc.ProgNFSACL {
		return 0, 0, false
	}
	return export, bytes, r.Call.Vers == nfs3.Version || r.compound.UsesFiles() && !r.compound.OnlyReleases()
}

// Renew renews the lease of the client of a request that will wait before it is executed.
func (g *Gateway) Renew(req *Request) {
	if l := g.current.Load(); l != nil {
		l.leader.Renew(&req.compound, g.cfg.Clock.MonotonicNS())
	}
}
