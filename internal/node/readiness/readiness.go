// Package readiness tells an orchestrator whether a node has caught up after its start, so that the
// next one may be stopped.
package readiness

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/admin/peers"
	"holdfast/internal/cluster"
)

// Check returns an error unless the node with the given local status is ready. It asks the leaders
// through others.
func Check(ctx context.Context, local api.Status, state *cluster.State, others *peers.Peers) error {
	return checkReady(ctx, local, func(ctx context.Context, node string) api.Status {
		return statusOf(ctx, state.NodeNamed(node), others)
	})
}

// checkReady returns an error unless the node with the given status counts toward every majority
// that it belongs to. An orchestrator may then stop another node. The errors have no details,
// because the caller is not authenticated. statusOf fetches the local status of another node.
func checkReady(
	ctx context.Context, local api.Status, statusOf func(ctx context.Context, node string) api.Status,
) error {
	switch {
	case local.ClusterLeader == "":
		return errors.New("the cluster has no leader")
	case !slices.ContainsFunc(local.Quorum.Voters, func(v api.VoterStatus) bool { return v.ID == local.ID }):
		return errors.New("this node is not voting yet")
	case len(local.Volumes) == 0:
		return errors.New("the cluster has no volume")
	}

	// Each group is judged by the status of its leader, which is fetched once for each node.
	views := map[string]*api.Status{local.Node: &local}
	if views[local.ClusterLeader] == nil {
		views[local.ClusterLeader] = new(statusOf(ctx, local.ClusterLeader))
	}
	if views[local.ClusterLeader].Quorum.Behind(local.Node) > alert.MaxSettingsLag {
		return errors.New("this node lacks the cluster's current settings")
	}

	for _, vol := range local.Volumes {
		// A volume on a failover group's storage has a single copy, and so no majority.
		if vol.Group != "" || !slices.Contains(vol.Members, local.Node) {
			continue
		}
		if views[vol.Leader] == nil {
			views[vol.Leader] = new(statusOf(ctx, vol.Leader))
		}

		onLeader := views[vol.Leader].Volume(vol.Name)
		if onLeader == nil || !onLeader.Serving {
			return fmt.Errorf("volume %s is not being served", vol.Name)
		}
		inSync := slices.ContainsFunc(onLeader.Replicas, func(replica api.ReplicaStatus) bool {
			return replica.ID == local.ID && replica.Counts()
		})
		if !inSync {
			return fmt.Errorf("this node is not in sync with volume %s", vol.Name)
		}
	}
	return nil
}

// statusOf returns another node's local status, or an empty one if it does not respond.
func statusOf(ctx context.Context, member *cluster.Node, others *peers.Peers) api.Status {
	if member == nil {
		return api.Status{}
	}
	client, err := others.StatusClient(member.Number, "" /* by */)
	if err != nil {
		return api.Status{}
	}

	status, _ := client.Status(ctx, true /* local */)
	return status
}
