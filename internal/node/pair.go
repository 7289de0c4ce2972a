package node

import (
	"holdfast/internal/cluster"
	"holdfast/internal/failover/pair"
)

// members returns this node's members of all Raft groups.
func (rs *replicas) members() map[uint32]pair.Member {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	all := map[uint32]pair.Member{cluster.OwnGroup: rs.cluster.Member()}
	for id, g := range rs.groups {
		all[id] = g.Raft()
	}
	return all
}

// mute permanently stops all communication of this node's Raft groups.
func (n *Node) mute() {
	if err := n.transport.Close(); err != nil {
		n.log.Warn("failed to close the connections to other nodes", "err", err)
	}
}
