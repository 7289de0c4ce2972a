package gateway

import (
	"holdfast/internal/nfs/nfs3"
	"holdfast/internal/nfs/nfs4"
	"holdfast/internal/volume"
)

// noExport is the export of a cost that counts against no export's allowance.
const noExport = 0

// maxReleasingOps is the most operations in a compound that is exempt from rate limits because it
// releases state. Otherwise one CLOSE would carry any number of GETATTRs past them.
const maxReleasingOps = 2

// Demand estimates the cost of a decoded request. limited is false for a request that no rate limit
// may delay, because it keeps a lease alive or releases what other clients may be waiting for.
func (r *Request) Demand() (demand volume.Demand, limited bool) {
	if r.Call.Proc == procNull || !r.isNFS() {
		return volume.Demand{}, false
	}

	if r.Call.Vers == nfs3.Version {
		demand = r.demand3()
	} else {
		demand = r.compound.Demand()
		releases := r.compound.OnlyReleases() && demand.Ops <= maxReleasingOps
		if releases || !r.compound.UsesFiles() {
			return volume.Demand{}, false
		}
	}

	// The handle is not verified yet, so it may name an export that the client cannot use.
	if _, admitted := r.Rule(demand.Export); !admitted {
		demand.Export = noExport
	}
	return demand, true
}

// demand3 estimates the cost of an NFSv3 or NFSACL request.
func (r *Request) demand3() volume.Demand {
	dataBytes := int(r.Target.Writes) + nfs3.ReadBytes(&r.Call)
	demand := volume.Demand{Cost: volume.Cost{Export: r.Target.Export, Ops: 1, Bytes: dataBytes}}

	if dataBytes > 0 {
		demand.Class = volume.ClassData
	}
	if _, lists := nfs3.Listing(&r.Call); lists {
		demand.Class = volume.ClassMetadata
		demand.Bytes = volume.TypicalMetadataBytes
	}
	return demand
}

// ReplyBytes returns how many bytes of file data and directory entries the reply to a decoded
// request can have.
func (r *Request) ReplyBytes() int {
	if _, lists := nfs3.Listing(&r.Call); lists {
		return nfs3.MaxReaddirBytes
	}
	asked := r.ReadBytes() + r.compound.ListingBytes()
	return min(asked, nfs4.MaxIOBytes)
}

// ReadBytes returns how much file data the request asks for.
func (r *Request) ReadBytes() int { return max(int(r.Target.Reads), nfs3.ReadBytes(&r.Call)) }

// ActualCosts returns what a metered request has cost, given the result of Demand and the length of
// its reply. It does not use the arguments, whose memory may have been reused.
func (r *Request) ActualCosts(demand volume.Demand, replyBytes int) volume.Costs {
	if r.Call.Vers == nfs3.Version {
		cost := volume.Cost{Export: demand.Export, Bytes: int(r.BytesRead + r.Target.Writes)}
		if demand.Class == volume.ClassMetadata {
			cost = volume.MetadataCost(demand.Export, replyBytes)
		}
		cost.Ops++ // for the call itself
		return volume.Costs{cost}
	}

	// A client must not use up the allowance of an export that refuses it.
	var costs volume.Costs
	for _, cost := range r.Costs {
		if _, admitted := r.Rule(cost.Export); !admitted {
			cost.Export = noExport
		}
		costs.Add(cost)
	}

	// A compound that fails is still a request, and its data has still gone through the log. So the
	// total is raised to at least one operation and the bytes that the call carried.
	total := costs.Total()
	costs.Add(volume.Cost{
		Export: demand.Export,
		Ops:    max(1-total.Ops, 0),
		Bytes:  max(r.compound.CarriedBytes()-total.Bytes, 0),
	})
	return costs
}

// Renew renews the lease of the client of a request that will wait before it is executed.
func (g *Gateway) Renew(req *Request) {
	if current := g.current.Load(); current != nil {
		current.leader.Renew(&req.compound, g.cfg.Clock.MonotonicNS())
	}
}
