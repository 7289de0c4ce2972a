package node

import (
	"slices"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/base/wait"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/network/identity"
	"holdfast/internal/nfs/portmap"
	"holdfast/internal/node/clustergroup"
	"holdfast/internal/node/replicas"
)

// follow hands the cluster state to the parts of the node until the node stops. Nothing that it
// calls may wait for a disk, or one that hangs would keep the old settings in force for all
// volumes.
func (n *Node) follow() {
	for n.ctx.Err() == nil {
		changed := n.cluster.Changes.Next()
		n.reconcile()
		wait.AtMost(n.ctx, wait.UntilBeat(replicas.RetryInterval), changed)
	}
}

// reconcile is one round of follow.
func (n *Node) reconcile() {
	state, index := n.cluster.StateAndIndex()
	n.raftPeers.Update(n.ctx, state, n.transport, n.relayed)
	if state.ID == "" {
		return // there is no state yet
	}

	n.applyTiming(state)
	n.disconnectRefused(state)

	// A port that the node holds for a volume must be free before a replica of that volume opens.
	n.nodePorts.CloseStale(state)
	n.replicas.Assign(state, index)
	n.nodePorts.OpenMissing(n.ctx, state)
	n.mapPorts()
}

// mapPorts registers the service ports of each volume address with the port mapper, for NFSv3
// clients. The addresses need not be on this node.
func (n *Node) mapPorts() {
	var mappings []portmap.Mapping
	for _, server := range n.servers() {
		for _, mount := range server.FloatingMounts() {
			port := mount.Addr.Port() // a volume serves all protocols on its NFS port
			mappings = append(mappings, portmap.Mapping{Addr: mount.Addr.Addr(), Services: portmap.NFS(port, port)})
		}
	}

	slices.SortFunc(mappings, func(a, b portmap.Mapping) int { return a.Addr.Compare(b.Addr) })
	n.portmap.Set(mappings)
}

// disconnectRefused closes the connections of the peers that state refuses.
func (n *Node) disconnectRefused(state *cluster.State) {
	n.mux.Disconnect(n.gatekeeper.Evicts)
	n.dialer.Disconnect(func(peer identity.Peer) bool { return state.Rotation.IsOld(peer.Generation) })
}

// applyTiming gives the node's Raft groups the floor of the cluster's timing, and lets them adapt.
func (n *Node) applyTiming(state *cluster.State) {
	if state.Version < clusterversion.AdaptiveTiming {
		return
	}

	floor := clustergroup.Timing(state.TimingInForce())
	floor.MaxLease = config.MaxLease
	if err := n.ticks.SetTiming(floor); err != nil {
		n.log.Error("the cluster's timing is invalid; keeping the present one", "err", err)
	}
}
