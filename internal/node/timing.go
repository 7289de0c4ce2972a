package node

import (
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/node/clustergroup"
)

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
