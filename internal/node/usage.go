package node

import (
	"math"

	"holdfast/client/api"
	"holdfast/internal/raft/durable"
	"holdfast/internal/raft/transport"
)

// bestLink describes the working link to a data node that has the least loss, and among equals the
// shortest round trip. It returns zero if there is none.
func bestLink(links []transport.Link) api.NetworkUsage {
	var best api.NetworkUsage
	found := false
	for _, link := range links {
		if link.Code >= transport.LinkSilent || durable.IsWitness(link.Node) {
			continue
		}

		loss := int(math.Round(100 * link.LossRate))
		better := loss < best.LossPercent || (loss == best.LossPercent && link.RTT < best.RoundTrip)
		if better || !found {
			best = api.NetworkUsage{RoundTrip: link.RTT, LossPercent: loss}
			found = true
		}
	}
	return best
}
