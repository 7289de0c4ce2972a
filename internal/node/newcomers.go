package node

import (
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// setPeers updates the transport's list of peers. The list includes nodes that joined too recently
// to appear in s, because one of them may be the leader, and only the leader can bring this node's
// state up to date.
func (n *Node) setPeers(s *cluster.State) {
	if n.transport.RejectedUnknown() && n.cluster.Leader() == 0 {
		if told := n.peers.AskForNodes(n.ctx, n.knownPeers(s)); len(told) > 0 {
			n.reportedPeers = told
		}
	}
	n.transport.SetPeers(n.knownPeers(s))
}

func (n *Node) knownPeers(s *cluster.State) map[uint64]string {
	peers := make(map[uint64]string)
	for number, address := range n.reportedPeers {
		if number&^replica.WitnessBit >= s.NextNode {
			peers[number] = address
		}
	}
	for i := range s.Nodes {
		peers[s.Nodes[i].Number] = s.Nodes[i].Peer
	}
	return n.withoutSelf(peers)
}
