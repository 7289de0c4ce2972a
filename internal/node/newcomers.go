package node

import (
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// setPeers gives the transport this node's peers: the nodes in the cluster state, and the nodes
// that joined after that state. A newer node may be the leader, and only a leader can bring the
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
