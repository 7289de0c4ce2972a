package node

import (
	"holdfast/internal/cluster"
	"holdfast/internal/raft/replica"
)

// setPeers tells the transport whom this node talks to: those of the cluster's state, and those
// that joined after that state. One of these may lead, and only a leader brings the state up to
// date.
func (n *Node) setPeers(s *cluster.State) {
	if n.transport.Knocked() && n.cluster.Leader() == 0 {
		if told := n.peers.AskForNodes(n.ctx, n.knownPeers(s)); len(told) > 0 {
			n.hearsay = told
		}
	}
	n.transport.SetPeers(n.knownPeers(s))
}

func (n *Node) knownPeers(s *cluster.State) map[uint64]string {
	peers := make(map[uint64]string)
	for number, address := range n.hearsay {
		if number&^replica.WitnessBit >= s.NextNode {
			peers[number] = address
		}
	}
	for i := range s.Nodes {
		peers[s.Nodes[i].Number] = s.Nodes[i].Peer
	}
	return n.without(peers)
}
