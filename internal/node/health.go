package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/alert"
	"holdfast/internal/base/platform"
	"holdfast/internal/cluster"
	"holdfast/internal/network/health"
	"holdfast/internal/server/backing"
)

// serveHealth serves health checks for load balancers, if the node's configuration file enables
// them.
func (n *Node) serveHealth() error {
	if n.local.Health == "" {
		return nil
	}

	listener, err := platform.Listen(n.ctx, "tcp", n.local.Health)
	if err != nil {
		return fmt.Errorf("listen for health checks (`health` in the node's configuration file): %w", err)
	}

	probes := health.Probes{
		"/live": health.Cached(func(context.Context) error { return n.checkAlive() }),
		"/ready": health.Cached(func(ctx context.Context) error {
			return checkReady(ctx, n.Status(ctx, true /* local */), n.statusOf)
		}),
	}
	n.work.Go(func() { n.fail(health.Serve(n.ctx, listener, n.volumeHealth, probes, n.log)) })
	return nil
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
func (n *Node) statusOf(ctx context.Context, name string) api.Status {
	member := n.state().NodeNamed(name)
	if member == nil {
		return api.Status{}
	}
	client, err := n.peers.StatusClient(member.Number, "" /* by */)
	if err != nil {
		return api.Status{}
	}

	status, _ := client.Status(ctx, true /* local */)
	return status
}

// volumeHealth returns the health of every volume on this node.
func (n *Node) volumeHealth() []health.Volume {
	state := n.state()
	var all []health.Volume
	for i := range state.Volumes {
		vol := &state.Volumes[i]
		serving, why := n.servesHere(vol)
		all = append(all, health.Volume{ID: uint64(vol.ID), Name: vol.Spec.Name, Serving: serving, Why: why})
	}
	return all
}

// servesHere reports whether this node serves a volume's clients, and otherwise why not.
func (n *Node) servesHere(vol *cluster.Volume) (serving bool, why string) {
	server := n.server(vol.ID)
	if server == nil {
		return false, backing.Of(&vol.Spec).WhyAbsent()
	}

	serving = server.KeepsClients()
	leader, _ := server.Leader()
	switch {
	case serving && vol.Spec.NodePort != 0 && !n.nodePorts.IsOpen(vol.ID):
		return false, "the node port is not open"
	case serving:
		return true, ""
	case leader == 0:
		return false, "no leader"
	case leader == n.id.Node:
		return false, "the lease is interrupted"
	default:
		return false, "led by node " + n.nodeName(leader)
	}
}
