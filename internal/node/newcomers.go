package node

import (
	"context"

	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/raft/replica"
	"holdfast/internal/raft/transport"
)

// raftPeers tells the transport which nodes it may talk to.
type raftPeers struct {
	self      uint64
	transport *transport.Transport
	cluster   *clustergroup.Member
	peers     *peers.Peers
	// reported holds nodes that may not be in the cluster state yet.
	reported map[uint64]string
}

// set updates the transport's list of peers. The list includes nodes that joined too recently
// to appear in s, because one of them may be the leader, and only the leader can bring this node's
// state up to date.
func (p *raftPeers) set(ctx context.Context, s *cluster.State) {
	if p.transport.RejectedUnknown() && p.cluster.Leader() == 0 {
		if told := p.peers.AskForNodes(ctx, p.known(s)); len(told) > 0 {
			p.reported = told
		}
	}
	p.transport.SetPeers(p.known(s))
}

func (p *raftPeers) known(s *cluster.State) map[uint64]string {
	peers := make(map[uint64]string)
	for number, address := range p.reported {
		if number&^replica.WitnessBit >= s.NextNode {
			peers[number] = address
		}
	}
	for i := range s.Nodes {
		peers[s.Nodes[i].Number] = s.Nodes[i].Peer
	}
	delete(peers, p.self)
	return peers
}
