package node

import (
	"context"

	"holdfast/client/api"
	"holdfast/internal/admin/report"
	"holdfast/internal/node/nodestatus"
)

// Status implements workflow.Cluster. With local, it returns only this node's view, without alerts.
// Otherwise it also asks the other nodes.
func (n *Node) Status(ctx context.Context, local bool) api.Status {
	return n.status.Collect(ctx, local, true /* brief */)
}

// clusterStatus is Status for the whole cluster.
func (n *Node) clusterStatus(ctx context.Context) api.Status { return n.Status(ctx, false /* local */) }

// fullStatusOf returns a function like Node.Status that also lists the clients. It is only for
// callers that show them, because a busy node may take seconds to send thousands of entries.
func fullStatusOf(n *Node) func(ctx context.Context, local bool) api.Status {
	return func(ctx context.Context, local bool) api.Status {
		return n.status.Collect(ctx, local, false /* brief */)
	}
}

// nodeName returns a member's name, or "" for 0.
func (n *Node) nodeName(number uint64) string { return n.state().NodeName(number) }

// dependents lists the volumes and groups that could not continue without a node.
func (n *Node) dependents(ctx context.Context, node string) []string {
	status := n.clusterStatus(ctx)
	return report.HurtByStop(&status, node)
}

// newCollector connects the status to all parts that contribute to it.
func (n *Node) newCollector() *nodestatus.Collector {
	return nodestatus.New(n.ctx, nodestatus.Config{
		Identity:     n.id,
		Creds:        n.creds,
		Local:        n.local,
		Release:      n.release,
		Started:      n.started,
		Platform:     n.platform,
		Pace:         n.pace,
		Resources:    n.resources,
		Usage:        n.usage,
		Activity:     n.activity,
		NameOwners:   n.lookups.NameOwners,
		Cluster:      n.cluster,
		Transport:    n.transport,
		Peers:        n.peers,
		Asker:        n.asker,
		NewAddresses: n.newAddresses,
		Abandoned:    n.abandoned,
		Exposure:     n.exposure,
		Disks:        n.disks,
		Replicas:     n.replicas,
		GroupVolumes: n.groupVolumes,
		Servers:      n.servers,
		Groups:       n.groupController,
		Pair:         n.pair,
		Alerts:       n.alerts,
		Jobs:         n.jobGuard,
		Problems:     n.problems,
		Portmap:      n.portmap,
		JobFaults:    n.jobReadiness.Faults,
		PageURL:      n.page.URL,
	})
}
